/** The same damage to a local store and to one on a network drive. */

import fs, {
  chmodSync,
  existsSync,
  mkdirSync,
  readFileSync,
  readdirSync,
  renameSync,
  rmSync,
  statSync,
  utimesSync,
  writeFileSync,
} from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { dirname, join } from 'node:path'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { createFileBackend } from '../../../src/backends/file/index.ts'
import { encodeChecksummed } from '../../../src/backends/file/log-line.ts'
import { NetworkFsStore } from '../../../src/backends/file/network-fs/store.ts'
import { LOG_FORMAT_VERSION } from '../../../src/backends/file/segments.ts'
import type { Backend } from '../../../src/contract.ts'
import { connect } from '../../../src/index.ts'
import { extract } from '../../docs/advice/helpers.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { bindCommands } from '../../harness/helpers/commands.ts'
import { createTempDirectory } from '../../harness/helpers/workers.ts'
import { NO_SMALL_DISK, SmallDisk } from '../../harness/servers/small-disk.ts'
import { type FakeClock, fakeClock } from './helpers/fake-clock.ts'
import {
  TTL_MS,
  createRequest,
  acquireHeld,
  isFree,
  newestSegment,
  seal,
} from './helpers/test-store.ts'

const NFS_MAGIC = 0x6969
const HOUR_MS = 3_600_000

interface Mode {
  readonly isDrive: boolean
  /** The file with the current state of the lock `a`. */
  stateFile(directory: string): string
  /** Leaves the temporary file of a writer that died long ago, and returns its path. */
  abandonTemporary(directory: string): string
  /** Replaces the state with that of a much later version of holdfast, which no process uses. */
  writeNewerFormat(directory: string): Promise<void>
}

const MODES: Record<string, Mode> = {
  'a local store': {
    isDrive: false,
    stateFile: newestSegment,
    abandonTemporary(directory) {
      const path = join(directory, `tmp.${'x'.repeat(22)}.9`)
      writeFileSync(path, '')
      utimesSync(path, 0, 0)
      seal(directory)
      return path
    },
    async writeNewerFormat(directory) {
      writeFileSync(
        join(directory, 'log.9'),
        encodeChecksummed(JSON.stringify({ format: LOG_FORMAT_VERSION + 2 })),
      )
    },
  },
  'a store on a drive': {
    isDrive: true,
    stateFile(directory) {
      // The SHA-256 of `a`.
      const folder = join(
        directory,
        'names',
        'ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb',
      )
      return join(
        folder,
        String(Math.max(...readdirSync(folder).map(Number).filter(Number.isSafeInteger))),
      )
    },
    abandonTemporary(directory) {
      const path = join(dirname(this.stateFile(directory)), `tmp.1.${'x'.repeat(22)}`)
      writeFileSync(path, '')
      return path
    },
    async writeNewerFormat(directory) {
      const store = new NetworkFsStore(directory, () => ({ directory: 0o700, file: 0o600 }))
      const { version: expectedVersion } = await store.read('a')
      const text = JSON.stringify({ format: 99, endsAt: Date.now() - 2 * HOUR_MS })
      expect(
        await store.compareAndSet({
          name: 'a',
          expectedVersion,
          version: 'newer',
          value: text,
          summary: '',
          ttlMs: 0,
          deleteAt: 0,
        }),
      ).toBe(true)
    },
  },
}

/** Keeps the first line, which is the header in both modes, and the start of the second. */
const truncate = (bytes: Buffer): Buffer => bytes.subarray(0, bytes.indexOf('\n', 1) + 10)
const zeroFill = (bytes: Buffer): Buffer => Buffer.alloc(bytes.length)

describe.runIf(process.platform === 'linux').each(Object.entries(MODES))('%s', (_, mode) => {
  interface Setup {
    readonly directory: string
    readonly clock: FakeClock
    open(): Backend
    damage(change: (bytes: Buffer) => Buffer | string): void
  }

  function setUp(root = createTempDirectory()): Setup {
    if (mode.isDrive) vi.spyOn(fs, 'statfsSync').mockReturnValue({ type: NFS_MAGIC } as never)
    syncBuiltinESMExports()
    onTestFinished(() => {
      vi.restoreAllMocks()
      syncBuiltinESMExports()
    })
    const directory = join(root, 'store')
    const clock = fakeClock()
    return {
      directory,
      clock,
      open: () => closeAfterTest(createFileBackend({ directory, clock })),
      damage(change) {
        const path = mode.stateFile(directory)
        writeFileSync(path, change(readFileSync(path)))
      },
    }
  }

  async function listNames(backend: Backend): Promise<string[]> {
    const names: string[] = []
    for await (const page of backend.list([''])) names.push(...page.map(({ name }) => name))
    return names
  }

  const REMOVALS: [how: string, take: (directory: string) => void][] = [
    ['removed', (directory) => rmSync(directory, { recursive: true })],
    ['moved away', (directory) => renameSync(directory, `${directory}.hasChanged`)],
    [
      'replaced by an empty one',
      (directory) => {
        renameSync(directory, `${directory}.hasChanged`)
        mkdirSync(directory, { mode: 0o700 })
      },
    ],
  ]

  test.each(REMOVALS)(
    'whose directory is %s in use: the holder loses its lease, and fencing tokens increase',
    async (_, remove) => {
      const { open, directory, clock } = setUp()
      const [backend, other] = [open(), open()]
      expect(await isFree(other)).toBe(true)
      const holder = await acquireHeld(backend)
      remove(directory)
      clock.advance(1000)
      expect(await listNames(other)).toEqual([])
      expect((await acquireHeld(other)).fencingToken).toBeGreaterThan(holder.fencingToken)
      expect((await bindCommands(backend).renew(holder, TTL_MS)).status).toBe('not-found')
      expect(await isFree(backend)).toBe(false)
      expect(existsSync(join(directory, '.gitignore'))).toBe(true)
    },
  )

  test('whose directory is removed between uses is created again', async () => {
    const { open, directory, clock } = setUp()
    const backend = open()
    expect(await isFree(backend)).toBe(true)
    rmSync(directory, { recursive: true })
    clock.advance(1000)
    await acquireHeld(backend)
    expect(await isFree(open())).toBe(false)
  })

  test('whose directory is replaced by one that all users can write to is refused', async () => {
    const { open, directory, clock } = setUp()
    const backend = open()
    expect(await isFree(backend)).toBe(true)
    rmSync(directory, { recursive: true })
    mkdirSync(directory)
    chmodSync(directory, 0o777)
    clock.advance(1000)
    for (let attempt = 0; attempt < 2; attempt += 1)
      await expect(isFree(backend)).rejects.toMatchObject({ code: 'INVALID_CONFIG' })
  })

  const DAMAGES: [how: string, change: (bytes: Buffer, oldCopy: Buffer) => Buffer | string][] = [
    ['emptied', () => ''],
    ['zeroed', zeroFill],
    ['cut off', truncate],
    ['overwritten with garbage', () => 'garbage\n'],
    ['overwritten with an old copy', (_, oldCopy) => oldCopy],
  ]

  test.skipIf(mode.isDrive).each(DAMAGES)(
    'whose state is %s in use: the holder keeps its lock',
    async (_, change) => {
      const { open, directory, damage } = setUp()
      const [backend, other] = [open(), open()]
      expect(await isFree(other)).toBe(true)
      const oldCopy = readFileSync(mode.stateFile(directory))
      const holder = await acquireHeld(backend)
      damage((bytes) => change(bytes, oldCopy))
      expect(await bindCommands(backend).renew(holder, TTL_MS)).toMatchObject({
        status: 'held',
        fencingToken: holder.fencingToken,
      })
      expect(await isFree(other)).toBe(false)
      expect(await isFree(open())).toBe(false)
    },
  )

  test.runIf(mode.isDrive).each(DAMAGES)(
    'whose state is %s in use grants nothing, until an operator follows the advice',
    async (_, change) => {
      const { open, directory, damage } = setUp()
      const [backend, other] = [open(), open()]
      expect(await isFree(other)).toBe(true)
      const oldCopy = readFileSync(mode.stateFile(directory))
      const holder = await acquireHeld(backend)
      damage((bytes) => change(bytes, oldCopy))
      const corrupt = { code: 'STORE_CORRUPT' }
      await expect(bindCommands(backend).renew(holder, TTL_MS)).rejects.toMatchObject(corrupt)
      for (const client of [backend, other, open()])
        await expect(isFree(client)).rejects.toMatchObject(corrupt)

      const message = await isFree(other).then(String, String)
      await backend.close()
      const advice = /once its holders have stopped, or their ttl has passed, remove (.*)/
      rmSync(extract(message, advice), { recursive: true })
      expect((await acquireHeld(other)).fencingToken).toBeGreaterThan(holder.fencingToken)
      expect(await isFree(open())).toBe(false)
    },
  )

  test.skipIf(mode.isDrive)(
    'whose emptied state a new client finds first has one holder afterwards',
    async () => {
      const { open, damage } = setUp()
      const backend = open()
      const holder = await acquireHeld(backend)
      damage(() => '')
      const next = await acquireHeld(open())
      expect(next.fencingToken).toBeGreaterThan(holder.fencingToken)
      expect((await bindCommands(backend).renew(holder, TTL_MS)).status).toBe('not-found')
    },
  )

  type CrashDamage = [how: string, damage: (path: string) => void]
  // A crash cannot tear a file on a drive, which is flushed before it gets its name.
  const TORN_FILES: CrashDamage[] = [
    ['empty', (path) => writeFileSync(path, '')],
    ['zeroed', (path) => writeFileSync(path, zeroFill(readFileSync(path)))],
    ['cut off', (path) => writeFileSync(path, truncate(readFileSync(path)))],
  ]

  test.each<CrashDamage>([...(mode.isDrive ? [] : TORN_FILES), ['gone', (path) => rmSync(path)]])(
    'whose state is %s after a crash recovers, with larger fencing tokens',
    async (_, damage) => {
      const { open, directory, clock } = setUp()
      const previous = open()
      const holder = await acquireHeld(previous, { ttlMs: 100, waiterTtlMs: 100 })
      await previous.close()
      damage(mode.stateFile(directory))
      clock.reboot()
      const rebooted = open()
      await expect.poll(() => isFree(rebooted)).toBe(true)
      expect((await acquireHeld(rebooted)).fencingToken).toBeGreaterThan(holder.fencingToken)
    },
  )

  test.each([
    ['garbage', () => 'garbage\n'],
    ['valid JSON of another program', () => '{}\n'],
    ['cut off while a lease runs', truncate],
  ])('whose state is %s reports the file, and leaves it as it is', async (_, change) => {
    const { open, directory, damage } = setUp()
    await acquireHeld(open(), { ttlMs: HOUR_MS })
    damage(change)
    const path = mode.stateFile(directory)
    const bytes = readFileSync(path)
    await expect(isFree(open())).rejects.toMatchObject({
      code: 'STORE_CORRUPT',
      message: expect.stringContaining(path),
    })
    expect(readFileSync(path)).toEqual(bytes)
    if (!mode.isDrive) return
    await acquireHeld(open(), { name: 'b' })
    expect(await listNames(open())).toContain('b')
  })

  test('ignores stray files, and leaves them alone', async () => {
    const { open, directory } = setUp()
    const backend = open()
    const holder = await acquireHeld(backend)
    const paths = readdirSync(directory, { recursive: true }).map((name) =>
      join(directory, String(name)),
    )
    const strays = [directory, ...paths.filter((path) => statSync(path).isDirectory())].flatMap(
      (folder) =>
        ['.DS_Store', '1e99', '99999999999999999999', '7.bak', 'tmp.notes'].map((name) =>
          join(folder, name),
        ),
    )
    for (const path of strays) writeFileSync(path, 'mine')
    expect((await bindCommands(backend).renew(holder, TTL_MS)).status).toBe('held')
    expect(await isFree(open())).toBe(false)
    await acquireHeld(open(), { name: 'b' })
    expect(await listNames(open())).toEqual(['a', 'b'])
    for (const path of strays) expect(readFileSync(path, 'utf8')).toBe('mine')
  })

  test('of which only a stray file is left recovers', async () => {
    const { open, directory } = setUp()
    const previous = open()
    await acquireHeld(previous)
    await previous.close()
    const path = mode.stateFile(directory)
    rmSync(path)
    writeFileSync(join(dirname(path), '.DS_Store'), '')
    await acquireHeld(open())
  })

  test('removes the temporary file of a dead writer', async () => {
    const { open, directory } = setUp()
    const backend = open()
    const holder = await acquireHeld(backend)
    const path = mode.abandonTemporary(directory)
    expect(await bindCommands(backend).release(holder)).toBe(true)
    expect(existsSync(path)).toBe(false)
  })

  test('in a newer format that no process uses is replaced', async () => {
    const { open, directory } = setUp()
    const previous = open()
    expect(await isFree(previous)).toBe(true)
    await previous.close()
    await mode.writeNewerFormat(directory)
    await acquireHeld(open())
    expect(await isFree(open())).toBe(false)
  })

  test('on a full disk reports STORE_FULL, leaves no temporary file, and loses nothing', async ({
    skip,
  }) => {
    const disk = SmallDisk.mount('256k')
    if (!disk) return skip(NO_SMALL_DISK)
    const { open, directory } = setUp(closeAfterTest(disk).directory)
    const backend = open()
    const holder = await acquireHeld(backend, { ttlMs: HOUR_MS })
    disk.fill()
    // The last page of a log has room for some more lines.
    const renewMany = async (): Promise<void> => {
      for (let round = 0; round < 1000; round += 1)
        await bindCommands(backend).renew(holder, HOUR_MS)
    }
    await expect(renewMany()).rejects.toMatchObject({ code: 'STORE_FULL' })
    await expect(bindCommands(backend).acquire(createRequest({ name: 'b' }))).rejects.toMatchObject(
      {
        code: 'STORE_FULL',
      },
    )
    expect(
      readdirSync(directory, { recursive: true }).filter((name) => name.includes('tmp.')),
    ).toEqual([])
    disk.free()
    expect(await bindCommands(backend).renew(holder, HOUR_MS)).toMatchObject({
      status: 'held',
      fencingToken: holder.fencingToken,
    })
    expect(await isFree(open())).toBe(false)
  })

  test('on a read-only file system reports DENIED, and works once it is writable', async ({
    skip,
  }) => {
    const disk = SmallDisk.mount('256k')
    if (!disk) return skip(NO_SMALL_DISK)
    const { open } = setUp(closeAfterTest(disk).directory)
    const previous = open()
    expect(await isFree(previous)).toBe(true)
    await previous.close()
    disk.remount('ro')
    const backend = open()
    for (const name of ['a', 'b'])
      await expect(bindCommands(backend).acquire(createRequest({ name }))).rejects.toMatchObject({
        code: 'PERMISSION_DENIED',
      })
    disk.remount('rw')
    await acquireHeld(backend)
  })

  test('whose files the user may not open reports DENIED', async ({ skip }) => {
    skip(process.getuid?.() !== 0, 'only root can become another user')
    const root = createTempDirectory()
    const { open } = setUp(root)
    chmodSync(root, 0o755)
    expect(await isFree(open())).toBe(true)
    process.seteuid!(65_534)
    try {
      await expect(isFree(open())).rejects.toMatchObject({ code: 'PERMISSION_DENIED' })
    } finally {
      process.seteuid!(0)
    }
  })

  test('behind a file is refused', async () => {
    const { open, directory } = setUp()
    writeFileSync(directory, '')
    await expect(connect(open()).acquire('a')).rejects.toMatchObject({ code: 'INVALID_CONFIG' })
  })
})
