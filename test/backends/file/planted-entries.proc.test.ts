/** A member of the group plants links and files in a shared store. Nothing outside it may change. */

import { execFileSync } from 'node:child_process'
import fs, {
  chmodSync,
  lchownSync,
  linkSync,
  lstatSync,
  mkdirSync,
  readFileSync,
  readdirSync,
  renameSync,
  rmSync,
  symlinkSync,
  utimesSync,
  writeFileSync,
} from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { connect, createServer } from 'node:net'
import { dirname, join } from 'node:path'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { createFileBackend, file } from '../../../src/backends/file/index.ts'
import { encodeLine } from '../../../src/backends/file/log-line.ts'
import { createInstanceId } from '../../../src/backends/file/peers.ts'
import type { Backend } from '../../../src/contract.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { bindCommands } from '../../harness/helpers/commands.ts'
import { createTempDirectory } from '../../harness/helpers/workers.ts'
import { acquireHeld, createRequest, isFree, newestSegment } from './helpers/test-store.ts'

const NFS_MAGIC = 0x6969
const DAY_MS = 86_400_000
/** The SHA-256 of `a`. */
const HASH = 'ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb'
const REFUSAL = { code: 'STORE_CORRUPT', message: expect.stringContaining('remove it') as string }

function setUp() {
  const root = createTempDirectory()
  const [store, outside] = [join(root, 'store'), join(root, 'outside')]
  mkdirSync(outside)
  chmodSync(outside, 0o770)
  return {
    store,
    outside,
    open: (): Backend => closeAfterTest(createFileBackend({ directory: store, shared: true })),
  }
}

function writeOldFile(path: string, text = 'data'): string {
  writeFileSync(path, text, { mode: 0o600 })
  utimesSync(path, 1e9, 1e9)
  return path
}

function replaceByLink(path: string, target: string): void {
  rmSync(path, { recursive: true, force: true })
  symlinkSync(target, path)
}

/** Describes a directory and everything in it, so that any change shows. */
function describeTree(directory: string): string[] {
  return ['', ...readdirSync(directory, { recursive: true, encoding: 'utf8' })].map((name) => {
    const { mode, size, mtimeMs } = lstatSync(join(directory, name))
    return `${name} ${mode} ${size} ${mtimeMs}`
  })
}

describe.skipIf(process.platform === 'win32')('a shared store on a local disk', () => {
  /** Appends a line that makes `instance` the holder of the lock `a`. */
  function forgeHolder(store: string, instance: string): void {
    const now = { monotonicMs: Number(process.hrtime.bigint()) / 1e6, wallMs: Date.now() }
    const ops = [{ op: 'acquire', request: createRequest({ ttlMs: DAY_MS }) }] as const
    fs.appendFileSync(newestSegment(store), encodeLine({ instance, now, ops }))
  }

  test('creates no .gitignore through a link', async () => {
    const { store, outside, open } = setUp()
    await isFree(open())
    replaceByLink(join(store, '.gitignore'), join(outside, 'nologin'))
    expect(await isFree(open())).toBe(true)
    expect(readdirSync(outside)).toEqual([])
  })

  const PLANTS = [
    ['symbolic link', symlinkSync],
    ['hard link', linkSync],
    ['FIFO', (_: string, path: string) => void execFileSync('mkfifo', [path])],
  ] as const

  test.each(PLANTS)('refuses a %s as its log, until it is removed', async (_, plant) => {
    const { store, outside, open } = setUp()
    await isFree(open())
    plant(writeOldFile(join(outside, 'empty'), ''), join(store, 'log.99'))
    const before = describeTree(outside)
    const backend = open()
    await expect(isFree(backend)).rejects.toMatchObject(REFUSAL)
    await expect(isFree(backend)).rejects.toThrow(join(store, 'log.99'))
    expect(describeTree(outside)).toEqual(before)
    rmSync(join(store, 'log.99'))
    expect(await isFree(backend)).toBe(true)
  })

  test('accepts a log that a backup has hard-linked', async () => {
    const { store, outside, open } = setUp()
    await acquireHeld(open())
    linkSync(newestSegment(store), join(outside, 'backup'))
    expect(await isFree(open())).toBe(false)
  })

  test.each(PLANTS)('announces nothing through a %s', async (_, plant) => {
    const { store, outside, open } = setUp()
    const backend = open()
    await isFree(backend)
    plant(writeOldFile(join(outside, 'shadow')), join(store, 'announcements'))
    backend.announce!('a')
    expect(readFileSync(join(outside, 'shadow'), 'utf8')).toBe('data')
  })

  test('reserves no fencing tokens through a link', async () => {
    const { store, outside } = setUp()
    const clock = {
      now: () => ({ monotonicMs: 1, wallMs: 1e12 }),
      identity: { boot: 'one', namespace: 'one' },
    }
    const open = (): Backend => closeAfterTest(file({ directory: store, shared: true, clock }))
    // The same clock leads to the same name.
    await isFree(open())
    const name = readdirSync(store).find((each) => each.startsWith('fencing-token.'))!
    rmSync(store, { recursive: true })
    const backend = open()
    await backend.diagnose()
    symlinkSync(join(outside, 'nologin'), join(store, name))
    await expect(isFree(backend)).rejects.toMatchObject(REFUSAL)
    expect(readdirSync(outside)).toEqual([])
  })

  test.each(['before', 'after'])(
    'refuses a link that replaces its socket directory %s it is opened',
    async (when) => {
      const { store, outside, open } = setUp()
      const backend = open()
      await (when === 'after' ? backend : open()).diagnose()
      for (let index = 0; index < 20; index += 1) writeOldFile(join(outside, `${index}.pdf`))
      replaceByLink(join(store, 's'), outside)
      const before = describeTree(outside)
      await expect(isFree(backend)).rejects.toMatchObject(REFUSAL)
      expect(describeTree(outside)).toEqual(before)
    },
  )

  test('deletes no file that a forged owner names behind a link', async () => {
    const { store, outside, open } = setUp()
    const backend = open()
    await isFree(backend)
    writeOldFile(join(outside, 'passwd'))
    replaceByLink(join(store, 's'), outside)
    forgeHolder(store, 'passwd')
    await isFree(backend)
    expect(readdirSync(outside)).toEqual(['passwd'])
  })

  test('connects to no socket behind a link', async () => {
    const { store, outside, open } = setUp()
    const backend = open()
    await isFree(backend)
    const firstBytes: string[] = []
    const service = createServer((socket) => {
      const index = firstBytes.push('') - 1
      socket.on('data', (bytes) => (firstBytes[index] = String(bytes)))
    }).listen(join(outside, 'service'))
    onTestFinished(() => void service.close())
    const instance = createInstanceId()
    symlinkSync(join(outside, 'service'), join(store, 's', instance))
    forgeHolder(store, instance)
    expect(await isFree(backend)).toBe(false)
    // Connections are accepted in order, so an earlier one would have arrived before this one.
    connect(join(outside, 'service')).end('last')
    await expect.poll(() => firstBytes).toContain('last')
    expect(firstBytes).toEqual(['last'])
  })

  test('cleans up dead pipes, and leaves other files in its socket directory', async () => {
    const { store, open } = setUp()
    await open().diagnose()
    const inSockets = (name: string): string => join(store, 's', name)
    const foreign = [createInstanceId(), ...Array.from({ length: 20 }, (_, n) => `${n}.pdf`)]
    for (const name of foreign) writeOldFile(inSockets(name))
    const dead = Array.from({ length: 20 }, () => `${createInstanceId()}.pipe`)
    execFileSync('mkfifo', ['foreign.pipe', ...dead].map(inSockets))
    for (const name of ['foreign.pipe', ...dead]) utimesSync(inSockets(name), 1e9, 1e9)
    await isFree(open())
    const list = (): string[] => readdirSync(join(store, 's'))
    await expect.poll(() => list().filter((name) => dead.includes(name))).toEqual([])
    expect(list()).toEqual(expect.arrayContaining([...foreign, 'foreign.pipe']))
  })

  test('is not reached through a link of another user', async ({ skip }) => {
    skip(process.getuid?.() !== 0, 'only root can give a link away')
    const { store, outside, open } = setUp()
    symlinkSync(outside, store)
    lchownSync(store, 50_001, 50_001)
    await expect(isFree(open())).rejects.toMatchObject({ code: 'PERMISSION_DENIED' })
    expect(readdirSync(outside)).toEqual([])
    lchownSync(store, 0, 0)
    expect(await isFree(open())).toBe(true)
  })
})

describe.runIf(process.platform === 'linux')('a shared store on a network drive', () => {
  /** Creates a store in which the lock `a` has been used. */
  async function setUpDrive() {
    vi.spyOn(fs, 'statfsSync').mockReturnValue({ type: NFS_MAGIC } as never)
    syncBuiltinESMExports()
    onTestFinished(() => {
      vi.restoreAllMocks()
      syncBuiltinESMExports()
    })
    const setup = setUp()
    const backend = setup.open()
    await isFree(backend)
    const names = join(setup.store, 'names')
    const bucket = join(names, 'expiry', readdirSync(join(names, 'expiry'))[0]!)
    return { ...setup, backend, names, bucket, folder: join(names, HASH) }
  }

  /** Locks new names, long after the lock `a` has expired. Each of them sweeps a few entries. */
  async function sweep(backend: Backend): Promise<void> {
    vi.spyOn(realRuntime, 'wallMs').mockImplementation(() => Date.now() + 40 * DAY_MS)
    for (const name of ['x', 'y', 'z'])
      await Promise.allSettled([bindCommands(backend).acquire(createRequest({ name }))])
  }

  test.each(['names', 'folder', 'expiry', 'bucket'] as const)(
    'neither writes nor deletes behind a link that replaces a directory (%s)',
    async (which) => {
      const { backend, outside, names, folder, bucket } = await setUpDrive()
      const path = { names, folder, expiry: dirname(bucket), bucket }[which]
      const target = join(outside, 'target')
      renameSync(path, target)
      writeOldFile(join(target, 'invoice.pdf'))
      symlinkSync(target, path)
      const before = describeTree(outside)
      const request = createRequest({ name: which === 'folder' ? 'a' : 'b' })
      // After midnight, a new name goes into another bucket.
      const [outcome] = await Promise.allSettled([bindCommands(backend).acquire(request)])
      if (which !== 'bucket') expect(outcome).toMatchObject({ reason: REFUSAL })
      await sweep(backend)
      expect(describeTree(outside)).toEqual(before)
    },
  )

  test('reads no version through a link', async () => {
    const { open, outside, folder } = await setUpDrive()
    symlinkSync(writeOldFile(join(outside, 'secret')), join(folder, '9'.repeat(14)))
    await expect(isFree(open())).rejects.toMatchObject(REFUSAL)
  })

  test('removes unused folders, but keeps the foreign files that were in them', async () => {
    const { backend, names, folder, bucket } = await setUpDrive()
    for (const directory of [folder, bucket]) {
      mkdirSync(join(directory, 'reports'))
      writeOldFile(join(directory, 'reports', '2024'))
      writeOldFile(join(directory, 'tmp.1.pdf'))
    }
    await sweep(backend)
    expect([folder, bucket].filter(fs.existsSync)).toEqual([])
    const kept = readdirSync(names, { recursive: true, withFileTypes: true })
      .filter((entry) => entry.isFile())
      .filter(({ parentPath, name }) => readFileSync(join(parentPath, name), 'utf8') === 'data')
    expect(kept).toHaveLength(4)
  })
})
