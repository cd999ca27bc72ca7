/** What holdfast does to its host process, and what happens to locks when that process ends. */

import { type ChildProcessWithoutNullStreams, spawn, spawnSync } from 'node:child_process'
import { cpSync, mkdtempSync, readFileSync, rmSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { connect } from '../harness/connect.ts'
import { BACKEND_SERVERS, type BackendServer } from '../harness/helpers/backend-servers.ts'
import { closeAfterFile, closeAfterTest } from '../harness/helpers/cleanup.ts'
import { DAILY } from '../harness/helpers/jobs.ts'
import { requireNamespaces } from '../harness/helpers/namespaces.ts'
import { createTempDirectory } from '../harness/helpers/workers.ts'
import { TcpProxy } from '../harness/proxies/tcp-proxy.ts'
import { RedisServer } from '../harness/servers/redis.ts'

const redis = closeAfterFile(await RedisServer.start())

/** No lease expires during a test, so a lock that is free was released. */
const PRELUDE = `
  import { setTimeout as sleep } from 'node:timers/promises'
  import { connect } from 'holdfast'
  const [url, name] = process.argv.slice(1)
  const open = (options) => connect(url, { ttl: '1h', wait: '1m', ...options })
  const ready = () => console.log('ready')
  const workUntilAborted = ({ signal }) => (ready(), sleep(3_600_000, undefined, { signal }))
`

interface Program {
  readonly child: ChildProcessWithoutNullStreams
  /** The name that the program locks. */
  readonly name: string
  /** Resolves with the exit code, or with the signal. */
  readonly ended: Promise<number | string | null>
  readonly output: { stdout: string; stderr: string }
  waitForLine(line: string): Promise<void>
}

let programCount = 0

/** @param launcher - A command that runs Node. */
function start(code: string, url = redis.url, launcher: readonly string[] = []): Program {
  const name = `exit-${(programCount += 1)}:`
  const [command, ...args] = [
    ...launcher,
    process.execPath,
    '--input-type=module',
    '-e',
    code,
    url,
    name,
  ]
  const child = spawn(command, args)
  onTestFinished(() => void child.kill('SIGKILL'))
  const output = { stdout: '', stderr: '' }
  child.stdout.on('data', (text) => (output.stdout += String(text)))
  child.stderr.on('data', (text) => (output.stderr += String(text)))
  return {
    child,
    name,
    output,
    ended: new Promise((resolve) =>
      child.once('close', (status, signal) => resolve(signal ?? status)),
    ),
    async waitForLine(line) {
      await expect
        .poll(() => output.stdout + output.stderr, { timeout: 120_000 })
        .toContain(`${line}\n`)
    },
  }
}

async function startUntilReady(
  code: string,
  url?: string,
  launcher?: readonly string[],
): Promise<Program> {
  const program = start(PRELUDE + code, url, launcher)
  await program.waitForLine('ready')
  return program
}

/** Returns the locks that start with the program's name, and have a holder or a waiter. */
async function listLocks({ name }: Program, url = redis.url): Promise<string[]> {
  // The first call loads the backend, which Vitest must compile. That can outlast a request.
  const { admin } = closeAfterTest(connect(url, { requestTimeoutMs: 60_000 }))
  const locks = await Array.fromAsync(admin.list(name))
  return locks.map((lock) => lock.name.slice(name.length))
}

/**
 * Defines `report`, which prints each replaced function, new global, environment variable and
 * listener. Setters catch a replacement that is undone later, or that happens during the exit.
 */
const OBSERVER = `
  import { hasSubscribers } from 'node:diagnostics_channel'
  import { writeSync } from 'node:fs'
  import { Socket } from 'node:net'
  for (const [object, key] of [
    [Socket.prototype, 'write'], [globalThis, 'setImmediate'],
    [process, 'emit'], [process, 'kill'], [process, 'exit'], [process, 'reallyExit'],
  ]) {
    const value = object[key]
    Object.defineProperty(object, key, { get: () => value, set(next) {
      if (this === object) writeSync(1, 'replaces ' + key + '\\n')
      else Object.defineProperty(this, key, { value: next, writable: true, configurable: true })
    } })
  }
  // The globals that are left out belong to Node and to the MongoDB driver.
  const snapshot = () => [
    ...Object.entries(process.env).map((entry) => 'env ' + entry.join('=')),
    ...process.eventNames().map((event) => 'listeners ' + String(event) + ' ' + process.listenerCount(event)),
    ...Reflect.ownKeys(globalThis).map(String).filter((key) => !/undici|allowedDriverRequire/.test(key)).map((key) => 'global ' + key),
    'observes children: ' + hasSubscribers('child_process'),
  ]
  const before = new Set(snapshot())
  const report = () => writeSync(1, snapshot().filter((line) => !before.has(line)).join('\\n'))
`

test('importing any entry point changes nothing in the process', async () => {
  const { exports } = JSON.parse(readFileSync('package.json', 'utf8')) as {
    exports: Record<string, string>
  }
  // These two load a package of the user.
  const paths = Object.keys(exports).filter((path) => !/\.json$|otel|prometheus/.test(path))
  const imports = paths.map((path) => `await import('holdfast${path.slice(1)}')`)
  const program = start([OBSERVER, ...imports, 'report()'].join('\n'))
  expect(await program.ended).toBe(0)
  expect(program.output).toEqual({ stdout: '', stderr: '' })
})

describe.each(BACKEND_SERVERS)('%s', (kind, startServer) => {
  let server: BackendServer
  beforeAll(async () => void (server = await startServer()))
  afterAll(() => server.end())

  test('holding a lock and exiting patches nothing, and adds no signal listener', async () => {
    const program = start(
      `${OBSERVER}
      const { connect } = await import('holdfast')
      await connect(process.argv[1], { wait: '1m' }).run(process.argv[2], () => (report(), process.exit()))`,
      server.url,
    )
    expect(await program.ended).toBe(0)
    // SECURITY.md lists these.
    const documented = kind === 'file' ? 'observes children: true' : 'listeners beforeExit 1'
    expect(program.output.stdout.split('\n').sort()).toEqual(
      ['global Symbol(holdfast:layers)', documented].sort(),
    )
  })

  test('when the event loop runs empty, all kinds of locks are released', async () => {
    const program = await startUntilReady(
      `// An open MongoDB client keeps the loop alive, so the program has to close its own.
      const client = ${kind === 'mongodb'} && (await new (await import('mongodb')).MongoClient(url).connect())
      const locks = connect(client || url, { ttl: '1h', wait: '1m' })
      await locks.acquire([name + 'a', name + 'b'])
      await locks.semaphore(name + 'c', 2).acquire()
      await locks.election(name + 'd').acquire()
      await locks.readWriteLock(name + 'e').readLock().acquire()
      await new Promise((done) => locks.run(name + 'f', () => new Promise(() => done())))
      if (client) await client.close()
      ready()`,
      server.url,
    )
    expect(await program.ended).toBe(0)
    expect(program.output.stderr).toBe('')
    expect(await listLocks(program, server.url)).toEqual([])
  })

  test.for([
    ['process.exit()', 'process.exit(3)', 3],
    ['an uncaught error', `throw new Error('planned')`, 1],
    ['SIGTERM', `process.kill(process.pid, 'SIGTERM'); await sleep(60_000)`, 'SIGTERM'],
  ] as const)(
    'after %s, only a local lock is free before its lease expires',
    async ([, code, expectedExit]) => {
      const program = start(`${PRELUDE}await open().acquire(name + 'a'); ${code}`, server.url)
      expect(await program.ended).toBe(expectedExit)
      expect(await listLocks(program, server.url)).toEqual(kind === 'file' ? [] : ['a'])
    },
  )

  test('with handleSignals, Ctrl-C stops the work, releases, and ends the process quietly', async () => {
    const blocker = closeAfterTest(connect(server.url, { wait: '1m' }))
    await blocker.acquire('awaited')
    const program = await startUntilReady(
      `const locks = open({ handleSignals: true })
      await locks.acquire(name + 'a')
      await Promise.all([locks.acquire('awaited'), locks.run(name + 'b', workUntilAborted)])`,
      server.url,
    )
    await expect.poll(async () => (await blocker.admin.inspect('awaited'))?.waiterCount).toBe(1)
    program.child.kill('SIGINT')
    expect(await program.ended).toBe('SIGINT')
    expect(program.output.stderr).toBe('')
    expect(await listLocks(program, server.url)).toEqual([])
    expect((await blocker.admin.inspect('awaited'))?.waiterCount).toBe(0)
  })
})

test('a program ends although its server is silent, and its cancellations are still retried', async () => {
  const programs = BACKEND_SERVERS.filter(([kind]) => kind !== 'file').map(
    async ([kind, startServer]) => {
      const url = new URL(closeAfterTest(await startServer()).url)
      const proxy = closeAfterTest(await TcpProxy.start(Number(url.port)))
      url.port = String(proxy.port)
      if (kind === 'mongodb') url.searchParams.set('directConnection', 'true')
      const program = await startUntilReady(
        `
      const locks = open()
      await locks.run(name, () => {})
      ready()
      for await (const _ of process.stdin);
      await locks.acquire(name, { signal: AbortSignal.timeout(2000) }).catch(() => {})
      // The retries would last for an hour, and MongoDB's driver for almost a minute.
      setTimeout(() => process.exit(9), 40_000).unref()
      if (url.startsWith('mongodb')) await locks.close()
    `,
        url.href,
      )
      proxy.blackhole()
      program.child.stdin.end()
      expect(await program.ended, kind).toBe(0)
    },
  )
  await Promise.all(programs)
})

test('by default, Ctrl-C ends a computation under a lock', async () => {
  const program = await startUntilReady(`await open().run(name, () => { ready(); for (;;); })`)
  program.child.kill('SIGINT')
  expect(await program.ended).toBe('SIGINT')
})

test('no listener remains after close(), or once no lock is held', async () => {
  const program = start(`${PRELUDE}${OBSERVER}
    const listeners = () => snapshot().filter((line) => line.startsWith('listeners') && !before.has(line))
    await open().run(name, () => {})
    while (listeners().length > 0) await sleep(50)
    // The logger takes holdfast's warning about so many clients. Node's own would reach stderr.
    const logger = { warn() {}, debug() {} }
    const clients = Array.from({ length: 20 }, () => open({ handleSignals: true, logger }))
    await Promise.all(clients.map((locks, index) => locks.acquire(name + index)))
    await Promise.all(clients.map((locks) => locks.close()))
    writeSync(1, listeners().join())`)
  expect(await program.ended).toBe(0)
  expect(program.output).toEqual({ stdout: '', stderr: '' })
})

describe('when the event loop runs empty', () => {
  test.for([
    ['ioredis', `new (await import('ioredis')).Redis(url, { lazyConnect: true })`],
    ['node-redis', `(await import('redis')).createClient({ url })`],
  ])("thousands of locks are released through the user's %s client", async ([, client]) => {
    const program = await startUntilReady(`
      const locks = connect(${client}, { ttl: '1h', wait: '1m' })
      await Promise.all(Array.from({ length: 3000 }, (_, index) => locks.acquire(name + index)))
      ready()`)
    expect(await program.ended).toBe(0)
    expect(await listLocks(program)).toEqual([])
  })

  test('an unresponsive server does not keep the process alive', async () => {
    const server = closeAfterTest(await RedisServer.start())
    const program = await startUntilReady(
      `await open().acquire(name); ready(); process.stdin.resume()`,
      server.url,
    )
    server.freeze()
    program.child.stdin.end()
    expect(await program.ended).toBe(0)
  })

  test.for([
    ['before', 'sleep(20)'],
    ['after', 'sleep(20)'],
    ['after', 'new Promise(setImmediate)'],
  ])(
    'work from a beforeExit listener added %s the grant keeps its lock: %s',
    async ([order, work]) => {
      const listen = `
      let rounds = 0
      const flush = async () => {
        await null
        await ${work}
        console.log(lease.state)
        if ((rounds += 1) < 3) process.once('beforeExit', flush)
      }
      process.once('beforeExit', flush)`
      const acquire = `const lease = await open().acquire(name + 'a')`
      const program = start(
        PRELUDE + (order === 'before' ? [listen, acquire] : [acquire, listen]).join('\n'),
      )
      expect(await program.ended).toBe(0)
      expect(program.output.stdout).toBe('held\nheld\nheld\n')
      expect(await listLocks(program)).toEqual([])
    },
  )

  test('a beforeExit listener that only prints does not prevent the release', async () => {
    const program = start(
      `${PRELUDE}process.on('beforeExit', ready); await open().acquire(name + 'a')`,
    )
    expect(await program.ended).toBe(0)
    expect(await listLocks(program)).toEqual([])
  })

  test('a function that resumes after the release does not succeed, and the client still works', async () => {
    const program = start(`${PRELUDE}
      const locks = open()
      const result = await locks.run(name + 'a', ({ signal }) => new Promise((done) => (signal.onabort = done))).catch((error) => error)
      console.log(result.code, result.message)
      await locks.acquire(name + 'b')`)
    expect(await program.ended).toBe(0)
    expect(program.output.stdout).toMatch(
      /^LEASE_LOST .* was released, because the event loop ran empty/,
    )
    expect(await listLocks(program)).toEqual([])
  })

  test('an interrupted job is reported and stays due, and a finished one does not', async () => {
    const program = start(`${PRELUDE}
      const locks = open()
      await locks.acquire(name + 'plain')
      await locks.job(name + 'done', ${JSON.stringify(DAILY)}, () => {}).run()
      void locks.job(name + 'report', ${JSON.stringify(DAILY)}, () => new Promise(() => {})).run()`)
    expect(await program.ended).toBe(0)
    expect(program.output.stderr.match(/\[HOLDFAST.*/g)).toEqual([
      expect.stringMatching(/JOB_FAILED.*report" was interrupted/),
    ])
    expect(await listLocks(program)).toEqual([])
    const jobs = await Array.fromAsync(
      closeAfterTest(connect(redis.url)).admin.listJobs(program.name),
    )
    expect(jobs.sort((a, b) => a.name.localeCompare(b.name))).toMatchObject([
      { name: `${program.name}done`, isFailing: false, lastSuccess: { attempt: 1 } },
      { name: `${program.name}report`, isFailing: true, lastSuccess: undefined },
    ])
  })
})

describe('handleSignals', () => {
  const RUN_UNTIL_ABORTED = `await open({ handleSignals: true }).run(name + 'a', workUntilAborted)`

  test.for(['SIGTERM', 'SIGUSR2'] as const)('%s releases, and ends the process', async (signal) => {
    const program = await startUntilReady(RUN_UNTIL_ABORTED)
    program.child.kill(signal)
    expect(await program.ended).toBe(signal)
    expect(await listLocks(program)).toEqual([])
  })

  test('a function finishes its cleanup under its lock, although another call has failed', async () => {
    const program = await startUntilReady(`
      const locks = open({ handleSignals: true })
      await locks.run(name + 'a', async (lease) => {
        lease.signal.onabort = () => void Promise.reject(new Error('planned'))
        await workUntilAborted(lease).catch(() => sleep(300))
        console.log(lease.state)
      })`)
    program.child.kill('SIGINT')
    expect(await program.ended).toBe('SIGINT')
    expect(program.output).toEqual({
      stdout: 'ready\nheld\n',
      stderr: expect.stringContaining('Error: planned'),
    })
    expect(await listLocks(program)).toEqual([])
  })

  test('a lease from acquire is aborted at once, but held until the functions of all clients have ended', async () => {
    const program = await startUntilReady(`
      const lease = await open({ handleSignals: true }).acquire(name + 'a')
      lease.on('lost', () => process.exit(1))
      await open({ handleSignals: true }).run(name + 'b', async (other) => {
        await workUntilAborted(other).catch(() => sleep(300))
        console.log(lease.signal.aborted, lease.state)
      })`)
    program.child.kill('SIGTERM')
    expect(await program.ended).toBe('SIGTERM')
    expect(program.output.stdout).toBe('ready\ntrue held\n')
    expect(await listLocks(program)).toEqual([])
  })

  test('a loop that retries on any error does not keep the process alive', async () => {
    const program = await startUntilReady(`
      const locks = open({ handleSignals: true })
      for (;;) await locks.run(name + 'a', workUntilAborted).catch(() => {})`)
    program.child.kill('SIGTERM')
    expect(await program.ended).toBe('SIGTERM')
    expect(await listLocks(program)).toEqual([])
  })

  describe('with file:', () => {
    test.for([
      ['run', `await locks.run(name + 'a', (lease) => (startChild(), workUntilAborted(lease)))`],
      ['acquire', `await locks.acquire(name + 'a'); startChild(); await workUntilAborted({})`],
    ])('a lock from %s is kept until the child process has exited', async ([, code]) => {
      const url = `file:${createTempDirectory()}`
      const program = await startUntilReady(
        `import { spawn } from 'node:child_process'
        const locks = open({ handleSignals: true })
        const startChild = () => console.error(spawn('sleep', ['60'], { stdio: 'ignore', detached: true }).pid)
        ${code}`,
        url,
      )
      program.child.kill('SIGTERM')
      expect(await program.ended).toBe('SIGTERM')
      const whileChildRuns = await listLocks(program, url)
      process.kill(Number(program.output.stderr), 'SIGKILL')
      expect(whileChildRuns).toEqual(['a'])
      await expect.poll(() => listLocks(program, url)).toEqual([])
    })

    test('the lock of a function that ignores its signal is free when the process has ended', async () => {
      const url = `file:${createTempDirectory()}`
      const locks = `connect(url, { handleSignals: true, grace: 100 })`
      const program = await startUntilReady(
        `await ${locks}.run(name + 'a', () => (ready(), sleep(60_000)))`,
        url,
      )
      program.child.kill('SIGINT')
      expect(await program.ended).toBe('SIGINT')
      expect(await listLocks(program, url)).toEqual([])
    })

    test('a signal during the last synchronous work is not dropped', async () => {
      const code = `await open({ handleSignals: true }).run(name, () => process.kill(process.pid, 'SIGINT'))`
      expect(await start(PRELUDE + code, `file:${createTempDirectory()}`).ended).toBe('SIGINT')
    })
  })

  test('a function that ignores its signal keeps its lock', async () => {
    const program = await startUntilReady(
      `await open({ handleSignals: true, grace: 100 }).run(name + 'a', () => (ready(), sleep(60_000)))`,
    )
    program.child.kill('SIGINT')
    expect(await program.ended).toBe('SIGINT')
    expect(program.output.stderr).toContain('HOLDFAST_GRACE_PERIOD_EXCEEDED')
    expect(await listLocks(program)).toEqual(['a'])
  })

  test('a second Ctrl-C ends even a cleanup that blocks the event loop', async () => {
    const program = await startUntilReady(`
      await open({ handleSignals: true }).run(name, (lease) =>
        workUntilAborted(lease).catch(() => { console.log('cleaning up'); for (;;); }))`)
    program.child.kill('SIGINT')
    await program.waitForLine('cleaning up')
    program.child.kill('SIGINT')
    expect(await program.ended).toBe('SIGINT')
  })

  test('a signal that npm forwards once more does not count as a second one', async () => {
    const program = await startUntilReady(`
      const locks = open({ handleSignals: true })
      await locks.acquire(name + 'a')
      ready()
      process.emit('SIGINT', 'SIGINT')
      process.kill(process.pid, 'SIGINT')
      await sleep(60_000)`)
    expect(await program.ended).toBe('SIGINT')
    expect(await listLocks(program)).toEqual([])
  })

  test.for([
    ['on', `process.on('SIGTERM', stop)`, ''],
    ['once', `process.once('SIGTERM', stop)`, ''],
    ['once, after connect()', '', `process.once('SIGTERM', stop)`],
    ['prependOnceListener', '', `process.prependOnceListener('SIGTERM', stop)`],
  ])(
    'a listener that the application has added with %s decides alone',
    async ([, before, after]) => {
      const program = await startUntilReady(`
      const stop = () => setTimeout(() => (console.log(lease.state), process.exit(7)), 500)
      ${before}
      const lease = await open({ handleSignals: true }).acquire(name + 'a')
      ${after}
      await workUntilAborted({})`)
      program.child.kill('SIGTERM')
      expect(await program.ended).toBe(7)
      expect(program.output.stdout).toBe('ready\nheld\n')
      expect(await listLocks(program)).toEqual(['a'])
    },
  )

  test.for([[['signal-exit']], [['signal-exit3']], [['signal-exit3', 'signal-exit']]])(
    'beside %s, locks are released and its hooks run',
    async ([packages = []]) => {
      const program = await startUntilReady(`
        for (const each of ${JSON.stringify(packages)}) {
          const tool = await import(each)
          ;(tool.onExit ?? tool.default)((_, signal) => console.log(signal))
        }
        ${RUN_UNTIL_ABORTED}`)
      program.child.kill('SIGINT')
      expect(await program.ended).toBe('SIGINT')
      expect(program.output.stdout).toBe(`ready\n${'SIGINT\n'.repeat(packages.length)}`)
      expect(await listLocks(program)).toEqual([])
    },
  )

  test('the process ends only when another copy of holdfast has closed, too', async () => {
    const folder = mkdtempSync(join(tmpdir(), 'holdfast-copy-'))
    onTestFinished(() => rmSync(folder, { recursive: true }))
    for (const part of ['dist', 'package.json'])
      cpSync(part, join(folder, part), { recursive: true })
    symlinkSync(resolve('node_modules'), join(folder, 'node_modules'))
    const program = await startUntilReady(`
      await open({ handleSignals: true }).acquire(name + 'a')
      const copy = (await import(${JSON.stringify(join(folder, 'dist/index.js'))})).default
      await copy.connect(url, { ttl: '1h', handleSignals: true })
        .run(name + 'b', (lease) => workUntilAborted(lease).catch(() => sleep(500)))`)
    program.child.kill('SIGINT')
    expect(await program.ended).toBe('SIGINT')
    expect(await listLocks(program)).toEqual([])
  })

  test('a signal that arrives just before close() is not dropped', async () => {
    const program = start(`${PRELUDE}
      const locks = connect('memory:', { handleSignals: true })
      process.kill(process.pid, 'SIGTERM')
      await locks.close()
      await sleep(10_000)`)
    expect(await program.ended).toBe('SIGTERM')
  })

  test('the first process of a container ends, too', async ({ skip }) => {
    const launcher = requireNamespaces(skip, ['--pid', '--fork', '--kill-child'])
    const program = await startUntilReady(RUN_UNTIL_ABORTED, redis.url, launcher)
    const { stdout } = spawnSync('ps', ['-o', 'pid=', '--ppid', String(program.child.pid)], {
      encoding: 'utf8',
    })
    process.kill(Number(stdout), 'SIGTERM')
    expect(await program.ended).toBe(143)
    expect(await listLocks(program)).toEqual([])
  })
})
