/** A directory that other machines may see. FUSE counts as one, and needs no second machine. */

import { spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, promises, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { expect, onTestFinished, test, vi } from 'vitest'
import { NetworkFsStore } from '../../../src/backends/file/network-fs/store.ts'
import type { Backend } from '../../../src/contract.ts'
import { connect } from '../../../src/index.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { createBackend } from '../../../src/store/index.ts'
import { bindCommands, createRequest, listAllQueues } from '../../harness/helpers/commands.ts'
import {
  describeConformance,
  createRealTimeFixture,
} from '../../harness/helpers/conformance/suite.ts'
import { startWorkers, createTempDirectory } from '../../harness/helpers/workers.ts'

const DAY_MS = 86_400_000

/** A drive has no clock apart from that of its clients. */
const clock = { jump: () => {} }

describeConformance(
  'a drive',
  () => {
    const directory = mkdtempSync(join(tmpdir(), 'holdfast-'))
    mkdirSync(join(directory, 'names'))
    // Here, all processes read one clock.
    const openBackend = (): Backend =>
      createBackend(
        Object.assign(new NetworkFsStore(directory, () => ({ directory: 0o700, file: 0o600 })), {
          maxClockSkewMs: 0,
        }),
      )
    return createRealTimeFixture(openBackend, () => rmSync(directory, { recursive: true }))
  },
  { clock },
)

test('behind FUSE, processes exclude each other, and a client of the underlying disk is rejected', async ({
  skip,
}) => {
  const [disk, drive] = [createTempDirectory(), createTempDirectory()]
  skip(spawnSync('bindfs', [disk, drive]).status !== 0, 'this needs bindfs, and the right to mount')
  onTestFinished(() => void spawnSync('umount', [drive]))
  const [first, second] = await startWorkers(2, `file:${drive}/locks`)
  await first!.evaluate((context) => context.acquire('a'))
  expect(await second!.evaluate((context) => context.tryAcquire('a'))).toBe(false)
  const next = second!.evaluate((context) => context.acquire('a'))
  await first!.evaluate((context) => context.release('a'))
  await next
  await expect(connect(`file:${disk}/locks`).acquire('a')).rejects.toMatchObject({
    code: 'INVALID_CONFIG',
    message: expect.stringContaining('on a network file system for some processes'),
  })
  // The other way round.
  await connect(`file:${disk}/own`).acquire('a')
  await expect(connect(`file:${drive}/own`).acquire('a')).rejects.toMatchObject({
    code: 'INVALID_CONFIG',
    message: expect.stringContaining('on a network file system for some processes'),
  })
})

/**
 * Creates a network-drive store on a local disk, and a function that writes the next version of a
 * name.
 */
function createDriveStore() {
  const directory = createTempDirectory()
  mkdirSync(join(directory, 'names'))
  const store = new NetworkFsStore(directory, () => ({ directory: 0o700, file: 0o600 }))
  const write = (
    name: string,
    expectedVersion: string,
    version: string,
    ttlMs = 0,
  ): Promise<boolean> =>
    store.compareAndSet({
      name,
      expectedVersion,
      version,
      value: '',
      summary: '',
      ttlMs,
      deleteAt: Date.now() + ttlMs + 86_400_000,
    })
  return { store, write, directory }
}

test.for([
  ['before', 1, false],
  ['before', 4, false],
  ['before', 32, false],
  ['before', 33, 'unknown'],
  ['after', 1, true],
  ['after', 4, true],
  ['after', 32, true],
  ['after', 33, 'unknown'],
] as const)(
  'if a writer pauses %s its link during %i other writes, the outcome is %s',
  async ([when, count, outcome]) => {
    const { store, write } = createDriveStore()
    await write('a', '', 'first')
    const { link } = promises
    vi.spyOn(promises, 'link').mockImplementationOnce(async (...paths) => {
      if (when === 'after') await link(...paths)
      for (let version = 1; version <= count; version += 1)
        expect(await write('a', (await store.read('a')).version, String(version))).toBe(true)
      if (when === 'before') await link(...paths)
    })
    applySpies()
    const writing = write('a', 'first', 'paused')
    if (outcome === 'unknown') await expect(writing).rejects.toThrow('outcome of the write')
    else expect(await writing).toBe(outcome)
    expect(await store.read('a')).toMatchObject({ version: String(count) })
  },
)

test('a listing has at most 64 files open, however many names there are', async () => {
  const backend = createBackend(createDriveStore().store)
  onTestFinished(() => backend.close())
  const { acquire } = bindCommands(backend)
  const held = Array.from({ length: 150 }, (_, index) => `order:${100 + index}`)
  await Promise.all(held.map((name) => acquire(createRequest(name, { ttlMs: 3_600_000 }))))
  const { readFile } = promises
  const open = { count: 0, maxCount: 0 }
  vi.spyOn(promises, 'readFile').mockImplementation((...args) => {
    open.count += 1
    open.maxCount = Math.max(open.maxCount, open.count)
    return readFile(...args).finally(() => (open.count -= 1))
  })
  applySpies()
  expect((await listAllQueues(backend)).map(({ name }) => name)).toEqual(held)
  expect(open.maxCount).toBeGreaterThan(0)
  expect(open.maxCount).toBeLessThanOrEqual(64)
})

test('a name that was unused for a month is deleted', async () => {
  const { store, write } = createDriveStore()
  for (const [name, endedDaysAgo] of [
    ['old', 31],
    ['recent', 29],
    ['new', 0],
  ] as const)
    expect(await write(name, '', name, -endedDaysAgo * DAY_MS)).toBe(true)
  expect((await Array.fromAsync(store.list(''))).flat()).toEqual(['new', 'recent'])
})

/** Restores the spies on `node:fs/promises` and the clock after the test. */
test('a consistent read sees past cached listings, and leaves nothing behind', async () => {
  const { store, write, directory } = createDriveStore()
  await write('a', '', 'first')
  const listAll = (): unknown[] => readdirSync(directory, { recursive: true })
  const files = listAll()
  // Like an NFS client, this host has cached the absence of the lock until it changes a directory.
  const changedDirectories = new Set<string>()
  const { readdir, writeFile } = promises
  vi.spyOn(promises, 'writeFile').mockImplementation(async (path, ...rest) => {
    await writeFile(path, ...rest)
    changedDirectories.add(dirname(path as string))
  })
  vi.spyOn(promises, 'readdir').mockImplementation((async (path: string) =>
    [path, dirname(path)].every((parent) => changedDirectories.has(parent))
      ? readdir(path)
      : []) as typeof readdir)
  applySpies()
  expect(await store.read('a')).toMatchObject({ version: '' })
  expect(await store.readConsistent('a')).toMatchObject({ version: 'first' })
  expect(await store.readConsistent('unknown')).toMatchObject({ version: '' })
  expect(listAll()).toEqual(files)
})

function applySpies(): void {
  syncBuiltinESMExports()
  onTestFinished(() => {
    vi.restoreAllMocks()
    syncBuiltinESMExports()
  })
}

function advanceDays(days: number): void {
  const shiftedMs = realRuntime.wallMs() + days * DAY_MS
  vi.spyOn(realRuntime, 'wallMs').mockReturnValue(shiftedMs)
  applySpies()
}

test.each([0, 40])(
  'a new name reads no more after 200 names than after 10, %i days later',
  async (days) => {
    async function countReads(count: number): Promise<number> {
      const { write } = createDriveStore()
      for (let index = 0; index < count; index += 1) await write(`old:${index}`, '', '1')
      advanceDays(days)
      const [readFile, readdir] = [vi.spyOn(promises, 'readFile'), vi.spyOn(promises, 'readdir')]
      applySpies()
      await write('new', '', '1')
      const entries = readdir.mock.settledResults.flatMap((result) =>
        result.type === 'fulfilled' ? result.value : [],
      )
      const reads = readFile.mock.calls.length + readdir.mock.calls.length + entries.length
      vi.restoreAllMocks()
      syncBuiltinESMExports()
      return reads
    }
    const readsAfterFew = await countReads(10)
    // Midnight may add one directory to the index.
    expect(await countReads(200)).toBeLessThanOrEqual(readsAfterFew + 1)
  },
)

test('new names remove all unused folders and abandoned ones, and a used folder only later', async () => {
  const { store, write, directory } = createDriveStore()
  const writeMany = async (prefix: string, count: number): Promise<void> => {
    for (let index = 0; index < count; index += 1) await write(`${prefix}:${index}`, '', '1')
  }
  await writeMany('old', 20)
  await write('old:7', '1', '2', 20 * DAY_MS)
  const expiry = join(directory, 'names', 'expiry')
  const [day] = readdirSync(expiry) as [string]
  const abandoned = join(expiry, day, `tmp.1.${'x'.repeat(22)}`)
  mkdirSync(abandoned)
  writeFileSync(join(abandoned, '1'), '')
  advanceDays(32)
  await writeMany('new', 10)
  expect((await Array.fromAsync(store.list('old'))).flat()).toEqual(['old:7'])
  expect(readdirSync(expiry)).not.toContain(day)
  expect(readdirSync(dirname(expiry)).join()).not.toContain('stray')
  advanceDays(32)
  await writeMany('newer', 10)
  expect((await Array.fromAsync(store.list('old'))).flat()).toEqual([])
})

test('a name that is locked while its folder is being removed keeps its queue', async () => {
  const { store, write } = createDriveStore()
  await write('old', '', '1', -40 * DAY_MS)
  const { readFile } = promises
  vi.spyOn(promises, 'readFile').mockImplementationOnce(async (path, options) => {
    const expired = await readFile(path, options)
    expect(await write('old', '1', '2', DAY_MS)).toBe(true)
    return expired
  })
  applySpies()
  await write('new', '', '1')
  expect(await store.read('old')).toMatchObject({ version: '2' })
})

test.each([
  ['ENOSPC', 'STORE_FULL'],
  ['EIO', 'UNAVAILABLE'],
  ['EPERM', 'INVALID_CONFIG'],
])('a hard link that fails with %s is reported as %s', async (cause, code) => {
  const { write } = createDriveStore()
  await write('a', '', '1')
  vi.spyOn(promises, 'link').mockRejectedValue(Object.assign(new Error(cause), { code: cause }))
  applySpies()
  await expect(write('a', '1', '2')).rejects.toMatchObject({ code })
})

test('a drive without hard links does not grant the first lock of a name', async () => {
  const { store, write } = createDriveStore()
  vi.spyOn(promises, 'link').mockRejectedValue(
    Object.assign(new Error('ENOSYS'), { code: 'ENOSYS' }),
  )
  applySpies()
  await expect(write('a', '', '1')).rejects.toMatchObject({ code: 'INVALID_CONFIG' })
  expect(await store.read('a')).toMatchObject({ version: '' })
})

test('a version is flushed before it gets its name, and the name before the write succeeds', async () => {
  const { write, directory } = createDriveStore()
  const steps: string[] = []
  const { link, open: openBackend, rename, writeFile } = promises
  vi.spyOn(promises, 'writeFile').mockImplementation(async (path, data, options) => {
    await writeFile(path, data, options)
    if ((options as { flush?: boolean } | undefined)?.flush) steps.push('flush file')
  })
  vi.spyOn(promises, 'link').mockImplementation((...paths) => (steps.push('link'), link(...paths)))
  vi.spyOn(promises, 'rename').mockImplementation(
    (...paths) => (steps.push('rename'), rename(...paths)),
  )
  vi.spyOn(promises, 'open').mockImplementation(async (path, flags) => {
    const handle = await openBackend(path, flags)
    const step = path === join(directory, 'names') ? 'sync names' : 'sync folder'
    vi.spyOn(handle, 'sync').mockImplementation(async () => void steps.push(step))
    return handle
  })
  applySpies()
  await write('a', '', '1')
  expect(steps.splice(0)).toEqual(['flush file', 'link', 'sync folder', 'rename', 'sync names'])
  await write('a', '1', '2')
  expect(steps).toEqual(['flush file', 'link', 'sync folder'])
})
