/** A full disk is an ordinary error at each write of a local store, and leaves no lock behind. */

import {
  appendFileSync,
  mkdirSync,
  readFileSync,
  readdirSync,
  rmSync,
  statSync,
  statfsSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { expect, onTestFinished, test, type TestContext } from 'vitest'
import { file } from '../../../src/backends/file/index.ts'
import { encodeChecksummed } from '../../../src/backends/file/log-line.ts'
import { LOG_FORMAT_VERSION } from '../../../src/backends/file/segments.ts'
import type { Backend } from '../../../src/contract.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { CliSandbox, DAILY } from '../../harness/helpers/cli.ts'
import { bindCommands } from '../../harness/helpers/commands.ts'
import { startWorker } from '../../harness/helpers/workers.ts'
import { NO_SMALL_DISK, SmallDisk } from '../../harness/servers/small-disk.ts'
import { fakeClock } from './helpers/fake-clock.ts'
import { acquireHeld, createRequest, isFree, newestSegment } from './helpers/test-store.ts'

const HOUR_MS = 3_600_000
const STORE_FULL = { code: 'STORE_FULL' }

function setUp(skip: TestContext['skip'], inodes?: number) {
  const disk = SmallDisk.mount('1m', inodes) ?? skip(NO_SMALL_DISK)
  closeAfterTest(disk)
  const store = join(disk.directory, 'store')
  return {
    disk,
    store,
    url: `file:${store}`,
    open: (): Backend => closeAfterTest(file({ directory: store })),
    /** Fills the disk, and leaves room for `roomBytes` in the last block of the log. */
    fill(roomBytes = 0): void {
      const path = newestSegment(store)
      const { bsize } = statfsSync(store)
      const padding = 2 * bsize - (statSync(path).size % bsize) - roomBytes
      appendFileSync(path, '\n'.repeat(padding))
      disk.fill()
    },
  }
}

/** Leaves no client open, because that would log the child processes of the test. */
async function createStore(directory: string): Promise<void> {
  const backend = file({ directory })
  await isFree(backend)
  await backend.close()
}

test('a client that closes after a failed release frees its lock', async ({ skip }) => {
  const { disk, open, fill } = setUp(skip)
  const backend = open()
  const holder = await acquireHeld(backend, { ttlMs: HOUR_MS })
  fill()
  await expect(bindCommands(backend).release(holder)).rejects.toMatchObject(STORE_FULL)
  await backend.close()
  disk.free()
  expect(await isFree(open())).toBe(true)
})

// With the default TTL, `close` shortens the lease of running work by a release that retains it.
test.for([{}, { ttl: '1h' }] as const)(
  'a lock that is still in use then stays held, until its process exits (%o)',
  async (options, { skip }) => {
    const { disk, url, open, fill } = setUp(skip)
    const worker = await startWorker(url, { ...options, grace: '10ms' })
    await worker.evaluate(async (context) => {
      await context.acquire('b')
      await new Promise<void>((entered) => {
        context.locks.run('a', () => new Promise(() => entered())).catch(() => {})
      })
    })
    fill()
    await worker.evaluate(({ locks }) => locks.close())
    disk.free()
    const locks = closeAfterTest(connect(open()))
    expect(await locks.tryAcquire('a')).toBeUndefined()
    await worker.kill()
    for (const name of ['a', 'b']) expect(await locks.tryAcquire(name)).toBeDefined()
  },
)

test('a child that could not be recorded keeps the lock of its killed parent', async ({ skip }) => {
  const { disk, url, open, fill } = setUp(skip)
  const worker = await startWorker(url, {})
  await worker.evaluate((context) => context.acquire('a'))
  fill()
  const pid = await worker.evaluate(() => {
    const { spawn } = process.getBuiltinModule('node:child_process')
    return spawn('sleep', ['600'], { stdio: 'ignore' }).pid!
  })
  onTestFinished(() => void process.kill(pid))
  await worker.kill()
  disk.free()
  expect(await closeAfterTest(connect(open())).tryAcquire('a')).toBeUndefined()
})

test('a failed request that lacks only its last byte leaves no lock behind', async ({ skip }) => {
  const { disk, store, fill } = setUp(skip)
  // This clock stands still, so that equal requests have lines of equal length.
  const clock = fakeClock()
  const backend = closeAfterTest(file({ directory: store, clock }))
  const { acquire, release } = bindCommands(backend)
  await isFree(backend)
  const { size } = statSync(newestSegment(store))
  const first = createRequest({ ownerToken: 'one' })
  await acquire(first)
  const lineBytes = statSync(newestSegment(store)).size - size
  await release(first)
  fill(lineBytes - 1)
  const second = createRequest({ ownerToken: 'two' })
  await expect(acquire(second)).rejects.toMatchObject(STORE_FULL)
  await expect(release(second)).rejects.toMatchObject(STORE_FULL)
  await backend.close()
  disk.free()
  expect(await isFree(closeAfterTest(file({ directory: store, clock })))).toBe(true)
})

test('a store that is created on a full disk gets its whole .gitignore later', async ({ skip }) => {
  const { disk, store, open } = setUp(skip)
  disk.fill()
  const backend = open()
  await expect(isFree(backend)).rejects.toMatchObject(STORE_FULL)
  disk.free()
  expect(await isFree(backend)).toBe(true)
  expect(readFileSync(join(store, '.gitignore'), 'utf8')).toContain('/log.')
})

test('a disk without room for a socket is full, and not taken for a sandbox', async ({ skip }) => {
  const { disk, store, open } = setUp(skip, 32)
  await isFree(open())
  const fillers = join(disk.directory, 'fillers')
  mkdirSync(fillers)
  expect(() => {
    for (let index = 0; ; index += 1) writeFileSync(join(fillers, String(index)), '')
  }).toThrow('ENOSPC')
  const backend = open()
  await expect(isFree(backend)).rejects.toMatchObject(STORE_FULL)
  rmSync(fillers, { recursive: true })
  expect(await isFree(backend)).toBe(true)
  expect(readdirSync(join(store, 's')).join()).not.toContain('.pipe')
})

test.for([
  ['another format', { format: LOG_FORMAT_VERSION + 2 }],
  ['an earlier boot', { format: LOG_FORMAT_VERSION, boot: 'earlier' }],
] as const)('a log of %s is replaced when there is room', async ([, header], { skip }) => {
  const { disk, store, open, fill } = setUp(skip)
  await open().diagnose()
  writeFileSync(join(store, 'log.9'), encodeChecksummed(JSON.stringify(header)))
  fill(10)
  const backend = open()
  const countDescriptors = (): number => readdirSync('/proc/self/fd').length
  const descriptorCount = countDescriptors()
  for (let round = 0; round < 5; round += 1)
    await expect(isFree(backend)).rejects.toMatchObject(STORE_FULL)
  expect(countDescriptors()).toBeLessThanOrEqual(descriptorCount)
  disk.free()
  expect(await isFree(backend)).toBe(true)
})

test('holdfast run reports no bug and leaves no lock, whichever of its writes fails', async ({
  skip,
}) => {
  const measured = setUp(skip)
  await createStore(measured.store)
  const { size } = statSync(newestSegment(measured.store))
  await new CliSandbox(measured.url).run('a', '--', 'true').ended
  const lines = readFileSync(newestSegment(measured.store), 'latin1')
    .slice(size)
    .match(/\n.+\n/g)!
  expect(lines.length).toBeGreaterThanOrEqual(3)
  const codes = await Promise.all(
    lines.map(async (line, index) => {
      const { disk, store, url, fill } = setUp(skip)
      await createStore(store)
      fill(lines.slice(0, index).join('').length + Math.floor(line.length / 2))
      const sandbox = new CliSandbox(url)
      const { code, stderr } = await sandbox.run('a', '--', 'true').ended
      expect(stderr).toMatch(code === 0 ? /freed when this process exits/ : /free some space/)
      expect(stderr).not.toContain('bug')
      disk.free()
      // The watchdog ends a moment later. The lease would last for ten minutes.
      expect(await sandbox.run('a', '--wait', '30', '--', 'true').ended).toMatchObject({ code: 0 })
      return code
    }),
  )
  expect(new Set(codes)).toEqual(new Set([0, 69]))
})

test('holdfast run --cron says once that it waits to record a run', async ({ skip }) => {
  const { disk, url, fill } = setUp(skip)
  const sandbox = new CliSandbox(url)
  const job = await sandbox.startHolder('a', ...DAILY)
  fill()
  sandbox.finishHolder()
  await job.waitForStderr(/"a" has succeeded; waiting to record the run.*free some space/)
  disk.free()
  const { code, stderr } = await job.ended
  expect([code, stderr.trimEnd().split('\n').length]).toEqual([0, 1])
  expect(await sandbox.run('a', ...DAILY, '--', 'false').ended).toMatchObject({ code: 0 })
})
