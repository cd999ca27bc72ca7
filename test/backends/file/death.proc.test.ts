/**
 * Processes that die, or only seem to. Leases last ten minutes, so no waiter here waits for an
 * expiry, unless the test says so.
 */

import { spawn, spawnSync } from 'node:child_process'
import { readdirSync, rmSync, writeFileSync } from 'node:fs'
import { connect as dial, type Socket } from 'node:net'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { Worker as Thread } from 'node:worker_threads'
import { expect, onTestFinished, test } from 'vitest'
import type * as fileBackend from '../../../src/backends/file/index.ts'
import { until } from '../../harness/clocks/host-clock.ts'
import { TIMED_OUT } from '../../harness/helpers/busy-errors.ts'
import { requireNamespaces } from '../../harness/helpers/namespaces.ts'
import {
  createTempDirectory,
  startWorker,
  startWorkers,
  type Worker,
} from '../../harness/helpers/workers.ts'

const DIST_URL = pathToFileURL('dist/index.js').href
const FILE_BACKEND_URL = pathToFileURL('src/backends/file/index.ts').href
const LONG_TTL = { ttl: '10m' } as const

/** Starts an acquire in the worker, and resolves when it is queued. */
async function enqueue(worker: Worker): Promise<void> {
  void worker.evaluate((context) => context.acquire('a'))
  await until(() =>
    worker.evaluate(async ({ locks }) => {
      const info = await locks.admin.inspect('a')
      return info?.waiters.some(({ owner }) => owner.pid === process.pid) ?? false
    }),
  )
}
const isHolder = (worker: Worker): Promise<boolean> =>
  worker.evaluate(({ leases }) => leases.has('a'))
const waitForGrant = (worker: Worker): Promise<void> =>
  until(() => isHolder(worker), 'the grant', 60_000)
const acquire = (worker: Worker): Promise<number> =>
  worker.evaluate((context) => context.acquire('a'))
const tryAcquire = (worker: Worker): Promise<boolean> =>
  worker.evaluate((context) => context.tryAcquire('a'))
const release = (worker: Worker): Promise<string> =>
  worker.evaluate((context) => context.release('a'))

/** Creates a store with two workers. */
async function startTwoWorkers(): Promise<{ store: string; holder: Worker; other: Worker }> {
  const store = createTempDirectory()
  const [holder, other] = await startWorkers(2, `file:${store}`, LONG_TTL)
  return { store, holder: holder!, other: other! }
}

/** Expects the lock to stay held by another process, which may look dead. */
async function expectBlocked(other: Worker): Promise<void> {
  expect(await tryAcquire(other)).toBe(false)
  const acquiring = other.evaluate((context) => context.acquire('a', { wait: '1500ms' }))
  await expect(acquiring).rejects.toMatchObject(TIMED_OUT)
}

test.each([
  ['the holder', [0]],
  ['the first waiter', [1]],
  ['a waiter in the middle', [2]],
  ['the holder and all waiters but the last', [0, 1, 2]],
])('after kill -9 of %s, the survivors hold in order, without delay', async (_, victims) => {
  const workers = await startWorkers(4, `file:${createTempDirectory()}`, LONG_TTL)
  await acquire(workers[0]!)
  for (const waiter of workers.slice(1)) await enqueue(waiter)
  await Promise.all(victims.map((position) => workers[position]!.kill()))
  const alive = workers.filter((worker) => worker.isAlive)
  for (const [position, worker] of alive.entries()) {
    await waitForGrant(worker)
    const next = alive[position + 1]
    if (next) expect(await isHolder(next)).toBe(false)
    await release(worker)
  }
})

test('a waiter that dies between its promotion and its claim blocks no other waiter', async () => {
  const [holder, firstWaiter, second] = await startWorkers(
    3,
    `file:${createTempDirectory()}`,
    LONG_TTL,
  )
  await acquire(holder!)
  await enqueue(firstWaiter!)
  await enqueue(second!)
  await firstWaiter!.pause()
  await release(holder!)
  expect(await isHolder(second!)).toBe(false)
  await firstWaiter!.kill()
  await waitForGrant(second!)
})

test('a dead reader among several lets the writer in when the others have released', async () => {
  const [dying, reader, writer] = await startWorkers(3, `file:${createTempDirectory()}`, LONG_TTL)
  for (const worker of [dying!, reader!])
    await worker.evaluate(
      async ({ locks, leases }) =>
        void leases.set('a', await locks.readWriteLock('a').readLock().acquire()),
    )
  await enqueue(writer!)
  await dying!.kill()
  expect(await isHolder(writer!)).toBe(false)
  await release(reader!)
  await waitForGrant(writer!)
})

test('tryAcquire and inspect never report a dead process as the holder', async () => {
  const { holder, other } = await startTwoWorkers()
  await acquire(holder)
  expect(await tryAcquire(other)).toBe(false)
  await holder.kill()
  expect(
    await other.evaluate(({ locks }) =>
      locks.admin.inspect('a').then((info) => info === undefined),
    ),
  ).toBe(true)
  expect(await tryAcquire(other)).toBe(true)
})

test.each([
  ['calls process.exit()', `process.exit(3)`, 3],
  ['ends without a release', `process.stdin.pause()`, 0],
])('a holder whose program %s is succeeded at once', async (_, exitStatement, code) => {
  const store = createTempDirectory()
  const waiter = await startWorker(`file:${store}`, LONG_TTL)
  const script = `
    import { connect } from '${DIST_URL}'
    const locks = connect(${JSON.stringify(`file:${store}`)}, { ttl: '10m' })
    await locks.acquire('a')
    console.log('held')
    await new Promise((resolve) => process.stdin.once('data', resolve))
    ${exitStatement}`
  const holder = spawn(process.execPath, ['--input-type=module', '-e', script], {
    stdio: ['pipe', 'pipe', 'inherit'],
  })
  onTestFinished(() => void holder.kill('SIGKILL'))
  await new Promise((resolve) => void holder.stdout.once('data', resolve))
  await enqueue(waiter)
  holder.stdin.end('end\n')
  await new Promise((resolve) => void holder.once('exit', resolve))
  expect(holder.exitCode).toBe(code)
  await waitForGrant(waiter)
})

test('a live holder in another network namespace is not mistaken for dead', async ({ skip }) => {
  const commandPrefix = requireNamespaces(skip, ['--net'])
  const url = `file:${createTempDirectory()}`
  const other = await startWorker(url, LONG_TTL)
  const holder = await startWorker(url, LONG_TTL, { commandPrefix })
  await acquire(holder)
  await expectBlocked(other)
  await enqueue(other)
  await release(holder)
  await waitForGrant(other)
  // A release and a death are noticed in the other direction, too.
  await holder.evaluate(({ leases }) => leases.clear())
  await enqueue(holder)
  await other.kill()
  await waitForGrant(holder)
})

test('a paused holder is not dead: it is succeeded when its TTL has elapsed, and not before', async () => {
  const [holder, other] = await startWorkers(2, `file:${createTempDirectory()}`, { ttl: '2s' })
  await acquire(holder!)
  // All processes of the machine read the same clock.
  const endsAt = await holder!.evaluate(
    ({ leases }) => Number(process.hrtime.bigint()) / 1e6 + leases.get('a')!.remainingMs,
  )
  await holder!.pause()
  expect(await tryAcquire(other!)).toBe(false)
  const heldAt = await other!.evaluate((context) =>
    context.acquire('a').then(() => Number(process.hrtime.bigint()) / 1e6),
  )
  expect(heldAt).toBeGreaterThan(endsAt)
})

test('a holder whose socket file was removed is not dead', async () => {
  const { store, holder, other } = await startTwoWorkers()
  await acquire(holder)
  for (const name of readdirSync(join(store, 's'))) rmSync(join(store, 's', name))
  await expectBlocked(other)
  await release(holder)
  expect(await tryAcquire(other)).toBe(true)
})

test('a holder that accepts no connection, and whose backlog is full, is not dead', async ({
  skip,
}) => {
  const { store, holder, other } = await startTwoWorkers()
  await acquire(holder)
  const [socket] = readdirSync(join(store, 's')) as [string]
  await holder.pause()
  const connections: Socket[] = []
  onTestFinished(() => connections.forEach((connection) => connection.destroy()))
  /** Returns the error code if the connection was refused. */
  const tryConnect = (): Promise<string | undefined> =>
    new Promise((resolve) => {
      const connection = dial(join(store, 's', socket), () => resolve(undefined))
      connections.push(
        connection.on('error', (error: NodeJS.ErrnoException) => resolve(error.code)),
      )
    })
  let refusal: string | undefined
  while (refusal === undefined && connections.length < 5000) refusal = await tryConnect()
  skip(refusal === 'EMFILE', 'too few open files are allowed to fill a backlog')
  expect(refusal).toBe('EAGAIN')
  await expectBlocked(other)
  for (const connection of connections) connection.destroy()
  holder.resume()
  await enqueue(other)
  await release(holder)
  await waitForGrant(other)
})

test('a child that inherits the liveness handle keeps the lock of its dead parent until it exits', async () => {
  const { store, holder: parent, other } = await startTwoWorkers()
  const child = await parent.evaluate(
    async ({ holdfast, state, importModule }, [directory, module]) => {
      const { file } = (await importModule(module!)) as typeof fileBackend
      const backend = file({ directory: directory! })
      state.set('lease', await holdfast.connect(backend as never, { ttl: '10m' }).acquire('a'))
      const { spawn } = process.getBuiltinModule('node:child_process')
      return spawn('sleep', ['600'], {
        stdio: ['ignore', 'ignore', 'ignore', Number(backend.openLivenessHandle())],
      }).pid!
    },
    [store, FILE_BACKEND_URL],
  )
  const kill = (): unknown => spawnSync('kill', ['-9', String(child)])
  onTestFinished(() => void kill())
  await parent.kill()
  await expectBlocked(other)
  await enqueue(other)
  kill()
  await waitForGrant(other)
})

/** Spawns a child of the worker that outlives it, and returns its pid. */
const spawnOrphan = (worker: Worker): Promise<number> =>
  worker.evaluate(() => {
    const { spawn } = process.getBuiltinModule('node:child_process')
    return spawn('sleep', ['600'], { stdio: 'ignore', detached: true }).pid!
  })

const TERMINATIONS: Record<string, (worker: Worker) => unknown> = {
  'kill -9': (worker) => worker.kill(),
  SIGTERM: (worker) => process.kill(worker.pid, 'SIGTERM'),
  'process.exit()': (worker) => worker.evaluate(() => void setTimeout(() => process.exit())),
}

test.each(Object.entries(TERMINATIONS))(
  'after %s, a surviving child keeps the lock of its parent',
  async (_, terminate) => {
    const { holder, other } = await startTwoWorkers()
    await acquire(holder)
    const pid = await spawnOrphan(holder)
    onTestFinished(() => void process.kill(pid))
    // The child may also work for a later lock, as in a process pool.
    await release(holder)
    await acquire(holder)
    await terminate(holder)
    await holder.exited
    await expectBlocked(other)
  },
)

test('after kill -9, a pool that was there before the lock keeps it', async () => {
  const { holder, other } = await startTwoWorkers()
  const pid = await spawnOrphan(holder)
  onTestFinished(() => void process.kill(pid))
  await acquire(holder)
  await holder.kill()
  await expectBlocked(other)
})

test('after kill -9, the locks are free at once if all children have exited or failed to start', async () => {
  const url = `file:${createTempDirectory()}`
  // In a shared session, any new orphan, as the one below, may be a descendant of the holder.
  const holder = await startWorker(url, LONG_TTL, { hasOwnSession: true })
  const other = await startWorker(url, LONG_TTL)
  await acquire(holder)
  await holder.evaluate(async () => {
    const { spawn } = process.getBuiltinModule('node:child_process')
    try {
      spawn('true', [], { stdio: 'wrong' as 'ignore' })
    } catch {
      // The spawn is meant to fail.
    }
    await new Promise((resolve) => spawn('/does/not/exist').once('error', resolve))
    await new Promise((resolve) => spawn('true').once('close', resolve))
  })
  await holder.kill()
  spawnSync('sh', ['-c', 'sleep 2 &'], { stdio: 'ignore' })
  expect(await tryAcquire(other)).toBe(true)
})

test('a thread that is terminated frees its leases, and its process lives on', async () => {
  const store = createTempDirectory()
  const other = await startWorker(`file:${store}`, LONG_TTL)
  const script = `
    import { parentPort } from 'node:worker_threads'
    import { connect } from '${DIST_URL}'
    const locks = connect(${JSON.stringify(`file:${store}`)}, { ttl: '10m' })
    const lease = await locks.acquire('a')
    parentPort.on('message', () => {})
    parentPort.postMessage(Number(lease.fencingToken))`
  const thread = new Thread(new URL(`data:text/javascript,${encodeURIComponent(script)}`))
  onTestFinished(() => void thread.terminate())
  await new Promise((resolve, reject) => thread.once('message', resolve).once('error', reject))
  expect(await tryAcquire(other)).toBe(false)
  await enqueue(other)
  await thread.terminate()
  await waitForGrant(other)
})

test('workers of node:cluster exclude each other, and a killed one is succeeded at once', async () => {
  const directory = createTempDirectory()
  const script = join(directory, 'cluster.mjs')
  writeFileSync(
    script,
    `
    import cluster from 'node:cluster'
    import { connect } from '${DIST_URL}'
    if (cluster.isPrimary) {
      const [one, two] = [cluster.fork(), cluster.fork()]
      const told = (worker, text) => new Promise((resolve) => worker.on('message', (said) => said === text && resolve()))
      const [oneHolds, twoHolds] = [told(one, 'holds'), told(two, 'holds')]
      await Promise.all([told(one, 'ready'), told(two, 'ready')])
      one.send('go')
      await oneHolds
      two.send('go')
      const early = await Promise.race([twoHolds.then(() => true), new Promise((resolve) => setTimeout(resolve, 1000, false))])
      one.process.kill('SIGKILL')
      await twoHolds
      console.log(JSON.stringify({ early }))
      two.process.kill('SIGKILL')
    } else {
      const locks = connect(${JSON.stringify(`file:${join(directory, 'store')}`)}, { ttl: '10m' })
      process.on('message', () => void locks.acquire('a').then(() => process.send('holds')))
      process.send('ready')
    }`,
  )
  const child = spawn(process.execPath, [script], { stdio: ['ignore', 'pipe', 'inherit'] })
  onTestFinished(() => void child.kill('SIGKILL'))
  let output = ''
  child.stdout.setEncoding('utf8').on('data', (text: string) => (output += text))
  await until(() => output.endsWith('\n'), 'the succession', 60_000)
  expect(JSON.parse(output)).toEqual({ early: false })
})
