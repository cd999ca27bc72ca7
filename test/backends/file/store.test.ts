/** One store: its requests, damage to its files, and unusable locations. */

import {
  appendFileSync,
  existsSync,
  mkdirSync,
  readFileSync,
  readdirSync,
  readlinkSync,
  renameSync,
  rmSync,
  statSync,
  symlinkSync,
  truncateSync,
  writeFileSync,
} from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { createServer } from 'node:net'
import { join } from 'node:path'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { file } from '../../../src/backends/file/index.ts'
import { encodeLine, encodeChecksummed } from '../../../src/backends/file/log-line.ts'
import { createInstanceId, Peers } from '../../../src/backends/file/peers.ts'
import { LOG_FORMAT_VERSION } from '../../../src/backends/file/segments.ts'
import type { Backend, HeldResult, WaitingResult } from '../../../src/contract.ts'
import { connect } from '../../../src/index.ts'
import { IS_WINDOWS } from '../../../src/runtime/platform.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { recordBackendEvents, bindCommands, listAllQueues } from '../../harness/helpers/commands.ts'
import { fakeClock } from './helpers/fake-clock.ts'
import {
  acquireHeld,
  createRequest,
  createTestStore,
  isFree,
  newestSegment,
  seal,
  type TestStore,
  TTL_MS,
} from './helpers/test-store.ts'

/** The target of a link, or '' if it was closed meanwhile. */
function readLinkTarget(path: string): string {
  try {
    return readlinkSync(path)
  } catch {
    return ''
  }
}

test('the socket of a long-lived process is touched, so that a /tmp cleaner does not delete it', async () => {
  const { open, directory } = createTestStore()
  const backend = open()
  const holder = await acquireHeld(backend)
  const [socket] = readdirSync(join(directory, 's'))
  const touchedAt = (): bigint => statSync(join(directory, 's', socket!), { bigint: true }).mtimeNs
  const touchedBefore = touchedAt()
  await bindCommands(backend).renew(holder, TTL_MS)
  expect(touchedAt()).toBe(touchedBefore)
  const later = realRuntime.monotonicMs() + 3_600_000
  vi.spyOn(realRuntime, 'monotonicMs').mockReturnValue(later)
  onTestFinished(() => void vi.restoreAllMocks())
  await bindCommands(backend).renew(holder, TTL_MS)
  expect(touchedAt()).not.toBe(touchedBefore)
})

describe('under Jest', () => {
  test("a store is created although Node's errors are not instances of the global Error", async () => {
    const { open } = createTestStore()
    const { Error: RealError } = globalThis
    vi.stubGlobal('Error', class extends RealError {})
    onTestFinished(() => void vi.unstubAllGlobals())
    await acquireHeld(open())
  })

  test('fake timers delay no request', async () => {
    const locks = connect(createTestStore().open())
    const realSetImmediate = setImmediate
    vi.useFakeTimers({ toFake: ['queueMicrotask', 'setImmediate', 'setTimeout', 'Date'] })
    const nextTick = vi.spyOn(process, 'nextTick').mockImplementation(() => {})
    let outcome = ''
    void locks.run('a', async () => (outcome = 'ran'))
    // The loop has a limit, because vitest needs these functions, too: an endless loop would stop the tests.
    for (let ticks = 0; outcome === '' && ticks < 1000; ticks += 1)
      await new Promise((resolve) => void realSetImmediate(resolve))
    nextTick.mockRestore()
    vi.useRealTimers()
    expect(outcome).toBe('ran')
  })
})

describe('a directory in use that is', () => {
  const removals: [how: string, take: (directory: string) => void][] = [
    ['removed', (directory) => rmSync(directory, { recursive: true })],
    ['moved away', (directory) => renameSync(directory, `${directory}.hasChanged`)],
    [
      'moved away and replaced',
      (directory) => {
        renameSync(directory, `${directory}.hasChanged`)
        mkdirSync(directory, { mode: 0o700 })
      },
    ],
    [
      'removed and made anew by others',
      (directory) => {
        rmSync(directory, { recursive: true })
        mkdirSync(directory, { mode: 0o700 })
        writeFileSync(join(directory, 'a file of somebody else'), '')
      },
    ],
  ]
  test.each(removals)(
    '%s: the holder loses its lease, and all clients share a new store, with larger fencing tokens',
    async (_, remove) => {
      const { clock, open, directory } = createTestStore()
      const backend = open()
      const holder = await acquireHeld(backend)
      const events = recordBackendEvents(backend)
      remove(directory)
      // The store checks its path far more often than it renews.
      clock.advance(1000)
      const newcomer = open()
      const next = await acquireHeld(newcomer)
      expect(next.fencingToken).toBeGreaterThan(holder.fencingToken)
      expect((await bindCommands(backend).renew(holder, TTL_MS)).status).toBe('not-found')
      expect(events).toContainEqual({ type: 'resync' })
      expect(await isFree(backend)).toBe(false)
      expect((await bindCommands(newcomer).renew(next, TTL_MS)).status).toBe('held')
    },
  )

  test.each([
    ['removed', () => {}],
    [
      'removed and made anew by others',
      (open: () => Backend) => bindCommands(open()).acquire(createRequest({ name: 'b' })),
    ],
  ])(
    '%s before a seal was read: the client continues in the new store, where others see it',
    async (_, recreate) => {
      const { open, directory } = createTestStore()
      const [backend, other] = [open(), open()]
      await bindCommands(backend).acquire(createRequest())
      seal(directory)
      rmSync(directory, { recursive: true })
      await recreate(open)
      const holder = createRequest()
      expect(await bindCommands(backend).acquire(holder)).toMatchObject({ status: 'held' })
      expect(await bindCommands(other).acquire(createRequest())).toMatchObject({
        status: 'rejected',
        reason: 'busy',
      })
      expect(readdirSync(join(directory, 's')).length).toBeGreaterThanOrEqual(2)
    },
  )

  test.skipIf(IS_WINDOWS)(
    'removed while a process opens its socket: the process continues in a new store',
    async () => {
      const { open, directory } = createTestStore()
      const fs = process.getBuiltinModule('node:fs')
      const { chmodSync } = fs
      const replaceBy = (fn: typeof chmodSync): void => {
        fs.chmodSync = fn
        syncBuiltinESMExports()
      }
      onTestFinished(() => replaceBy(chmodSync))
      replaceBy((path, mode) => {
        if (String(path).endsWith('~')) {
          replaceBy(chmodSync)
          rmSync(directory, { recursive: true })
        }
        chmodSync(path, mode)
      })
      expect((await acquireHeld(open())).fencingToken).toBeGreaterThan(0)
    },
  )
})

describe('foreign or damaged content in a store', () => {
  /** Writes a store as a distant version of holdfast would. */
  function writeStoreInFormat({ directory, clock }: TestStore, format: number): void {
    mkdirSync(join(directory, 's'), { recursive: true, mode: 0o700 })
    writeFileSync(
      join(directory, 'log.1'),
      encodeChecksummed(JSON.stringify({ format, ...clock.identity, more: true })),
    )
    writeFileSync(join(directory, `fencing-token.${2 ** 52}`), '')
  }

  /** Simulates another live process that uses the store. */
  function simulateLiveProcess(directory: string): void {
    const socket = createServer().listen(join(directory, 's', createInstanceId()))
    onTestFinished(() => void socket.close())
  }

  test.each([LOG_FORMAT_VERSION + 1, LOG_FORMAT_VERSION - 1])(
    'a store of format %i that no process uses is replaced',
    async (format) => {
      const store = createTestStore()
      writeStoreInFormat(store, format)
      writeFileSync(join(store.directory, 's', '.DS_Store'), '')
      const [firstBackend, secondBackend] = [store.open(), store.open()]
      expect(await connect(store.open()).admin.inspect('a')).toBeUndefined()
      const [first, second] = await Promise.all(
        [firstBackend, secondBackend].map((backend) =>
          bindCommands(backend).acquire(createRequest()),
        ),
      )
      expect([first!.status, second!.status].sort()).toEqual(['held', 'rejected'])
      expect(
        Math.max(
          ...[first!, second!].map((result) =>
            'fencingToken' in result ? result.fencingToken : 0,
          ),
        ),
      ).toBeGreaterThan(2 ** 52)
    },
  )

  test('a client that has replaced one store does not replace a later one that is in use', async () => {
    const store = createTestStore()
    writeStoreInFormat(store, LOG_FORMAT_VERSION + 1)
    const backend = store.open()
    await bindCommands(backend).acquire(createRequest())
    rmSync(store.directory, { recursive: true })
    writeStoreInFormat(store, LOG_FORMAT_VERSION + 1)
    simulateLiveProcess(store.directory)
    store.clock.advance(1000)
    await expect(bindCommands(backend).acquire(createRequest())).rejects.toMatchObject({
      code: 'INCOMPATIBLE_VERSION',
    })
  })

  test.runIf(process.platform === 'linux')(
    'a store of another format that a process uses is rejected, with its pid',
    async () => {
      const store = createTestStore()
      writeStoreInFormat(store, LOG_FORMAT_VERSION + 1)
      simulateLiveProcess(store.directory)
      const backend = store.open()
      for (let round = 0; round < 5; round += 1)
        await expect(bindCommands(backend).acquire(createRequest())).rejects.toMatchObject({
          code: 'INCOMPATIBLE_VERSION',
          message: expect.stringMatching(
            `format ${LOG_FORMAT_VERSION + 1}, and this version of holdfast writes format ${LOG_FORMAT_VERSION}\\. .*first install the last version that writes format ` +
              `${LOG_FORMAT_VERSION}, everywhere .*, or stop the processes that use it: pid ${process.pid}\\. If`,
          ),
        })
      expect(readdirSync(store.directory).filter((name) => name.startsWith('log.'))).toEqual([
        'log.1',
      ])
      const descriptors = readdirSync('/proc/self/fd').map((fd) =>
        readLinkTarget(`/proc/self/fd/${fd}`),
      )
      expect(descriptors.filter((path) => path.startsWith(store.directory))).toEqual([])
    },
  )

  test.each([
    ['garbage', 'this is no log\n'],
    [
      'a header with a broken checksum',
      encodeChecksummed(`{"format":${LOG_FORMAT_VERSION}}`).toString().replace('format', 'formaT'),
    ],
    [
      'a header without a state',
      encodeChecksummed(
        JSON.stringify({ format: LOG_FORMAT_VERSION, ...fakeClock().identity }),
      ).toString(),
    ],
  ])('a segment that begins with %s is damaged, and stays as it is', async (_, text) => {
    const { open, directory } = createTestStore()
    mkdirSync(join(directory, 's'), { recursive: true, mode: 0o700 })
    writeFileSync(join(directory, 'log.7'), text)
    await expect(bindCommands(open()).acquire(createRequest())).rejects.toMatchObject({
      code: 'STORE_CORRUPT',
      message: expect.stringContaining('log.7'),
    })
    expect(readFileSync(join(directory, 'log.7'), 'utf8')).toBe(text)
  })

  test('a segment whose state was truncated by a machine crash is replaced, with larger fencing tokens', async () => {
    const { open, directory, clock } = createTestStore()
    const previousBoot = open()
    const oldHolder = await acquireHeld(previousBoot)
    const path = newestSegment(directory)
    const [, header = ''] = readFileSync(path, 'utf8').split('\n')
    truncateSync(path, header.length + 40)
    await expect(bindCommands(open()).acquire(createRequest())).rejects.toMatchObject({
      code: 'STORE_CORRUPT',
    })
    clock.reboot(-1000)
    expect((await acquireHeld(open())).fencingToken).toBeGreaterThan(oldHolder.fencingToken)
  })

  test.each([
    ['empties the log', () => ''],
    ['cuts the log off', (oldLog: string) => oldLog.slice(0, 100)],
    ['puts an old copy of the log back', (oldLog: string) => oldLog],
  ])('if another program %s while it is in use, holders keep their locks', async (_, damage) => {
    const { open, directory } = createTestStore()
    const [backend, other] = [open(), open()]
    expect(await isFree(other)).toBe(true)
    const oldLog = readFileSync(newestSegment(directory), 'utf8')
    const holder = await acquireHeld(backend)
    writeFileSync(newestSegment(directory), damage(oldLog))
    expect((await bindCommands(backend).renew(holder, TTL_MS)).status).toBe('held')
    expect(await isFree(other)).toBe(false)
    expect(await isFree(open())).toBe(false)
  })

  test.each(['nothing', 'an old copy'])(
    'if another client finds %s in the log, one of the two holders loses its lease',
    async (content) => {
      const { directory } = createTestStore()
      const [first, other] = [1, 2].map(() => closeAfterTest(connect(`file:${directory}`)))
      await first!.run('a', () => {})
      const oldLog = readFileSync(newestSegment(directory), 'utf8')
      const lease = await first!.acquire('a')
      writeFileSync(newestSegment(directory), content === 'nothing' ? '' : oldLog)
      const next = await other!.acquire('a')
      await expect.poll(() => [lease, next].filter(({ signal }) => signal.aborted).length).toBe(1)
    },
  )

  test('torn lines between intact ones are ignored', async () => {
    const { open, directory } = createTestStore()
    const first = open()
    const second = open()
    const holder = await acquireHeld(first)
    const { name, ownerToken } = holder
    const releaseLine = encodeLine({
      instance: 'x',
      now: { monotonicMs: 1, wallMs: 1 },
      ops: [{ op: 'release', ref: { name, ownerToken }, retainMs: 0 }],
    })
    const waiter = createRequest({ blocking: true })
    for (let length = 0; length < releaseLine.length - 2; length += 1) {
      appendFileSync(newestSegment(directory), releaseLine.subarray(0, length))
      const [backend, other] = length % 2 === 0 ? [first, second] : [second, first]
      expect((await bindCommands(backend).renew(holder, TTL_MS)).status).toBe('held')
      expect((await bindCommands(other).acquire(waiter)).status).toBe('waiting')
    }
    for (const text of [
      '\0'.repeat(100),
      '\n\n\n',
      'x'.repeat(200_000),
      '["x",1,1,[]] 00000000',
      '[1] 1',
    ]) {
      appendFileSync(newestSegment(directory), text)
      expect((await bindCommands(first).renew(holder, TTL_MS)).status).toBe('held')
    }
    expect(await bindCommands(second).release(holder)).toBe(true)
    expect((await bindCommands(first).renew(waiter, TTL_MS)).status).toBe('held')
    expect((await bindCommands(open()).renew(waiter, TTL_MS)).status).toBe('held')
  })

  test('a line without its last byte counts as soon as others write', async () => {
    const { open, directory, clock } = createTestStore()
    const first = open()
    const holder = await acquireHeld(first)
    const releaseLine = encodeLine({
      instance: 'x',
      now: clock.now(),
      ops: [{ op: 'release', ref: { name: 'a', ownerToken: holder.ownerToken }, retainMs: 0 }],
    })
    appendFileSync(newestSegment(directory), releaseLine.subarray(0, -1))
    expect((await bindCommands(first).renew(holder, TTL_MS)).status).toBe('not-found')
    expect(await isFree(open())).toBe(true)
  })

  test('other files in the directory are left alone', async () => {
    const { open, directory } = createTestStore()
    mkdirSync(join(directory, 's'), { recursive: true, mode: 0o700 })
    const strayFiles = [
      'log.x',
      'log.',
      'log.-1',
      'log.99999999999999999',
      'log.1.bak',
      'fencing-token.x',
      'notes',
    ]
    for (const name of strayFiles) writeFileSync(join(directory, name), 'mine')
    expect(await isFree(open())).toBe(true)
    for (const name of strayFiles) expect(readFileSync(join(directory, name), 'utf8')).toBe('mine')
  })
})

describe('a store is rejected', () => {
  test.runIf(existsSync('/proc/self/fd'))('in a file system without files of its own', async () => {
    await expect(
      bindCommands(file({ directory: '/proc/holdfast' })).acquire(createRequest()),
    ).rejects.toMatchObject({
      code: expect.stringMatching(/UNAVAILABLE|PERMISSION_DENIED/),
      message: expect.stringContaining('/proc/holdfast'),
    })
  })

  test('behind a file', async () => {
    const { directory } = createTestStore()
    writeFileSync(directory, '')
    for (const path of [directory, join(directory, 'x')]) {
      await expect(
        bindCommands(file({ directory: path })).acquire(createRequest()),
      ).rejects.toMatchObject({
        code: 'INVALID_CONFIG',
        message: expect.stringContaining(path),
      })
    }
  })

  test('behind a symlink loop', async () => {
    const { directory } = createTestStore()
    symlinkSync(directory, `${directory}.2`)
    symlinkSync(`${directory}.2`, directory)
    await expect(bindCommands(file({ directory })).acquire(createRequest())).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
    })
  })
})

describe('paths', () => {
  test('a path that is too long for a socket address works, and waiters are notified', async () => {
    const { directory, clock } = createTestStore()
    const longPath = join(directory, 'x'.repeat(90), 'y'.repeat(90), 'ü'.repeat(60))
    const [first, second] = [
      file({ directory: longPath, clock }),
      file({ directory: longPath, clock }),
    ]
    onTestFinished(async () => void (await Promise.all([first.close(), second.close()])))
    const holder = await acquireHeld(first)
    const waiter = createRequest({ blocking: true })
    const events = recordBackendEvents(second)
    const { status, fencingToken } = (await bindCommands(second).acquire(waiter)) as WaitingResult
    expect(status).toBe('waiting')
    await bindCommands(first).release(holder)
    await expect
      .poll(() => events, { timeout: 10_000 })
      .toEqual([{ type: 'request-changed', name: 'a', fencingToken }])
  })

  test('a relative path is resolved when connect is called, despite a later chdir', async () => {
    const originalCwd = process.cwd()
    const { directory } = createTestStore()
    mkdirSync(join(directory, 'elsewhere'), { recursive: true })
    onTestFinished(() => process.chdir(originalCwd))
    process.chdir(directory)
    const [first, other] = [connect('file:./locks'), connect('file:./locks')]
    onTestFinished(async () => void (await Promise.all([first.close(), other.close()])))
    await first.acquire('a')
    process.chdir('elsewhere')
    expect(await other.tryAcquire('a')).toBeUndefined()
  })

  test('a link leads to the same store', async () => {
    const { directory, open } = createTestStore()
    const holder = await acquireHeld(open())
    symlinkSync(directory, `${directory}.link`)
    const other = closeAfterTest(file({ directory: `${directory}.link`, clock: fakeClock() }))
    expect((await bindCommands(other).acquire(createRequest())).status).toBe('rejected')
    expect(holder.fencingToken).toBeGreaterThan(0)
  })
})

describe('faked clocks', () => {
  test('fake timers of one program do not end the leases that it shares with others', async () => {
    const url = `file:${createTestStore().directory}`
    const { hrtime } = process
    onTestFinished(() => void (process.hrtime = hrtime))
    const start = hrtime()
    process.hrtime = Object.assign(() => hrtime(start), { bigint: () => 0n })
    const [faked, other] = [connect(url), connect(url)]
    onTestFinished(async () => void (await Promise.all([faked.close(), other.close()])))
    await faked.acquire('a')
    process.hrtime = hrtime
    expect(await other.tryAcquire('a')).toBeUndefined()
  })

  test('a fake date does not change the fencing tokens of later holders', async () => {
    const url = `file:${createTestStore().directory}`
    const { now } = Date
    onTestFinished(() => void (Date.now = now))
    Date.now = () => Date.UTC(2100, 0)
    const locks = closeAfterTest(connect(url))
    const fencingToken = await locks.run('a', (lease) => lease.fencingToken)
    Date.now = now
    expect(Number(fencingToken)).toBeLessThan((now() + 60_000) * 1000)
  })

  test('fencing tokens still increase if the date is in the year 9999', async () => {
    const { clock, open } = createTestStore()
    const backend = open()
    clock.shiftWallClock(Date.UTC(9999, 0))
    const takeFencingToken = async (): Promise<number> => {
      const request = createRequest({ ttlMs: TTL_MS })
      const result = await bindCommands(backend).acquire(request)
      await bindCommands(backend).release(request)
      return (result as HeldResult).fencingToken
    }
    const first = await takeFencingToken()
    expect(await takeFencingToken()).toBe(first + 1)
  })
})

test('a listing probes at most 64 holders at once', async () => {
  const store = createTestStore()
  for (let index = 0; index < 70; index += 1) await acquireHeld(store.open(), { name: `n${index}` })
  const probes = { count: 0, maxCount: 0, instances: new Set<string>() }
  const probe = vi.spyOn(Peers.prototype, 'probe').mockImplementation(async (instance) => {
    probes.instances.add(instance)
    probes.count += 1
    probes.maxCount = Math.max(probes.maxCount, probes.count)
    await Promise.resolve()
    probes.count -= 1
    return 'alive'
  })
  onTestFinished(() => probe.mockRestore())
  expect(await listAllQueues(store.open())).toHaveLength(70)
  expect(probes.instances.size).toBe(70)
  expect(probes.maxCount).toBe(64)
})
