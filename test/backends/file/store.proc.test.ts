import { execFileSync } from 'node:child_process'
import {
  appendFileSync,
  chmodSync,
  chownSync,
  mkdirSync,
  readdirSync,
  rmSync,
  utimesSync,
  writeFileSync,
} from 'node:fs'
import { createServer } from 'node:net'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, onTestFinished, test } from 'vitest'
import { file } from '../../../src/backends/file/index.ts'
import { encodeChecksummed, encodeLine } from '../../../src/backends/file/log-line.ts'
import { createInstanceId } from '../../../src/backends/file/peers.ts'
import { LOG_FORMAT_VERSION } from '../../../src/backends/file/segments.ts'
import type { LockRequest, HeldResult } from '../../../src/contract.ts'
import type { Lease } from '../../../src/index.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { bindCommands, createRequest } from '../../harness/helpers/commands.ts'
import { DAILY } from '../../harness/helpers/jobs.ts'
import {
  createTempDirectory,
  startWorker,
  startWorkers,
  type Worker,
} from '../../harness/helpers/workers.ts'
import { NO_SMALL_DISK, SmallDisk } from '../../harness/servers/small-disk.ts'
import { createTestStore, seal } from './helpers/test-store.ts'

const IS_ROOT = process.getuid?.() === 0
const NOBODY_UID = 65_534

const waitForLossReason = (lease: Lease): Promise<string> =>
  new Promise(
    (resolve) =>
      void lease.on('lost', () => resolve((lease.signal.reason as { reason: string }).reason)),
  )

test('git leaves a store in a checkout alone, and so does everything that obeys .gitignore', async () => {
  const checkout = createTempDirectory()
  const git = (...args: string[]): string =>
    execFileSync('git', ['-c', 'user.name=a', '-c', 'user.email=a@example.net', ...args], {
      cwd: checkout,
      encoding: 'utf8',
    })
  git('init', '-q')
  git('commit', '-q', '--allow-empty', '-m', 'first')
  const [locks, otherLocks] = [1, 2].map(() => closeAfterTest(connect(`file:${checkout}/.locks`)))
  const lease = await locks!.acquire('a')
  writeFileSync(join(checkout, 'new.txt'), 'mine')
  git('stash', '-u')
  git('clean', '-fd')
  expect(git('status', '--porcelain')).toBe('')
  expect(await otherLocks!.tryAcquire('a')).toBeUndefined()
  expect(lease.state).toBe('held')
})

test('a store among the files of its user removes none of them, and hides none from git', async () => {
  const checkout = createTempDirectory()
  const git = (...args: string[]): string =>
    execFileSync('git', args, { cwd: checkout, encoding: 'utf8' })
  git('init', '-q')
  writeFileSync(join(checkout, 'tmp.notes'), 'mine')
  utimesSync(join(checkout, 'tmp.notes'), 0, 0)
  await closeAfterTest(connect(`file:${checkout}`)).acquire('a')
  expect(git('status', '--porcelain')).toBe('?? tmp.notes\n')
})

test('after the directory is removed, the holder loses its lease, and the next client gets the lock', async () => {
  const store = join(createTempDirectory(), 'store')
  const lease = await closeAfterTest(connect(`file:${store}`)).acquire('a')
  rmSync(store, { recursive: true })
  await expect.poll(() => lease.state).toBe('lost')
  expect(await closeAfterTest(connect(`file:${store}`)).tryAcquire('a')).toBeDefined()
})

test('on a full disk, leases expire and errors name the cause, and locks recover when space is freed', async ({
  skip,
}) => {
  const mounted = mountSmallDisk()
  if (!mounted) return skip(NO_SMALL_DISK)
  const { disk, store } = mounted
  const locks = closeAfterTest(connect(`file:${store}`, { ttl: '1500ms' }))
  const lease = await locks.acquire('a')
  const lossReason = waitForLossReason(lease)
  disk.fill()
  // The last page of the log has room for some more lines.
  const error = await repeatUntilError(async () => {
    const other = await locks.acquire('b')
    await other.release()
  })
  expect(error).toMatchObject({
    code: 'STORE_FULL',
    message: expect.stringContaining('free some space'),
  })
  await expect(locks.tryAcquire('c')).rejects.toMatchObject({ code: 'STORE_FULL' })
  expect(await lossReason).toBe('expired')
  disk.free()
  const next = await locks.acquire('a')
  expect(next.fencingToken).toBeGreaterThan(lease.fencingToken)
  const otherLocks = closeAfterTest(connect(`file:${store}`))
  expect(await otherLocks.tryAcquire('a')).toBeUndefined()
  // The release of this lock may have found no room. Then its lease ends by its ttl.
  await otherLocks.acquire('b')
})

test('if a holder dies while the disk is full, the first waiter is promoted once space is freed', async ({
  skip,
}) => {
  const mounted = mountSmallDisk()
  if (!mounted) return skip(NO_SMALL_DISK)
  const { disk, store } = mounted
  const holder = await startWorker(`file:${store}`)
  await holder.evaluate((context) => context.acquire('a'))
  // Renewals are minutes apart, so they don't help.
  const locks = closeAfterTest(connect(`file:${store}`, { ttl: '10m' }))
  const next = locks.acquire('a')
  await expect.poll(() => locks.admin.inspect('a').then((info) => info?.waiters.length)).toBe(1)
  disk.fill()
  await repeatUntilError(async () => (await locks.tryAcquire('b'))?.release())
  await holder.kill()
  // Each inspect checks the holder's liveness. By now the waiter has checked it too, and could not
  // record the death.
  for (let count = 0; count < 20; count += 1) await locks.admin.inspect('a')
  disk.free()
  expect((await next).waited).toBe(true)
})

test('close() does not wait for space on a full disk, also after a job has succeeded', async ({
  skip,
}) => {
  const mounted = mountSmallDisk()
  if (!mounted) return skip(NO_SMALL_DISK)
  const locks = connect(`file:${mounted.store}`, { ttl: '10m' })
  let finish = (): void => {}
  const finished = new Promise<void>((resolve) => (finish = resolve))
  const job = locks.job('a', DAILY, async () => {
    mounted.disk.fill()
    await repeatUntilError(async () => (await locks.tryAcquire('b'))?.release())
    finish()
  })
  const running = job.run()
  await finished
  // The function has returned by the next event loop iteration.
  await new Promise(setImmediate)
  await locks.close()
  expect(await running).toMatchObject({ status: 'ran' })
})

test('a disk that is full during a rotation fails all commands, and loses nothing', async ({
  skip,
}) => {
  const mounted = mountSmallDisk()
  if (!mounted) return skip(NO_SMALL_DISK)
  const { disk, store } = mounted
  const backends = [1, 2, 3].map(() => file({ directory: store }))
  onTestFinished(async () => void (await Promise.all(backends.map((backend) => backend.close()))))
  const [first, second, third] = backends
  const holder = requestBy('holder')
  const { fencingToken } = (await bindCommands(first!).acquire(holder)) as HeldResult
  expect((await bindCommands(second!).acquire(requestBy('waiter'))).status).toBe('waiting')
  const now = { monotonicMs: 0, wallMs: 0 }
  appendFileSync(join(store, 'log.1'), encodeLine({ instance: 'x', now, ops: [{ op: 'seal' }] }))
  disk.fill()
  for (let round = 0; round < 20; round += 1) {
    await expect(bindCommands(first!).renew(holder, 60_000)).rejects.toMatchObject({
      code: 'STORE_FULL',
    })
    await expect(bindCommands(second!).acquire(requestBy('late'))).rejects.toMatchObject({
      code: 'STORE_FULL',
    })
  }
  await expect(bindCommands(third!).acquire(requestBy('newcomer'))).rejects.toMatchObject({
    code: 'STORE_FULL',
  })
  disk.free()
  expect(await bindCommands(first!).renew(holder, 60_000)).toMatchObject({
    status: 'held',
    fencingToken,
  })
  expect(await bindCommands(second!).renew(requestBy('waiter'), 60_000)).toMatchObject({
    status: 'waiting',
    ahead: 1,
  })
  expect(await bindCommands(third!).acquire(requestBy('newcomer'))).toMatchObject({
    status: 'waiting',
    ahead: 2,
  })
  expect(await bindCommands(first!).release(holder)).toBe(true)
  expect(await bindCommands(second!).renew(requestBy('waiter'), 60_000)).toMatchObject({
    status: 'held',
  })
  expect(readdirSync(store).filter((name) => name.startsWith('tmp.'))).toEqual([])
})

test('a death that one process could not record is still detected by the next', async ({
  skip,
}) => {
  skip(!canRun('prlimit', '--fsize=20000', 'true'), 'the size of files cannot be limited here')
  const store = createTempDirectory()
  const workerArgs = [`file:${store}`, { ttl: '10m' }] as const
  const [holder, other] = (await startWorkers(2, ...workerArgs)) as [Worker, Worker]
  const limited = await startWorker(...workerArgs, { commandPrefix: ['prlimit', '--fsize=20000'] })
  await holder.evaluate((context) => context.acquire('a'))
  const waiting = limited.evaluate((context) => context.acquire('a', { wait: '5s' }))
  await expect
    .poll(() =>
      other.evaluate(({ locks }) => locks.admin.inspect('a').then((info) => info?.waiters.length)),
    )
    .toBe(1)
  await other.evaluate((context) => context.runCriticalSections({ name: 'b', count: 200 }))
  await holder.kill()
  await expect(waiting).rejects.toMatchObject({ code: 'STORE_FULL' })
  await limited.kill()
  await other.evaluate((context) => context.acquire('a', { wait: '60s' }))
})

test('a process without permission for the store gets PERMISSION_DENIED', async ({ skip }) => {
  skip(!IS_ROOT, 'only root can become another user')
  const root = createTempDirectory()
  chmodSync(root, 0o755)
  const createDirectory = (name: string, mode: number, owner: number): string => {
    const path = join(root, name)
    mkdirSync(path, mode)
    chownSync(path, owner, owner)
    chmodSync(path, mode)
    return path
  }
  const closed = createDirectory('closed', 0o700, 0)
  const foreign = createDirectory('foreign', 0o755, 0)
  await file({ directory: foreign }).diagnose()
  chmodSync(join(foreign, 's'), 0o755)
  const cases: [path: string, text: RegExp][] = [
    [closed, /belongs to another user.*in a serverless function/],
    [join(closed, 'deeper'), /no access/],
    [foreign, /belongs to another user|no right/],
    [join(root, 'new'), /no access/],
    [createDirectory('readonly', 0o500, NOBODY_UID), /no access/],
  ]
  const worker = await startWorker('memory:')
  await worker.evaluate((_, uid) => {
    process.setgroups!([])
    process.setgid!(uid)
    process.setuid!(uid)
  }, NOBODY_UID)
  const tryAcquireAt = (path: string): Promise<string | undefined> =>
    worker.evaluate(
      async ({ holdfast }, url) => (await holdfast.connect(url).tryAcquire('a'))?.state,
      `file:${path}`,
    )
  for (const [path, text] of cases) {
    const attempt = tryAcquireAt(path)
    await expect(attempt).rejects.toMatchObject({
      code: 'PERMISSION_DENIED',
      message: expect.stringMatching(text),
    })
    await expect(attempt).rejects.toThrow(path)
  }
  // In a directory of its own, the user can use locks.
  const home = createDirectory('own', 0o700, NOBODY_UID)
  expect(await tryAcquireAt(home)).toBe('held')

  // A run with sudo has created the store, or also its parent.
  for (const [store, created] of [
    ['locks', 'locks'],
    ['.my-tool/locks', '.my-tool'],
  ] as const) {
    await file({ directory: join(home, store) }).diagnose()
    await expect(tryAcquireAt(join(home, store))).rejects.toThrow(/sudo .* `chown -R`.*\?shared/)
    execFileSync('chown', ['-R', String(NOBODY_UID), join(home, created)])
    expect(await tryAcquireAt(join(home, store))).toBe('held')
  }
})

test('a holder loses its lease when its file system is unmounted, and a read-only one is an error that says so', async ({
  skip,
}) => {
  const mounted = mountSmallDisk()
  if (!mounted) return skip(NO_SMALL_DISK)
  const { disk, store } = mounted
  const locks = closeAfterTest(connect(`file:${store}`))
  const lease = await locks.acquire('a')
  run('umount', '-l', disk.directory)
  const other = closeAfterTest(connect(`file:${store}`))
  // The store checks its path periodically.
  await expect.poll(() => lease.state).toBe('lost')
  expect(await other.run('a', { wait: 0 }, () => 'ran')).toBe('ran')
  run('mount', '-t', 'tmpfs', '-o', 'ro', 'tmpfs', disk.directory)
  await expect
    .poll(() => other.tryAcquire('a').catch((error: unknown) => error))
    .toMatchObject({
      code: 'PERMISSION_DENIED',
      message: expect.stringContaining('read-only') as string,
    })
})

const requestBy = (ownerToken: string): LockRequest => createRequest('a', { ownerToken })

async function repeatUntilError(work: () => Promise<unknown>): Promise<unknown> {
  for (let round = 0; round < 1000; round += 1) {
    try {
      await work()
    } catch (error) {
      return error
    }
  }
  throw new Error('it has not failed')
}

/** A file system of a few pages, with a store on it. */
function mountSmallDisk(): { disk: SmallDisk; store: string } | undefined {
  const disk = SmallDisk.mount('256k')
  if (!disk) return undefined
  closeAfterTest(disk)
  return { disk, store: join(disk.directory, 'store') }
}

function run(command: string, ...args: string[]): void {
  execFileSync(command, args, { stdio: 'ignore' })
}

function canRun(command: string, ...args: string[]): boolean {
  try {
    run(command, ...args)
    return true
  } catch {
    return false
  }
}

test('a store is removed while others wait: the holder loses its lease before a waiter is granted the lock', async () => {
  const { directory } = createTestStore()
  const locks = [connect(file({ directory })), connect(file({ directory }))]
  onTestFinished(async () => void (await Promise.all(locks.map((client) => client.close()))))
  const [first, second] = locks as [(typeof locks)[0], (typeof locks)[0]]
  const lease = await first.acquire('a', { ttl: '60s' })
  const waiting = second.acquire('a', { ttl: '60s' })
  await sleep(50)
  rmSync(directory, { recursive: true })
  const next = await waiting
  expect(lease.state).toBe('lost')
  expect(next.fencingToken).toBeGreaterThan(lease.fencingToken)
})

test.runIf(process.platform === 'linux')(
  'a segment of a newer format suspends a held lease until it expires',
  async () => {
    const { directory } = createTestStore()
    const backend = file({ directory })
    const locks = closeAfterTest(connect(backend, { ttl: '4s' }))
    const lease = await locks.acquire('a')
    const suspended = new Promise(
      (resolve) => void lease.on('suspended', () => resolve('suspended')),
    )
    // Another live process uses the store.
    const socket = createServer().listen(join(directory, 's', createInstanceId()))
    onTestFinished(() => void socket.close())
    seal(directory)
    writeFileSync(
      join(directory, 'log.2'),
      encodeChecksummed(JSON.stringify({ format: LOG_FORMAT_VERSION + 1 })),
    )
    expect(await suspended).toBe('suspended')
    await new Promise((resolve) => void lease.on('lost', () => resolve(undefined)))
    expect(() => lease.assertHeld()).toThrow(
      expect.objectContaining({ code: 'LEASE_LOST', reason: 'expired' }),
    )
    await expect(locks.acquire('b')).rejects.toMatchObject({ code: 'INCOMPATIBLE_VERSION' })
  },
)
