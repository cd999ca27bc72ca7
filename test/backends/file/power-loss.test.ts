/** What the local store keeps when the machine loses everything that was not synced to disk. */

import fs, { fstatSync, readdirSync, rmSync, statSync, truncateSync } from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { join } from 'node:path'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { connect } from '../../../src/connect/connect.ts'
import { bindCommands } from '../../harness/helpers/commands.ts'
import { DAILY } from '../../harness/helpers/jobs.ts'
import { acquireHeld, createTestStore, isFree, seal, type TestStore } from './helpers/test-store.ts'

const DAY_MS = 86_400_000

/** Records what the store syncs, so that a test can discard the rest. */
class Disk {
  syncCount = 0
  /** Makes the next sync fail. */
  isFailing = false
  readonly #store: TestStore
  readonly #syncedBytesByInode = new Map<number, number>()
  #syncedNames: readonly string[] = []

  constructor(store: TestStore) {
    this.#store = store
    const spies = (['fsyncSync', 'fdatasyncSync'] as const).map((name) =>
      vi.spyOn(fs, name).mockImplementation((fd) => this.#sync(fd)),
    )
    syncBuiltinESMExports()
    onTestFinished(() => {
      for (const spy of spies) spy.mockRestore()
      syncBuiltinESMExports()
    })
  }

  /** A file system may or may not have written the names of new files by itself. */
  losePower(unsyncedNames: string): void {
    const { directory, clock } = this.#store
    for (const name of readdirSync(directory).filter((fileName) => fileName.startsWith('log.'))) {
      const path = join(directory, name)
      if (unsyncedNames === 'lost' && !this.#syncedNames.includes(name)) rmSync(path)
      else truncateSync(path, this.#syncedBytesByInode.get(statSync(path).ino) ?? 0)
    }
    clock.reboot(1000)
  }

  #sync(fd: number): void {
    if (this.isFailing) {
      this.isFailing = false
      throw Object.assign(new Error('i/o error'), { code: 'EIO' })
    }
    this.syncCount += 1
    const stats = fstatSync(fd)
    if (stats.isDirectory()) this.#syncedNames = readdirSync(this.#store.directory)
    else this.#syncedBytesByInode.set(stats.ino, stats.size)
  }
}

// Windows cannot sync a directory.
describe.skipIf(process.platform === 'win32').each(['kept', 'lost'])(
  'after a power loss in which unsynced file names are %s',
  (unsyncedNames) => {
    test.each([
      ['in the first segment', 0, 0],
      ['in a new segment', 1, 0],
      ['before a rotation', 0, 1],
      ['before its segment was removed', 0, 2],
    ])(
      'a lock that was retained %s is still blocked',
      async (_, rotationsBefore, rotationsAfter) => {
        const store = createTestStore()
        const disk = new Disk(store)
        const [worker, other] = [store.open(), store.open()]
        const rotate = async (count: number): Promise<void> => {
          for (let index = 0; index < count; index += 1) {
            seal(store.directory, store.clock.now())
            await isFree(other)
          }
        }
        const holder = await acquireHeld(worker)
        await isFree(other)
        await rotate(rotationsBefore)
        await bindCommands(worker).release(holder, DAY_MS)
        await rotate(rotationsAfter)
        disk.losePower(unsyncedNames)
        expect(await isFree(store.open())).toBe(false)
      },
    )

    test.each([0, 1, 2])('a detached lease is still held after %i rotations', async (count) => {
      const store = createTestStore()
      const disk = new Disk(store)
      await acquireHeld(store.open(), { detached: true })
      for (let index = 0; index < count; index += 1) {
        seal(store.directory, store.clock.now())
        await isFree(store.open())
      }
      disk.losePower(unsyncedNames)
      expect(await isFree(store.open())).toBe(false)
    })

    test.each([0, 1, 2])('a job is still done after %i rotations', async (count) => {
      const store = createTestStore()
      const disk = new Disk(store)
      const callJob = async (): Promise<string> => {
        await using locks = connect(store.open())
        return (await locks.job('backup', DAILY, () => {}).run()).status
      }
      expect(await callJob()).toBe('ran')
      for (let index = 0; index < count; index += 1) {
        seal(store.directory, store.clock.now())
        await isFree(store.open())
      }
      disk.losePower(unsyncedNames)
      expect(await callJob()).toBe('done')
    })

    test('a detached lease keeps its renewal', async () => {
      const store = createTestStore()
      const disk = new Disk(store)
      const lease = await acquireHeld(store.open(), { detached: true })
      await bindCommands(store.open()).renew(lease, DAY_MS)
      disk.losePower(unsyncedNames)
      store.clock.advance(DAY_MS / 2)
      expect(await isFree(store.open())).toBe(false)
    })

    test.each(['release', 'forceRelease'])('a %s of a detached lease is not undone', async (op) => {
      const store = createTestStore()
      const disk = new Disk(store)
      const lease = await acquireHeld(store.open(), { detached: true })
      const { release, forceRelease } = bindCommands(store.open())
      await (op === 'release' ? release(lease) : forceRelease(lease.name, lease.fencingToken))
      disk.losePower(unsyncedNames)
      expect(await isFree(store.open())).toBe(true)
    })

    test('a lock is still retained if only the retry of its release succeeded', async () => {
      const store = createTestStore()
      const disk = new Disk(store)
      const worker = store.open()
      const holder = await acquireHeld(worker)
      disk.isFailing = true
      await expect(bindCommands(worker).release(holder, DAY_MS)).rejects.toMatchObject({
        code: 'UNAVAILABLE',
      })
      await bindCommands(worker).release(holder, DAY_MS)
      disk.losePower(unsyncedNames)
      expect(await isFree(store.open())).toBe(false)
    })
  },
)

test('plain locks and their rotations do not wait for the disk', async () => {
  const store = createTestStore()
  const backend = store.open()
  // The first lock reserves fencing tokens on disk.
  await isFree(backend)
  const disk = new Disk(store)
  seal(store.directory)
  expect(await isFree(backend)).toBe(true)
  expect(disk.syncCount).toBe(0)
})

test('plain locks do not wait for the disk while a detached lease exists', async () => {
  const store = createTestStore()
  const backend = store.open()
  await acquireHeld(store.open(), { name: 'b', detached: true })
  const disk = new Disk(store)
  expect(await isFree(backend)).toBe(true)
  expect(disk.syncCount).toBe(0)
})
