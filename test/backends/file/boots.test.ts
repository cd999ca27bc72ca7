/** A store after a restart of the machine, with another clock, or in another time namespace. */
import { rmSync, statSync, truncateSync } from 'node:fs'
import { Server } from 'node:net'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import type { FileClock } from '../../../src/backends/file/clock.ts'
import type { FileOptions } from '../../../src/backends/file/index.ts'
import { connect } from '../../../src/connect.ts'
import { NO_BOOT_ID } from '../../../src/backends/shared/platform.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { bindCommands } from '../../helpers/commands.ts'
import type { FakeClock } from './helpers/fake-clock.ts'
import { TTL_MS, entry, held, isFree, newestSegment, nul, place } from './helpers/place.ts'

const HOUR_MS = 3_600_000

describe('after a restart of the machine', () => {
  test('the leases of the old boot are gone, and fences go on growing', async () => {
    const { clock, open } = place()
    const old = open()
    const before = await held(old)
    clock.reboot()
    const backend = open()
    const after = await held(backend)
    expect(after.fencingToken).toBeGreaterThan(before.fencingToken)
    expect((await bindCommands(backend).renew(before, TTL_MS)).status).toBe('not-found')
  })

  test('waiters of the old boot are gone, too', async () => {
    const { clock, open } = place()
    const old = open()
    await held(old)
    expect((await bindCommands(old).acquire(entry({ blocking: true }))).status).toBe('waiting')
    clock.reboot()
    expect(await isFree(open())).toBe(true)
  })

  test.each([
    ['on time', 3000, 5000],
    ['with a wall clock that was set back', -3_600_000, 8000],
    ['with a wall clock that was set forward', 3_600_000, 0],
  ])('a retained lock expires by the wall clock: %s', async (_, offMs, leftMs) => {
    const { clock, open } = place()
    const old = open()
    const holder = await held(old)
    clock.advance(2000)
    await bindCommands(old).release(holder, 8000)
    clock.reboot(offMs)
    const backend = open()
    if (leftMs > 0) {
      expect(await isFree(backend)).toBe(false)
      clock.advance(leftMs - 1)
      expect(await isFree(backend)).toBe(false)
      clock.advance(1)
    }
    expect(await isFree(backend)).toBe(true)
  })

  const damages: [how: string, damage: (path: string) => void][] = [
    ['cut off', (path) => truncateSync(path, statSync(path).size - 50)],
    ['filled with NULs at its end', (path) => nul(path, statSync(path).size - 600)],
    ['filled with NULs', (path) => nul(path, 0)],
    ['empty', (path) => truncateSync(path, 0)],
    ['gone', (path) => rmSync(path)],
  ]
  test.each(damages)(
    'fences grow though the wall clock was set back and the last segment is %s',
    async (_, damage) => {
      const { clock, open, directory } = place()
      const old = open()
      let last = 0
      for (let n = 0; n < 20; n += 1) {
        const holder = await held(old)
        last = holder.fencingToken
        await bindCommands(old).release(holder)
        clock.advance(60_000)
      }
      clock.reboot(-365 * 86_400_000)
      damage(newestSegment(directory))
      const next = await held(open())
      expect(next.fencingToken).toBeGreaterThan(last)
    },
  )

  test('fences grow over many restarts at which the clock is set back each time', async () => {
    const { clock, open, directory } = place()
    let last = 0
    for (let boot = 0; boot < 5; boot += 1) {
      const { fencingToken } = await held(open())
      expect(fencingToken).toBeGreaterThan(last)
      last = fencingToken
      clock.reboot(-86_400_000)
      truncateSync(newestSegment(directory), 0)
    }
  })
})

/** Clocks that a store cannot compare with its own: in a container with a boot id or a time namespace of its own. */
const STRANGERS: [string, RegExp, (clock: FakeClock) => FileClock][] = [
  [
    'another boot id',
    /boot id.*container/,
    (clock) => ({ now: () => clock.now(), identity: { boot: 'of a container', namespace: 'one' } }),
  ],
  ['another time namespace', /time namespace.*directory/, (clock) => clock.elsewhere('two')],
  [
    'another boot id and another time namespace',
    /boot id.*container/,
    (clock) => ({
      now: () => ({ ...clock.now(), monotonicMs: clock.now().monotonicMs + HOUR_MS }),
      identity: { boot: 'of a container', namespace: 'two' },
    }),
  ],
]

describe.each(STRANGERS)('under %s, while the clock has not gone back', (_, message, clockOf) => {
  test('a store in use is refused, also if its only lock is retained, and its holder goes on', async () => {
    const { clock, open } = place()
    const backend = open()
    const holder = await held(backend)
    const refused = { code: 'STORE_MISMATCH', message: expect.stringMatching(message) as string }
    const stranger = open({ clock: clockOf(clock) })
    await expect(bindCommands(stranger).acquire(entry())).rejects.toMatchObject(refused)
    expect((await bindCommands(backend).renew(holder, TTL_MS)).status).toBe('held')
    await bindCommands(backend).release(holder, 5000)
    expect(await isFree(stranger).catch(() => false)).toBe(false)
  })

  test('a store that nobody uses is taken over and given back, and its fences grow', async () => {
    const { clock, open } = place()
    const [one, two] = [open(), open({ clock: clockOf(clock) })]
    let last = 0
    for (const backend of [one, two, one, two]) {
      const holder = await held(backend)
      expect(holder.fencingToken).toBeGreaterThan(last)
      last = holder.fencingToken
      const other = backend === one ? two : one
      await expect(bindCommands(other).acquire(entry())).rejects.toMatchObject({
        code: 'STORE_MISMATCH',
      })
      await bindCommands(backend).release(holder)
    }
  })
})

test.each([STRANGERS[0]!, STRANGERS[2]!])(
  'under %s, leases end with their ttl, and retained locks are kept',
  async (...[, , clockOf]) => {
    const { clock, open } = place()
    const backend = open()
    const holder = await held(backend)
    const once = await held(backend, { name: 'b' })
    await bindCommands(backend).release(once, 2 * TTL_MS)
    clock.advance(TTL_MS)
    const stranger = open({ clock: clockOf(clock) })
    expect((await held(stranger)).fencingToken).toBeGreaterThan(holder.fencingToken)
    expect((await bindCommands(stranger).acquire(entry({ name: 'b' }))).status).toBe('rejected')
    clock.advance(TTL_MS)
    expect((await bindCommands(stranger).acquire(entry({ name: 'b' }))).status).toBe('held')
  },
)

test('a process in a sandbox, which hides the boot id, shares the store with those outside', async () => {
  const { clock, open } = place()
  const inSandbox = {
    clock: { now: () => clock.now(), identity: { ...clock.identity, boot: NO_BOOT_ID } },
  }
  const [outside, inside] = [open(), open(inSandbox)]
  const first = await held(outside)
  expect((await bindCommands(inside).acquire(entry())).status).toBe('rejected')
  await bindCommands(outside).release(first)
  await held(inside)
  expect((await bindCommands(outside).acquire(entry())).status).toBe('rejected')
})

test('where neither a socket nor a pipe can be made, the error says so', async () => {
  const { open } = place()
  const listen = vi.spyOn(Server.prototype, 'listen').mockReturnThis()
  onTestFinished(() => listen.mockRestore())
  vi.stubEnv('PATH', '')
  onTestFinished(() => void vi.unstubAllEnvs())
  await expect(bindCommands(open()).acquire(entry())).rejects.toMatchObject({
    code: 'PERMISSION_DENIED',
    message: expect.stringContaining('neither a Unix socket nor a named pipe') as string,
  })
})

describe('on Windows, which has no boot id', () => {
  const onWindows = (clock: FakeClock): FileOptions => ({
    clock: { now: () => clock.now(), identity: { boot: NO_BOOT_ID, namespace: 'host' } },
  })

  test('processes share a store, and after a restart its leases are gone, retained locks are kept, and fences grow', async () => {
    const { clock, open } = place()
    const backend = open(onWindows(clock))
    const holder = await held(backend)
    const once = await held(backend, { name: 'b' })
    await bindCommands(backend).release(once, 8000)
    expect(await isFree(open(onWindows(clock)))).toBe(false)
    clock.reboot(3000)
    const after = open(onWindows(clock))
    expect((await held(after)).fencingToken).toBeGreaterThan(holder.fencingToken)
    expect((await bindCommands(after).acquire(entry({ name: 'b' }))).status).toBe('rejected')
    clock.advance(5000)
    expect((await bindCommands(after).acquire(entry({ name: 'b' }))).status).toBe('held')
  })

  test('a store that its subsystem for Linux uses is refused', async () => {
    const { clock, open } = place()
    await held(open())
    await expect(bindCommands(open(onWindows(clock))).acquire(entry())).rejects.toMatchObject({
      code: 'STORE_MISMATCH',
    })
  })
})

test('fences grow though the wall clock is set back while the store is in use', async () => {
  const { clock, open } = place()
  const backend = open()
  const first = await held(backend)
  clock.shiftWallClock(-86_400_000)
  await bindCommands(backend).release(first)
  const second = await held(backend)
  expect(second.fencingToken).toBeGreaterThan(first.fencingToken)
  await bindCommands(backend).release(second)
  expect((await held(open())).fencingToken).toBeGreaterThan(second.fencingToken)
})

test('a wall clock that jumps ends no lease', async () => {
  const { clock, open } = place()
  const backend = open()
  const holder = await held(backend)
  clock.shiftWallClock(86_400_000)
  expect(await isFree(open())).toBe(false)
  expect((await bindCommands(backend).renew(holder, TTL_MS)).status).toBe('held')
})

describe('a daily job', () => {
  /** Calls the job from a new client, whose wall clock is that of the store. */
  async function callJob({ clock, open }: ReturnType<typeof place>): Promise<string> {
    const runtime = { ...realRuntime, wallMs: () => clock.now().wallMs }
    await using locks = connect(open(), { runtime })
    return (await locks.job('backup', { every: '1d' }, () => {}).run()).status
  }

  test('runs on each day, although the machine sleeps at night', async () => {
    const store = place()
    for (let day = 1; day <= 4; day += 1) {
      expect(await callJob(store)).toBe('ran')
      store.clock.advance(8 * HOUR_MS)
      expect(await callJob(store)).toBe('done')
      // Only the wall clock advances while the machine sleeps.
      store.clock.shiftWallClock(16 * HOUR_MS)
    }
  })

  test('stays done after a reboot, until its period ends', async () => {
    const store = place()
    expect(await callJob(store)).toBe('ran')
    store.clock.reboot(23 * HOUR_MS)
    expect(await callJob(store)).toBe('done')
    store.clock.reboot(HOUR_MS)
    expect(await callJob(store)).toBe('ran')
  })
})

test('a retained lock expires while the machine sleeps', async () => {
  const { clock, open } = place()
  const backend = open()
  await bindCommands(backend).release(await held(backend), 20 * HOUR_MS)
  clock.advance(8 * HOUR_MS)
  expect(await isFree(open())).toBe(false)
  clock.shiftWallClock(16 * HOUR_MS)
  expect(await isFree(open())).toBe(true)
})
