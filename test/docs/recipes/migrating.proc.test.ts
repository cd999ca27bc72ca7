/**
 * Runs the versions of the migration guide side by side, and shares one lock between holdfast and
 * the real redlock and redis-semaphore. Each version and each library has its own process.
 */

import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { Redis } from 'ioredis'
import pg from 'pg'
import { afterAll, describe, expect, test, type TestContext } from 'vitest'
import { connect } from '../../../src/index.ts'
import { readSnippet } from '../../../tools/docs/pages.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { Host } from '../../harness/helpers/host.ts'
import { until } from '../../harness/helpers/until.ts'
import { WorkerProcess } from '../../harness/processes/worker-process.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { runModule } from './helpers/run-module.ts'

const SERVE_URL = pathToFileURL('test/harness/processes/serve.ts').href

/** The directory of an application that has installed all the libraries. */
const home = mkdtempSync(join(tmpdir(), 'holdfast-migrating-'))
afterAll(() => rmSync(home, { recursive: true, force: true }))
mkdirSync(join(home, 'node_modules'))
for (const [name, path] of Object.entries({
  holdfast: '.',
  ioredis: 'node_modules/ioredis',
  redlock: 'node_modules/redlock5',
  'redis-semaphore': 'node_modules/redis-semaphore',
}))
  symlinkSync(resolve(path), join(home, 'node_modules', name))

/** A Redis server, and the processes that use it until the end of a test. */
interface Deployment {
  readonly server: RedisServer
  /** Starts a program, which defines the functions that the test calls in an object `commands`. */
  start(name: string, code: string): WorkerProcess
}

async function createDeployment({ onTestFinished }: TestContext): Promise<Deployment> {
  const server = await RedisServer.start()
  onTestFinished(() => server.end())
  const start = (name: string, code: string): WorkerProcess => {
    const file = join(home, `${randomUUID()}.mts`)
    writeFileSync(
      file,
      `${code.replaceAll('redis://localhost', server.url)}
      import { serve } from '${SERVE_URL}'
      serve((command, argument) => commands[command](argument), () => false)`,
    )
    const argv = [process.execPath, file]
    const worker = new WorkerProcess({ name, argv }, () => {})
    onTestFinished(() => worker.kill())
    return worker
  }
  return { server, start }
}

describe('the guide', () => {
  const IMPORT = `import { connect } from 'holdfast'`
  const withRedlock = readSnippet('redlock-before')
  const turnOn = readSnippet('plain-keys-on')
  const convertedCall = readSnippet('redlock-after')

  /** The code blocks that make up each version of the application. */
  const VERSIONS = {
    redlock: [withRedlock],
    'step 1': [withRedlock, turnOn],
    'step 2': [withRedlock.replace('saveAccount', 'unconvertedCall'), turnOn, convertedCall],
    'step 3': [turnOn, convertedCall],
    'step 4': [IMPORT, readSnippet('plain-keys-off'), convertedCall],
    'redis-semaphore': [readSnippet('redis-semaphore-before')],
    'converted redis-semaphore': [IMPORT, readSnippet('redis-semaphore-after')],
    'SET NX': [readSnippet('set-nx-before')],
    'converted SET NX': [IMPORT, readSnippet('set-nx-after')],
  }
  type Version = keyof typeof VERSIONS

  /** `enter` calls the guide's `saveAccount`, whose `save` then blocks until `leave`. */
  const DRIVER = `
    let onEnter, leave, call
    const save = () => new Promise((resolve) => onEnter(resolve))
    const commands = {
      enter: (id) => new Promise((resolve, reject) => {
        const saving = saveAccount(id)
        onEnter = (finish) => {
          leave = finish
          call = saving
          resolve('entered')
        }
        saving.then(() => resolve('skipped'), (error) => {
          // On a busy machine, connecting can take longer than the guide's wait.
          if (error.code === 'UNAVAILABLE') resolve(commands.enter(id))
          else resolve(error.code ?? error.constructor.name)
        })
      }),
      leave: async () => {
        leave()
        await call
      },
    }`

  async function startVersions(
    context: TestContext,
    ...versions: Version[]
  ): Promise<WorkerProcess[]> {
    const { start } = await createDeployment(context)
    return versions.map((version) => start(version, [...VERSIONS[version], DRIVER].join('\n')))
  }

  /** Makes each process call `saveAccount` with the id at its own index. */
  const enter = (workers: WorkerProcess[], ids: string[]): Promise<unknown[]> =>
    Promise.all(workers.map((worker, index) => worker.call('enter', ids[index])))

  test.concurrent.for<[Version, Version, string[]]>([
    ['redlock', 'step 1', ['ExecutionError', 'ExecutionError']],
    ['step 1', 'step 2', ['ExecutionError', 'LOCK_BUSY']],
    ['step 2', 'step 3', ['LOCK_BUSY', 'LOCK_BUSY']],
    ['step 3', 'step 4', ['LOCK_BUSY', 'LOCK_BUSY']],
    ['redis-semaphore', 'converted redis-semaphore', ['TimeoutError', 'LOCK_BUSY']],
    ['SET NX', 'converted SET NX', ['skipped', 'skipped']],
  ])('%s and %s exclude each other', async ([before, after, refusals], context) => {
    const workers = await startVersions(context, before, after)
    expect(await enter(workers, ['a', 'b'])).toEqual(['entered', 'entered'])
    expect(await enter(workers, ['b', 'a'])).toEqual(refusals)
    await Promise.all(workers.map((worker) => worker.call('leave')))
    // A request that has timed out is cancelled in the background, and may still be queued.
    for (const [index, id] of ['b', 'a'].entries())
      await until(async () => (await workers[index]!.call('enter', id)) === 'entered', id)
  })

  test.concurrent('step 4 is unsafe while a process still uses redlock', async (context) => {
    const workers = await startVersions(context, 'redlock', 'step 4')
    expect(await enter(workers, ['a', 'a'])).toEqual(['entered', 'entered'])
  })

  test.for([
    { version: 'redlock', prefix: 'shop:' },
    { version: 'redis-semaphore', prefix: 'shop:mutex:' },
  ] as const)(
    'the prefix $prefix excludes $version with a keyPrefix, but not another environment',
    async ({ version, prefix }, context) => {
      const { server, start } = await createDeployment(context)
      const code = VERSIONS[version].join('\n').replace("localhost'", "$&, { keyPrefix: 'shop:' }")
      const old = start(version, code + DRIVER)
      const open = (environment: string) =>
        closeAfterTest(
          connect(`${server.url}?plainKeys=*`, { prefix: prefix.replace('shop', environment) }),
        )
      expect(await old.call('enter', 'a')).toBe('entered')
      expect(await open('shop').tryAcquire('account:a')).toBeUndefined()
      await open('shop').acquire('account:b')
      expect(await open('staging').tryAcquire('account:b')).toBeDefined()
    },
  )

  test('only a detached lease outlasts the normal exit of its script', async (context) => {
    const { server } = await createDeployment(context)
    const host = new Host('cron')
    const leftToExpire = readSnippet('detached-mail')
    const ordinary = leftToExpire.replace('detached: true, ', '')
    const outputs = []
    for (const script of [ordinary, leftToExpire, leftToExpire]) {
      host.writeFile('cron.mjs', script.replace('redis://localhost', server.url))
      const { code, stdout } = await host.sh('node cron.mjs').ended
      expect(code).toBe(0)
      outputs.push(stdout.trim())
    }
    expect(outputs).toEqual(['sending the mail', 'sending the mail', ''])
    const oldClient = closeAfterTest(new Redis(server.url))
    expect(await oldClient.set('mail', 'old', 'PX', 60_000, 'NX')).toBeNull()
  })

  test('doctor prints the key of a lock named "example"', async (context) => {
    const { server } = await createDeployment(context)
    const command = readSnippet('plain-keys-doctor')
      .replace('npx ', '')
      .replace('redis://localhost', server.url)
    const { stdout } = await new Host('operator').sh(command).ended
    expect(stdout.replaceAll(/\s+/g, ' ')).toContain('holds the key "example"')
  })
})

describe('holding both locks for one version', () => {
  type Version = 'old' | 'both' | 'new'
  interface Replica {
    state: 'starting' | 'waits for the old lock' | 'working' | 'stopped'
    /** Ends the replica's work, or its term in the old election. */
    readonly stop: AbortController
  }
  interface ReplicaScope {
    connect(): unknown
    readonly work: (signal: AbortSignal) => Promise<void>
  }

  /** Starts each pair of versions that meet in a deploy or a rollback, one after the other. */
  async function checkDeploys(
    url: string,
    runReplica: (version: Version, replica: Replica, scope: ReplicaScope) => Promise<unknown>,
  ): Promise<void> {
    const observer = closeAfterTest(connect(url))
    const readQueue = async () =>
      (await observer.admin.inspect('account:1')) ??
      (await observer.admin.inspect('scheduler', { kind: 'election' }))

    function start(version: Version) {
      const replica: Replica = { state: 'starting', stop: new AbortController() }
      const done = runReplica(version, replica, {
        connect: () => closeAfterTest(connect(url, { ttl: '5m', wait: '5m' })),
        async work(signal) {
          replica.state = 'working'
          await once(signal, 'abort')
          replica.state = 'stopped'
        },
      })
      return Object.assign(replica, { done })
    }

    for (const [first, second, expected] of [
      ['old', 'both', 'waits for the old lock'],
      ['both', 'old', 'waits for the old lock'],
      ['both', 'both', 'waits for the old lock'],
      ['both', 'new', 'waits for the new lock'],
      ['new', 'both', 'waits for the new lock'],
      // A direct switch has two holders.
      ['old', 'new', 'working'],
    ] as const) {
      const holder = start(first)
      await until(() => holder.state === 'working', `the work of ${first}`)
      const rival = start(second)
      const readState = async () =>
        (await readQueue())?.waiters.length ? 'waits for the new lock' : rival.state
      await expect.poll(readState, { message: `${second} after ${first}` }).toBe(expected)
      holder.stop.abort()
      await until(() => rival.state === 'working', `the work of ${second}`)
      rival.stop.abort()
      await Promise.all([holder.done, rival.done])
    }
  }

  test.skipIf(DatabaseServer.isMissing(POSTGRES))('replaces an advisory lock', async (context) => {
    const { server } = await createDeployment(context)
    const postgres = closeAfterTest(await DatabaseServer.start(POSTGRES))
    await checkDeploys(server.url, async (version, replica, scope) => {
      async function withAdvisoryLock(id: number, work: () => Promise<void>): Promise<void> {
        if (version === 'new') return work()
        const session = closeAfterTest(
          new pg.Client(`postgres://test@127.0.0.1:${postgres.port}/postgres`),
        )
        await session.connect()
        const { rows } = await session.query('SELECT pg_try_advisory_lock($1) AS granted', [id])
        if (!rows[0].granted) {
          replica.state = 'waits for the old lock'
          await session.query('SELECT pg_advisory_lock($1)', [id])
        }
        await work()
        await session.query('SELECT pg_advisory_unlock($1)', [id])
      }
      const save = () => scope.work(replica.stop.signal)
      if (version === 'old') return withAdvisoryLock(1, save)
      const { saveAccount } = await runModule<'saveAccount'>(readSnippet('both-locks'), {
        ...scope,
        withAdvisoryLock,
        save,
      })
      return saveAccount(1)
    })
  })

  test('replaces a hand-written election', async (context) => {
    const { server } = await createDeployment(context)
    const redis = closeAfterTest(new Redis(server.url))
    await checkDeploys(server.url, (version, replica, scope) => {
      async function whileLeader(lead: ReplicaScope['work']): Promise<void> {
        if (version === 'new') return lead(replica.stop.signal)
        await until(async () => {
          if (await redis.set('leader', version, 'EX', 600, 'NX')) return true
          replica.state = 'waits for the old lock'
          return false
        }, 'the old election')
        await lead(replica.stop.signal)
        await redis.del('leader')
      }
      if (version === 'old') return whileLeader(scope.work)
      return runModule(readSnippet('both-elections'), { ...scope, whileLeader, lead: scope.work })
    })
  })
})

describe('a counter that holdfast, redlock and redis-semaphore increment', () => {
  /** Each defines `withLock(ttl, work)` on the key `mutex:counter`, and waits without limit. */
  const LIBRARIES = {
    holdfast: `
      import { connect } from 'holdfast'
      const locks = connect('redis://localhost' + query)
      const withLock = (ttl, work) => locks.run('counter', { ttl, wait: Infinity }, work)`,
    redlock: `
      import Redlock from 'redlock'
      const redlock = new Redlock([redis], { retryCount: -1, retryDelay: 10, retryJitter: 5 })
      const withLock = (ttl, work) => redlock.using(['mutex:counter'], ttl, work)`,
    'redis-semaphore': `
      import { Mutex } from 'redis-semaphore'
      async function withLock(lockTimeout, work) {
        const options = { lockTimeout, acquireTimeout: Infinity, onLockLost() {} }
        const mutex = new Mutex(redis, 'counter', options)
        await mutex.acquire()
        await work()
        await mutex.release()
      }`,
  }
  type Library = keyof typeof LIBRARIES
  const NAMES = Object.keys(LIBRARIES) as Library[]

  /**
   * An increment has a lease that outlasts any stall. A holder that is about to be killed never
   * writes again, so its lease can be short, and the test need not wait long for its expiry.
   */
  const createProgram = (library: Library, query: string): string => `
    import { setTimeout as sleep } from 'node:timers/promises'
    import { Redis } from 'ioredis'
    const redis = new Redis('redis://localhost')
    const query = '${query}'
    ${LIBRARIES[library]}
    async function increment() {
      const value = Number(await redis.hget('counts', 'counter'))
      await sleep(2)
      await redis.multi().hset('counts', 'counter', value + 1).hincrby('counts', '${library}', 1).exec()
    }
    let isIncrementing = true
    async function incrementUntilStopped() {
      while (isIncrementing) {
        await withLock(120_000, increment)
        await sleep(10)
      }
    }
    const incrementing = incrementUntilStopped()
    const commands = {
      async hangWithLock() {
        isIncrementing = false
        await incrementing
        await new Promise(function hang(resolve) {
          // A stall can end the short lease before the work has started.
          withLock(2000, () => new Promise(() => resolve())).catch(() => hang(resolve))
        })
      },
    }`

  /**
   * Starts two processes of each library, and kills one of each while it holds the lock.
   *
   * @returns A function that counts the lost updates, while the survivors keep incrementing.
   */
  async function startCounting(context: TestContext, query: string) {
    const { server, start } = await createDeployment(context)
    const redis = new Redis(server.url)
    context.onTestFinished(() => redis.disconnect())
    const startEach = () => NAMES.map((name) => start(name, createProgram(name, query)))
    const [victims, survivors] = [startEach(), startEach()]

    async function readCounts(): Promise<{ increments: number[]; lost: number }> {
      for (const worker of [...victims, ...survivors]) worker.checkNotCrashed()
      const counts = await redis.hmget('counts', 'counter', ...NAMES)
      const [counter = 0, ...increments] = counts.map(Number)
      return { increments, lost: increments.reduce((sum, count) => sum + count) - counter }
    }

    async function waitForProgress(): Promise<void> {
      const goals = (await readCounts()).increments.map((count) => count + 20)
      await until(
        async () => (await readCounts()).increments.every((count, at) => count >= goals[at]!),
        'more increments from each library',
      )
    }

    await waitForProgress()
    for (const victim of victims) {
      await victim.call('hangWithLock')
      await victim.kill()
      await waitForProgress()
    }
    return async () => (await readCounts()).lost
  }

  test('loses no update with plainKeys, although holders are killed', async (context) => {
    const countLostUpdates = await startCounting(context, '?plainKeys=mutex:*')
    expect(await countLostUpdates()).toBe(0)
  })

  test('loses updates without plainKeys', async (context) => {
    const countLostUpdates = await startCounting(context, '')
    await expect.poll(countLostUpdates).toBeGreaterThan(0)
  })
})
