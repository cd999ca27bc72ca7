/** One store: its requests, damage to its files, and places where it cannot be. */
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
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import type { Backend, HeldResult, WaitingResult } from '../../../src/contract.ts'
import { file } from '../../../src/backends/file/index.ts'
import { encodeLine, encodeChecksummed } from '../../../src/backends/file/log-line.ts'
import { LOG_FORMAT_VERSION } from '../../../src/backends/file/log.ts'
import { createInstanceId } from '../../../src/backends/file/peers.ts'
import { connect } from '../../../src/index.ts'
import { IS_WINDOWS } from '../../../src/backends/shared/platform.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { closeAfterTest } from '../../helpers/cleanup.ts'
import { recordBackendEvents, bindCommands } from '../../helpers/commands.ts'
import { fakeClock } from './helpers/fake-clock.ts'
import type { Place } from './helpers/place.ts'
import { TTL_MS, entry, held, isFree, newestSegment, place, seal } from './helpers/place.ts'

/** The target of a link, or '' if it was closed meanwhile. */
function linkOf(path: string): string {
  try {
    return readlinkSync(path)
  } catch {
    return ''
  }
}

test('the socket of a process that lives for long never looks forgotten to what cleans /tmp', async () => {
  const { open, directory } = place()
  const backend = open()
  const holder = await held(backend)
  const [socket] = readdirSync(join(directory, 's'))
  const touchedAt = (): bigint => statSync(join(directory, 's', socket!), { bigint: true }).mtimeNs
  const before = touchedAt()
  await bindCommands(backend).renew(holder, TTL_MS)
  expect(touchedAt()).toBe(before)
  const later = realRuntime.monotonicMs() + 3_600_000
  vi.spyOn(realRuntime, 'monotonicMs').mockReturnValue(later)
  onTestFinished(() => void vi.restoreAllMocks())
  await bindCommands(backend).renew(holder, TTL_MS)
  expect(touchedAt()).not.toBe(before)
})

describe('what Jest does to a test', () => {
  test('the errors of Node are no instances of its Error: a store is made all the same', async () => {
    const { open } = place()
    const { Error: real } = globalThis
    vi.stubGlobal('Error', class extends real {})
    onTestFinished(() => void vi.unstubAllGlobals())
    await held(open())
  })

  test('fake timers hold back no request', async () => {
    const locks = connect(place().open())
    const turn = setImmediate
    vi.useFakeTimers({ toFake: ['queueMicrotask', 'setImmediate', 'setTimeout', 'Date'] })
    const nextTick = vi.spyOn(process, 'nextTick').mockImplementation(() => {})
    let said = ''
    void locks.run('a', async () => (said = 'ran'))
    // The loop has a limit, because vitest needs these functions, too: an endless loop would stop the tests.
    for (let turns = 0; said === '' && turns < 1000; turns += 1)
      await new Promise((resolve) => void turn(resolve))
    nextTick.mockRestore()
    vi.useRealTimers()
    expect(said).toBe('ran')
  })
})

describe('a directory that is taken away', () => {
  const ways: [how: string, take: (directory: string) => void][] = [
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
  test.each(ways)(
    '%s: the holder is told, and newcomers meet in a fresh store, with larger fences',
    async (_, take) => {
      const { clock, open, directory } = place()
      const backend = open()
      const holder = await held(backend)
      const hints = recordBackendEvents(backend)
      take(directory)
      // The store checks its path far more often than it renews.
      clock.advance(1000)
      const newcomer = open()
      const next = await held(newcomer)
      expect(next.fencingToken).toBeGreaterThan(holder.fencingToken)
      expect((await bindCommands(backend).renew(holder, TTL_MS)).status).toBe('not-found')
      expect(hints).toContainEqual({ type: 'resync' })
      expect(await isFree(backend)).toBe(false)
      expect((await bindCommands(newcomer).renew(next, TTL_MS)).status).toBe('held')
    },
  )

  test.each([
    ['removed', () => {}],
    [
      'removed and made anew by others',
      (open: () => Backend) => bindCommands(open()).acquire(entry({ name: 'b' })),
    ],
  ])(
    '%s while a seal was not read yet: it goes on in the fresh store, and is known there',
    async (_, others) => {
      const { open, directory } = place()
      const [one, other] = [open(), open()]
      await bindCommands(one).acquire(entry())
      seal(directory)
      rmSync(directory, { recursive: true })
      await others(open)
      const holder = entry()
      expect(await bindCommands(one).acquire(holder)).toMatchObject({ status: 'held' })
      expect(await bindCommands(other).acquire(entry())).toMatchObject({
        status: 'rejected',
        reason: 'busy',
      })
      expect(readdirSync(join(directory, 's')).length).toBeGreaterThanOrEqual(2)
    },
  )

  test.skipIf(IS_WINDOWS)(
    'removed while a process opens its socket: it goes on in a fresh store',
    async () => {
      const { open, directory } = place()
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
      expect((await held(open())).fencingToken).toBeGreaterThan(0)
    },
  )

  test('removed while others wait: the holder loses its lease before a waiter is granted the lock', async () => {
    const { directory } = place()
    const locks = [connect(file({ directory })), connect(file({ directory }))]
    onTestFinished(async () => void (await Promise.all(locks.map((each) => each.close()))))
    const [one, two] = locks as [(typeof locks)[0], (typeof locks)[0]]
    const lease = await one.acquire('a', { ttl: '60s' })
    const waiting = two.acquire('a', { ttl: '60s' })
    await sleep(50)
    rmSync(directory, { recursive: true })
    const next = await waiting
    expect(lease.state).toBe('lost')
    expect(next.fencingToken).toBeGreaterThan(lease.fencingToken)
  })
})

describe('what does not belong into a store', () => {
  /** Somebody has used the store whose version of holdfast is far from ours. */
  function otherFormat({ directory, clock }: Place, format: number): void {
    mkdirSync(join(directory, 's'), { recursive: true, mode: 0o700 })
    writeFileSync(
      join(directory, 'log.1'),
      encodeChecksummed(JSON.stringify({ format, ...clock.identity, more: true })),
    )
    writeFileSync(join(directory, `fencing-token.${2 ** 52}`), '')
  }

  /** Another process uses the store. */
  function somebodyLivesAt(directory: string): void {
    const socket = createServer().listen(join(directory, 's', createInstanceId()))
    onTestFinished(() => void socket.close())
  }

  test.each([LOG_FORMAT_VERSION + 1, LOG_FORMAT_VERSION - 1])(
    'a store of format %i that no process uses is begun anew',
    async (format) => {
      const there = place()
      otherFormat(there, format)
      const [one, two] = [there.open(), there.open()]
      expect(await connect(there.open()).inspect('a')).toBeUndefined()
      const [first, second] = await Promise.all(
        [one, two].map((each) => bindCommands(each).acquire(entry())),
      )
      expect([first!.status, second!.status].sort()).toEqual(['held', 'rejected'])
      expect(
        Math.max(
          ...[first!, second!].map((each) => ('fencingToken' in each ? each.fencingToken : 0)),
        ),
      ).toBeGreaterThan(2 ** 52)
    },
  )

  test('whoever has begun a store anew does not do so again with a later one that is in use', async () => {
    const there = place()
    otherFormat(there, LOG_FORMAT_VERSION + 1)
    const backend = there.open()
    await bindCommands(backend).acquire(entry())
    rmSync(there.directory, { recursive: true })
    otherFormat(there, LOG_FORMAT_VERSION + 1)
    somebodyLivesAt(there.directory)
    there.clock.advance(1000)
    await expect(bindCommands(backend).acquire(entry())).rejects.toMatchObject({
      code: 'INCOMPATIBLE_VERSION',
    })
  })

  test.runIf(process.platform === 'linux')(
    'one that a process uses is refused, with its pid',
    async () => {
      const there = place()
      otherFormat(there, LOG_FORMAT_VERSION + 1)
      somebodyLivesAt(there.directory)
      const backend = there.open()
      for (let round = 0; round < 5; round += 1)
        await expect(bindCommands(backend).acquire(entry())).rejects.toMatchObject({
          code: 'INCOMPATIBLE_VERSION',
          message: expect.stringMatching(
            `format ${LOG_FORMAT_VERSION + 1}, and this version of holdfast writes format ${LOG_FORMAT_VERSION}\\. .*first install the last version that writes format ` +
              `${LOG_FORMAT_VERSION}, everywhere .*, or stop the processes that use it: pid ${process.pid}\\. If`,
          ),
        })
      expect(readdirSync(there.directory).filter((name) => name.startsWith('log.'))).toEqual([
        'log.1',
      ])
      const descriptors = readdirSync('/proc/self/fd').map((fd) => linkOf(`/proc/self/fd/${fd}`))
      expect(descriptors.filter((path) => path.startsWith(there.directory))).toEqual([])
    },
  )

  test.runIf(process.platform === 'linux')(
    'a segment of a newer format that comes while a lease is held tells nothing, so the deadline ends it',
    async () => {
      const { directory } = place()
      const backend = file({ directory })
      const locks = closeAfterTest(connect(backend, { ttl: '4s' }))
      const lease = await locks.acquire('a')
      const suspended = new Promise(
        (resolve) => void lease.on('suspended', () => resolve('suspended')),
      )
      somebodyLivesAt(directory)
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
    const { open, directory } = place()
    mkdirSync(join(directory, 's'), { recursive: true, mode: 0o700 })
    writeFileSync(join(directory, 'log.7'), text)
    await expect(bindCommands(open()).acquire(entry())).rejects.toMatchObject({
      code: 'STORE_CORRUPT',
      message: expect.stringContaining('log.7'),
    })
    expect(readFileSync(join(directory, 'log.7'), 'utf8')).toBe(text)
  })

  test('a segment that was cut off in its state by a crash of the machine is begun anew, with larger fences', async () => {
    const { open, directory, clock } = place()
    const old = open()
    const before = await held(old)
    const path = newestSegment(directory)
    const [, header = ''] = readFileSync(path, 'utf8').split('\n')
    truncateSync(path, header.length + 40)
    await expect(bindCommands(open()).acquire(entry())).rejects.toMatchObject({
      code: 'STORE_CORRUPT',
    })
    clock.reboot(-1000)
    expect((await held(open())).fencingToken).toBeGreaterThan(before.fencingToken)
  })

  test.each([
    ['empties the log', () => ''],
    ['cuts the log off', (old: string) => old.slice(0, 100)],
    ['puts an old copy of the log back', (old: string) => old],
  ])('if somebody %s while it is in use, holders keep their locks', async (_, damage) => {
    const { open, directory } = place()
    const [one, other] = [open(), open()]
    expect(await isFree(other)).toBe(true)
    const old = readFileSync(newestSegment(directory), 'utf8')
    const holder = await held(one)
    writeFileSync(newestSegment(directory), damage(old))
    expect((await bindCommands(one).renew(holder, TTL_MS)).status).toBe('held')
    expect(await isFree(other)).toBe(false)
    expect(await isFree(open())).toBe(false)
  })

  test.each(['nothing', 'an old copy'])(
    'if somebody else finds %s in the log, one of the two is told',
    async (what) => {
      const { directory } = place()
      const [one, other] = [1, 2].map(() => closeAfterTest(connect(`file:${directory}`)))
      await one!.run('a', () => {})
      const old = readFileSync(newestSegment(directory), 'utf8')
      const lease = await one!.acquire('a')
      writeFileSync(newestSegment(directory), what === 'nothing' ? '' : old)
      const next = await other!.acquire('a')
      await expect.poll(() => [lease, next].filter(({ signal }) => signal.aborted).length).toBe(1)
    },
  )

  test('torn lines between the lines of others hurt nobody', async () => {
    const { open, directory } = place()
    const one = open()
    const two = open()
    const holder = await held(one)
    const { name, ownerToken } = holder
    const whole = encodeLine({
      instance: 'x',
      now: { monotonicMs: 1, wallMs: 1 },
      ops: [{ op: 'release', ref: { name, ownerToken }, retainMs: 0 }],
    })
    const waiter = entry({ blocking: true })
    for (let length = 0; length < whole.length - 2; length += 1) {
      appendFileSync(newestSegment(directory), whole.subarray(0, length))
      const [backend, other] = length % 2 === 0 ? [one, two] : [two, one]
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
      expect((await bindCommands(one).renew(holder, TTL_MS)).status).toBe('held')
    }
    expect(await bindCommands(two).release(holder)).toBe(true)
    expect((await bindCommands(one).renew(waiter, TTL_MS)).status).toBe('held')
    expect((await bindCommands(open()).renew(waiter, TTL_MS)).status).toBe('held')
  })

  test('a line without its last byte counts as soon as others write', async () => {
    const { open, directory, clock } = place()
    const one = open()
    const holder = await held(one)
    const whole = encodeLine({
      instance: 'x',
      now: clock.now(),
      ops: [{ op: 'release', ref: { name: 'a', ownerToken: holder.ownerToken }, retainMs: 0 }],
    })
    appendFileSync(newestSegment(directory), whole.subarray(0, -1))
    expect((await bindCommands(one).renew(holder, TTL_MS)).status).toBe('not-found')
    expect(await isFree(open())).toBe(true)
  })

  test('other files in the directory are left alone', async () => {
    const { open, directory } = place()
    mkdirSync(join(directory, 's'), { recursive: true, mode: 0o700 })
    const others = [
      'log.x',
      'log.',
      'log.-1',
      'log.99999999999999999',
      'log.1.bak',
      'fencing-token.x',
      'notes',
    ]
    for (const name of others) writeFileSync(join(directory, name), 'mine')
    expect(await isFree(open())).toBe(true)
    for (const name of others) expect(readFileSync(join(directory, name), 'utf8')).toBe('mine')
  })
})

describe('where a store cannot be', () => {
  test.runIf(existsSync('/proc/self/fd'))('in a file system without files of its own', async () => {
    await expect(
      bindCommands(file({ directory: '/proc/holdfast' })).acquire(entry()),
    ).rejects.toMatchObject({
      code: expect.stringMatching(/UNAVAILABLE|PERMISSION_DENIED/),
      message: expect.stringContaining('/proc/holdfast'),
    })
  })

  test('behind a file', async () => {
    const { directory } = place()
    writeFileSync(directory, '')
    for (const each of [directory, join(directory, 'x')]) {
      await expect(bindCommands(file({ directory: each })).acquire(entry())).rejects.toMatchObject({
        code: 'INVALID_CONFIG',
        message: expect.stringContaining(each),
      })
    }
  })

  test('behind a circle of links', async () => {
    const { directory } = place()
    symlinkSync(directory, `${directory}.2`)
    symlinkSync(`${directory}.2`, directory)
    await expect(bindCommands(file({ directory })).acquire(entry())).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
    })
  })
})

describe('paths', () => {
  test('a path longer than the address of a socket works, and wakes', async () => {
    const { directory, clock } = place()
    const long = join(directory, 'x'.repeat(90), 'y'.repeat(90), 'ü'.repeat(60))
    const [one, two] = [file({ directory: long, clock }), file({ directory: long, clock })]
    onTestFinished(async () => void (await Promise.all([one.close(), two.close()])))
    const holder = await held(one)
    const waiter = entry({ blocking: true })
    const hints = recordBackendEvents(two)
    const { status, fencingToken } = (await bindCommands(two).acquire(waiter)) as WaitingResult
    expect(status).toBe('waiting')
    await bindCommands(one).release(holder)
    await expect
      .poll(() => hints, { timeout: 10_000 })
      .toEqual([{ type: 'request-changed', name: 'a', fencingToken }])
  })

  test('a relative path starts at the directory in which connect was called, whatever the program changes to later', async () => {
    const before = process.cwd()
    const { directory } = place()
    mkdirSync(join(directory, 'elsewhere'), { recursive: true })
    onTestFinished(() => process.chdir(before))
    process.chdir(directory)
    const [one, other] = [connect('file:./locks'), connect('file:./locks')]
    onTestFinished(async () => void (await Promise.all([one.close(), other.close()])))
    await one.acquire('a')
    process.chdir('elsewhere')
    expect(await other.tryAcquire('a')).toBeUndefined()
  })

  test('a link leads to the same store', async () => {
    const { directory, open } = place()
    const holder = await held(open())
    symlinkSync(directory, `${directory}.link`)
    const other = closeAfterTest(file({ directory: `${directory}.link`, clock: fakeClock() }))
    expect((await bindCommands(other).acquire(entry())).status).toBe('rejected')
    expect(holder.fencingToken).toBeGreaterThan(0)
  })
})

describe('clocks that somebody has changed', () => {
  test('fake timers of one program do not end the leases that it shares with others', async () => {
    const url = `file:${place().directory}`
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

  test('a fake date does not change the fences of later holders', async () => {
    const url = `file:${place().directory}`
    const { now } = Date
    onTestFinished(() => void (Date.now = now))
    Date.now = () => Date.UTC(2100, 0)
    const locks = closeAfterTest(connect(url))
    const fencingToken = await locks.run('a', (lease) => lease.fencingToken)
    Date.now = now
    expect(Number(fencingToken)).toBeLessThan((now() + 60_000) * 1000)
  })

  test('fences still grow if the date is in the year 9999', async () => {
    const { clock, open } = place()
    const backend = open()
    clock.shiftWallClock(Date.UTC(9999, 0))
    const fencingTokenOf = async (): Promise<number> => {
      const one = entry({ ttlMs: TTL_MS })
      const standing = await bindCommands(backend).acquire(one)
      await bindCommands(backend).release(one)
      return (standing as HeldResult).fencingToken
    }
    const first = await fencingTokenOf()
    expect(await fencingTokenOf()).toBe(first + 1)
  })
})
