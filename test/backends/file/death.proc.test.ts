/** Processes die, or only seem to. Leases last for ten minutes, so no waiter in these tests waits for the end of one, unless the test says so. */
import { spawn, spawnSync } from 'node:child_process'
import { readdirSync, rmSync, writeFileSync } from 'node:fs'
import type { Socket } from 'node:net'
import { connect as dial } from 'node:net'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { Worker as Thread } from 'node:worker_threads'
import { expect, onTestFinished, test } from 'vitest'
import type * as fileBackend from '../../../src/backends/file/index.ts'
import { until } from '../../../harness/clocks/host-clock.ts'
import type { Worker } from '../../helpers/workers.ts'
import { startWorker, startWorkers, createTempDirectory } from '../../helpers/workers.ts'

const distribution = pathToFileURL('dist/index.js').href
const FILE = pathToFileURL('src/backends/file/index.ts').href
const LONG = { ttl: '10m' } as const

/** Resolves when the worker is in the queue. */
async function waits(worker: Worker): Promise<void> {
  void worker.evaluate((stage) => stage.acquire('a'))
  await until(() =>
    worker.evaluate(async ({ locks }) => {
      const seen = await locks.inspect('a')
      return seen?.waiters.some(({ owner }) => owner.pid === process.pid) ?? false
    }),
  )
}
const holds = (worker: Worker): Promise<boolean> => worker.evaluate(({ leases }) => leases.has('a'))
const entered = (worker: Worker): Promise<void> => until(() => holds(worker), 'the grant', 60_000)
const acquires = (worker: Worker): Promise<number> => worker.evaluate((stage) => stage.acquire('a'))
const tries = (worker: Worker): Promise<boolean> =>
  worker.evaluate((stage) => stage.tryAcquire('a'))
const releases = (worker: Worker): Promise<string> => worker.evaluate((stage) => stage.release('a'))

/** A store and two workers. */
async function two(): Promise<{ store: string; holder: Worker; other: Worker }> {
  const store = createTempDirectory()
  const [holder, other] = await startWorkers(2, `file:${store}`, LONG)
  return { store, holder: holder!, other: other! }
}

/** Somebody else holds and lives, though it may look dead. */
async function isKeptOut(other: Worker): Promise<void> {
  expect(await tries(other)).toBe(false)
  const asked = other.evaluate((stage) => stage.acquire('a', { wait: '1500ms' }))
  await expect(asked).rejects.toMatchObject({ code: 'WAIT_TIMEOUT' })
}

test.each([
  ['the holder', [0]],
  ['the first waiter', [1]],
  ['a waiter in the middle', [2]],
  ['the holder and all waiters but the last', [0, 1, 2]],
])('%s: killed, and all who live hold one after the other, at once', async (_, victims) => {
  const line = await startWorkers(4, `file:${createTempDirectory()}`, LONG)
  await acquires(line[0]!)
  for (const waiter of line.slice(1)) await waits(waiter)
  await Promise.all(victims.map((place) => line[place]!.kill()))
  const alive = line.filter((worker) => worker.isAlive)
  for (const [place, worker] of alive.entries()) {
    await entered(worker)
    const next = alive[place + 1]
    if (next) expect(await holds(next)).toBe(false)
    await releases(worker)
  }
})

test('a waiter that dies after it was granted the lock, and before it knows, holds nobody up', async () => {
  const [holder, head, second] = await startWorkers(3, `file:${createTempDirectory()}`, LONG)
  await acquires(holder!)
  await waits(head!)
  await waits(second!)
  await head!.pause()
  await releases(holder!)
  expect(await holds(second!)).toBe(false)
  await head!.kill()
  await entered(second!)
})

test('a dead reader among several lets the writer in when the others have released', async () => {
  const [dying, reader, writer] = await startWorkers(3, `file:${createTempDirectory()}`, LONG)
  for (const each of [dying!, reader!])
    await each.evaluate(
      async ({ locks, leases }) =>
        void leases.set('a', await locks.readWriteLock('a').readLock().acquire()),
    )
  await waits(writer!)
  await dying!.kill()
  expect(await holds(writer!)).toBe(false)
  await releases(reader!)
  await entered(writer!)
})

test('nobody who tries or looks is told that a dead process holds', async () => {
  const { holder, other } = await two()
  await acquires(holder)
  expect(await tries(other)).toBe(false)
  await holder.kill()
  expect(
    await other.evaluate(({ locks }) => locks.inspect('a').then((seen) => seen === undefined)),
  ).toBe(true)
  expect(await tries(other)).toBe(true)
})

test.each([
  ['exits without a word', `process.exit(3)`, 3],
  ['comes to its end without a release', `process.stdin.pause()`, 0],
])('a holder whose program %s is succeeded at once', async (_, ending, code) => {
  const store = createTempDirectory()
  const waiter = await startWorker(`file:${store}`, LONG)
  const script = `
    import { connect } from '${distribution}'
    const locks = connect(${JSON.stringify(`file:${store}`)}, { ttl: '10m' })
    await locks.acquire('a')
    console.log('held')
    await new Promise((resolve) => process.stdin.once('data', resolve))
    ${ending}`
  const holder = spawn(process.execPath, ['--input-type=module', '-e', script], {
    stdio: ['pipe', 'pipe', 'inherit'],
  })
  onTestFinished(() => void holder.kill('SIGKILL'))
  await new Promise((resolve) => void holder.stdout.once('data', resolve))
  await waits(waiter)
  holder.stdin.end('end\n')
  await new Promise((resolve) => void holder.once('exit', resolve))
  expect(holder.exitCode).toBe(code)
  await entered(waiter)
})

test('a live holder in another network namespace is not taken for dead', async ({ skip }) => {
  skip(!can('unshare', '-n', 'true'), 'a network namespace needs root')
  const url = `file:${createTempDirectory()}`
  const other = await startWorker(url, LONG)
  const holder = await startWorker(url, LONG, { commandPrefix: ['unshare', '-n'] })
  await acquires(holder)
  await isKeptOut(other)
  await waits(other)
  await releases(holder)
  await entered(other)
  // A release and a death are noticed in the other direction, too.
  await holder.evaluate(({ leases }) => leases.clear())
  await waits(holder)
  await other.kill()
  await entered(holder)
})

test('a stopped holder is not dead, and is succeeded when its ttl has passed, and not before', async () => {
  const [holder, other] = await startWorkers(2, `file:${createTempDirectory()}`, { ttl: '2s' })
  await acquires(holder!)
  // All processes of the machine read the same clock.
  const endsAt = await holder!.evaluate(
    ({ leases }) => Number(process.hrtime.bigint()) / 1e6 + leases.get('a')!.remainingMs,
  )
  await holder!.pause()
  expect(await tries(other!)).toBe(false)
  const heldAt = await other!.evaluate((stage) =>
    stage.acquire('a').then(() => Number(process.hrtime.bigint()) / 1e6),
  )
  expect(heldAt).toBeGreaterThan(endsAt)
})

test('a holder whose socket file was removed is not dead', async () => {
  const { store, holder, other } = await two()
  await acquires(holder)
  for (const name of readdirSync(join(store, 's'))) rmSync(join(store, 's', name))
  await isKeptOut(other)
  await releases(holder)
  expect(await tries(other)).toBe(true)
})

test('a holder that accepts no connection, and whose backlog is full, is not dead', async ({
  skip,
}) => {
  const { store, holder, other } = await two()
  await acquires(holder)
  const [socket] = readdirSync(join(store, 's')) as [string]
  await holder.pause()
  const callers: Socket[] = []
  onTestFinished(() => callers.forEach((each) => each.destroy()))
  /** Returns the reason if the connection was refused. */
  const call = (): Promise<string | undefined> =>
    new Promise((resolve) => {
      const caller = dial(join(store, 's', socket), () => resolve(undefined))
      callers.push(caller.on('error', (error: NodeJS.ErrnoException) => resolve(error.code)))
    })
  let refusal: string | undefined
  while (refusal === undefined && callers.length < 5000) refusal = await call()
  skip(refusal === 'EMFILE', 'too few open files are allowed to fill a backlog')
  expect(refusal).toBe('EAGAIN')
  await isKeptOut(other)
  for (const each of callers) each.destroy()
  holder.resume()
  await waits(other)
  await releases(holder)
  await entered(other)
})

test('a child that inherits the liveness handle keeps the place of its dead parent until it has ended, too', async () => {
  const { store, holder: parent, other } = await two()
  const child = await parent.evaluate(
    async ({ holdfast, state, importModule }, [directory, module]) => {
      const { file } = (await importModule(module!)) as typeof fileBackend
      const backend = file({ directory: directory! })
      state.set('lease', await holdfast.connect(backend, { ttl: '10m' }).acquire('a'))
      const { spawn } = process.getBuiltinModule('node:child_process')
      return spawn('sleep', ['600'], {
        stdio: ['ignore', 'ignore', 'ignore', Number(backend.openLivenessHandle())],
      }).pid!
    },
    [store, FILE],
  )
  const kill = (): unknown => spawnSync('kill', ['-9', String(child)])
  onTestFinished(() => void kill())
  await parent.kill()
  await isKeptOut(other)
  await waits(other)
  kill()
  await entered(other)
})

/** The worker starts a process that outlives it. Returns its pid. */
const starts = (worker: Worker): Promise<number> =>
  worker.evaluate(() => {
    const { spawn } = process.getBuiltinModule('node:child_process')
    return spawn('sleep', ['600'], { stdio: 'ignore', detached: true }).pid!
  })

const ENDS: Record<string, (worker: Worker) => unknown> = {
  'kill -9': (worker) => worker.kill(),
  SIGTERM: (worker) => process.kill(worker.pid, 'SIGTERM'),
  'process.exit()': (worker) => worker.evaluate(() => void setTimeout(() => process.exit())),
}

test.each(Object.entries(ENDS))(
  'after %s, a process that goes on keeps the lock of its parent',
  async (_, end) => {
    const { holder, other } = await two()
    await acquires(holder)
    const pid = await starts(holder)
    onTestFinished(() => void process.kill(pid))
    // It may work for a later lock as well, as in a pool.
    await releases(holder)
    await acquires(holder)
    await end(holder)
    await holder.exited
    await isKeptOut(other)
  },
)

test('after kill -9, a pool that was there before the lock keeps it', async () => {
  const { holder, other } = await two()
  const pid = await starts(holder)
  onTestFinished(() => void process.kill(pid))
  await acquires(holder)
  await holder.kill()
  await isKeptOut(other)
})

test('after kill -9, the locks are free at once if the processes that were started have ended, or never began', async () => {
  const { holder, other } = await two()
  await acquires(holder)
  await holder.evaluate(async () => {
    const { spawn } = process.getBuiltinModule('node:child_process')
    try {
      spawn('true', [], { stdio: 'wrong' as 'ignore' })
    } catch {
      // That is the test.
    }
    await new Promise((done) => spawn('/does/not/exist').once('error', done))
    await new Promise((done) => spawn('true').once('close', done))
  })
  await holder.kill()
  expect(await tries(other)).toBe(true)
})

test('a thread that is terminated frees its leases, and its process lives on', async () => {
  const store = createTempDirectory()
  const other = await startWorker(`file:${store}`, LONG)
  const script = `
    import { parentPort } from 'node:worker_threads'
    import { connect } from '${distribution}'
    const locks = connect(${JSON.stringify(`file:${store}`)}, { ttl: '10m' })
    const lease = await locks.acquire('a')
    parentPort.on('message', () => {})
    parentPort.postMessage(Number(lease.fencingToken))`
  const thread = new Thread(new URL(`data:text/javascript,${encodeURIComponent(script)}`))
  onTestFinished(() => void thread.terminate())
  await new Promise((resolve, reject) => thread.once('message', resolve).once('error', reject))
  expect(await tries(other)).toBe(false)
  await waits(other)
  await thread.terminate()
  await entered(other)
})

test('workers of node:cluster exclude each other, and a killed one is succeeded at once', async () => {
  const directory = createTempDirectory()
  const script = join(directory, 'cluster.mjs')
  writeFileSync(
    script,
    `
    import cluster from 'node:cluster'
    import { connect } from '${distribution}'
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
  let said = ''
  child.stdout.setEncoding('utf8').on('data', (text: string) => (said += text))
  await until(() => said.endsWith('\n'), 'the succession', 60_000)
  expect(JSON.parse(said)).toEqual({ early: false })
})

function can(command: string, ...words: string[]): boolean {
  return spawnSync(command, words).status === 0
}
