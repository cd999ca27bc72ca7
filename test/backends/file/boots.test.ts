/** A store after a reboot, with another clock, or in another time namespace. */

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import {
  appendFileSync,
  linkSync,
  readdirSync,
  renameSync,
  readFileSync,
  rmSync,
  statSync,
  truncateSync,
} from 'node:fs'
import { Server } from 'node:net'
import { join } from 'node:path'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import type { FileOptions } from '../../../src/backends/file/backend.ts'
import type { FileClock } from '../../../src/backends/file/clock.ts'
import { Peers } from '../../../src/backends/file/peers.ts'
import { connect } from '../../../src/connect/connect.ts'
import type { Backend } from '../../../src/contract.ts'
import { NO_BOOT_ID } from '../../../src/runtime/platform.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { bindCommands } from '../../harness/helpers/commands.ts'
import type { FakeClock } from './helpers/fake-clock.ts'
import {
  TTL_MS,
  createRequest,
  acquireHeld,
  isFree,
  newestSegment,
  seal,
  zeroFrom,
  createTestStore,
} from './helpers/test-store.ts'

const HOUR_MS = 3_600_000

/** Returns the path of a store's only socket. */
function findSocket(directory: string): string {
  return join(directory, 's', readdirSync(join(directory, 's'))[0]!)
}

/** Ends a store's only user as a crash does, which leaves a socket that refuses connections. */
async function crash(backend: Backend, directory: string): Promise<void> {
  const socket = findSocket(directory)
  linkSync(socket, `${socket}.kept`)
  await backend.close()
  renameSync(`${socket}.kept`, socket)
}

describe('after a reboot', () => {
  test('the leases of the previous boot are gone, and fencing tokens keep increasing', async () => {
    const { clock, open } = createTestStore()
    const previousBoot = open()
    const oldHolder = await acquireHeld(previousBoot)
    clock.reboot()
    const backend = open()
    const newHolder = await acquireHeld(backend)
    expect(newHolder.fencingToken).toBeGreaterThan(oldHolder.fencingToken)
    expect((await bindCommands(backend).renew(oldHolder, TTL_MS)).status).toBe('not-found')
  })

  test('waiters of the old boot are gone, too', async () => {
    const { clock, open } = createTestStore()
    const previousBoot = open()
    await acquireHeld(previousBoot)
    expect(
      (await bindCommands(previousBoot).acquire(createRequest({ blocking: true }))).status,
    ).toBe('waiting')
    clock.reboot()
    expect(await isFree(open())).toBe(true)
  })

  test.each([
    ['on time', 3000, 5000],
    ['with a wall clock that was set back', -3_600_000, 8000],
    ['with a wall clock that was set forward', 3_600_000, 0],
  ])('a retained lock expires by the wall clock: %s', async (_, downtimeMs, remainingMs) => {
    const { clock, open } = createTestStore()
    const previousBoot = open()
    const holder = await acquireHeld(previousBoot)
    clock.advance(2000)
    await bindCommands(previousBoot).release(holder, 8000)
    clock.reboot(downtimeMs)
    const backend = open()
    if (remainingMs > 0) {
      expect(await isFree(backend)).toBe(false)
      clock.advance(remainingMs - 1)
      expect(await isFree(backend)).toBe(false)
      clock.advance(1)
    }
    expect(await isFree(backend)).toBe(true)
  })

  const damages: [how: string, damage: (path: string) => void][] = [
    ['cut off', (path) => truncateSync(path, statSync(path).size - 50)],
    ['filled with NULs at its end', (path) => zeroFrom(path, statSync(path).size - 600)],
    ['filled with NULs', (path) => zeroFrom(path, 0)],
    ['empty', (path) => truncateSync(path, 0)],
    ['gone', (path) => rmSync(path)],
  ]
  test.each(damages)(
    'fencing tokens increase although the wall clock was set back and the last segment is %s',
    async (_, damage) => {
      const { clock, open, directory } = createTestStore()
      const previousBoot = open()
      let lastToken = 0
      for (let n = 0; n < 20; n += 1) {
        const holder = await acquireHeld(previousBoot)
        lastToken = holder.fencingToken
        await bindCommands(previousBoot).release(holder)
        clock.advance(60_000)
      }
      clock.reboot(-365 * 86_400_000)
      damage(newestSegment(directory))
      const next = await acquireHeld(open())
      expect(next.fencingToken).toBeGreaterThan(lastToken)
    },
  )

  describe.each(damages.slice(2, 4))('a segment that is %s', (_, damage) => {
    test.each([
      [1, ''],
      [2, ''],
      [0, '\n["starter",10'],
    ])('is replaced although other starters have added %i seals and %j', async (count, part) => {
      const { clock, open, directory } = createTestStore()
      const oldHolder = await acquireHeld(open())
      clock.reboot()
      damage(newestSegment(directory))
      for (let index = 0; index < count; index += 1) seal(directory)
      appendFileSync(newestSegment(directory), part)
      expect((await acquireHeld(open())).fencingToken).toBeGreaterThan(oldHolder.fencingToken)
      expect(await isFree(open())).toBe(false)
    })
  })

  test("another starter's seal is not taken for the lost state of a segment", async () => {
    const { clock, open, directory } = createTestStore()
    await acquireHeld(open())
    clock.reboot()
    const path = newestSegment(directory)
    truncateSync(path, readFileSync(path).indexOf('\n', 1) + 1)
    seal(directory)
    const identity = { ...clock.identity, boot: NO_BOOT_ID }
    await acquireHeld(open({ clock: { now: () => clock.now(), identity } }))
    expect(newestSegment(directory)).not.toBe(path)
    expect(await isFree(open())).toBe(false)
  })

  test('fencing tokens increase over many reboots that each set the clock back', async () => {
    const { clock, open, directory } = createTestStore()
    let lastToken = 0
    for (let boot = 0; boot < 5; boot += 1) {
      const { fencingToken } = await acquireHeld(open())
      expect(fencingToken).toBeGreaterThan(lastToken)
      lastToken = fencingToken
      clock.reboot(-86_400_000)
      truncateSync(newestSegment(directory), 0)
    }
  })
})

describe('after a boot that was shorter than the current one', () => {
  async function createRebootedStore() {
    const store = createTestStore()
    const { clock, open } = store
    clock.reboot()
    const oldClock = { now: () => clock.now(), identity: clock.identity }
    const previousBoot = open()
    const oldHolder = await acquireHeld(previousBoot)
    await crash(previousBoot, store.directory)
    clock.reboot(60_000)
    clock.advance(1000)
    return { ...store, oldClock, oldHolder }
  }

  test('exactly one of several concurrent starters gets the lock', async () => {
    const { open } = await createRebootedStore()
    const results = await Promise.all(
      [open(), open(), open()].map((backend) => bindCommands(backend).acquire(createRequest())),
    )
    expect(results.map(({ status }) => status).sort()).toEqual(['held', 'rejected', 'rejected'])
  })

  test('a suspend is not taken for that reboot, even if the holder looks dead', async () => {
    const { clock, open } = await createRebootedStore()
    const { identity } = clock
    const resumed = { now: () => clock.now(), identity, readUptimeMs: () => 16 * HOUR_MS }
    await expect(isFree(open({ clock: resumed }))).rejects.toMatchObject({ code: 'INVALID_CONFIG' })
  })

  test('the store is diagnosed as usable, and fencing tokens increase', async () => {
    const { open, oldHolder } = await createRebootedStore()
    await expect(open().diagnose?.()).resolves.toHaveLength(2)
    expect((await acquireHeld(open())).fencingToken).toBeGreaterThan(oldHolder.fencingToken)
  })

  test('a container that takes a lock right after the check for live processes keeps it', async () => {
    const { open, oldClock } = await createRebootedStore()
    const listPids = vi.spyOn(Peers.prototype, 'listPids').mockImplementationOnce(async () => {
      await acquireHeld(open({ clock: oldClock }), { name: 'b' })
      return []
    })
    onTestFinished(() => listPids.mockRestore())
    await expect(isFree(open())).rejects.toMatchObject({ code: 'INVALID_CONFIG' })
    expect(listPids).toHaveBeenCalledOnce()
  })
})

/**
 * Clocks that a store cannot compare with its own, as in a container with its own boot id or time
 * namespace.
 */
const FOREIGN_CLOCKS: [string, RegExp, (clock: FakeClock) => FileClock][] = [
  [
    'another boot id',
    /boot id.*container/,
    (clock) => ({ now: () => clock.now(), identity: { boot: 'of a container', namespace: 'one' } }),
  ],
  ['another time namespace', /time namespace.*directory/, (clock) => clock.inTimeNamespace('two')],
  [
    'another boot id and another time namespace',
    /boot id.*container/,
    (clock) => ({
      now: () => ({ ...clock.now(), monotonicMs: clock.now().monotonicMs + HOUR_MS }),
      identity: { boot: 'of a container', namespace: 'two' },
    }),
  ],
]

describe.each(FOREIGN_CLOCKS)(
  'under %s, while the clock has not gone back',
  (_, message, createForeignClock) => {
    test('a store in use is rejected, even if its only lock is retained, and its holder continues', async () => {
      const { clock, open } = createTestStore()
      const backend = open()
      const holder = await acquireHeld(backend)
      const mismatchError = {
        code: 'INVALID_CONFIG',
        message: expect.stringMatching(message) as string,
      }
      const foreign = open({ clock: createForeignClock(clock) })
      await expect(bindCommands(foreign).acquire(createRequest())).rejects.toMatchObject(
        mismatchError,
      )
      expect((await bindCommands(backend).renew(holder, TTL_MS)).status).toBe('held')
      await bindCommands(backend).release(holder, 5000)
      expect(await isFree(foreign).catch(() => false)).toBe(false)
    })

    test('an idle store can be taken over and taken back, and its fencing tokens increase', async () => {
      const { clock, open } = createTestStore()
      const [local, foreign] = [open(), open({ clock: createForeignClock(clock) })]
      let lastToken = 0
      for (const backend of [local, foreign, local, foreign]) {
        const holder = await acquireHeld(backend)
        expect(holder.fencingToken).toBeGreaterThan(lastToken)
        lastToken = holder.fencingToken
        const other = backend === local ? foreign : local
        await expect(bindCommands(other).acquire(createRequest())).rejects.toMatchObject({
          code: 'INVALID_CONFIG',
          message: expect.stringContaining('is in use by processes with a different'),
        })
        await bindCommands(backend).release(holder)
      }
    })
  },
)

test.each([FOREIGN_CLOCKS[0]!, FOREIGN_CLOCKS[2]!])(
  'under %s, leases end with their ttl, and retained locks are kept',
  async (...[, , createForeignClock]) => {
    const { clock, open } = createTestStore()
    const backend = open()
    const holder = await acquireHeld(backend)
    const retained = await acquireHeld(backend, { name: 'b' })
    await bindCommands(backend).release(retained, 2 * TTL_MS)
    clock.advance(TTL_MS)
    const foreign = open({ clock: createForeignClock(clock) })
    expect((await acquireHeld(foreign)).fencingToken).toBeGreaterThan(holder.fencingToken)
    expect((await bindCommands(foreign).acquire(createRequest({ name: 'b' }))).status).toBe(
      'rejected',
    )
    clock.advance(TTL_MS)
    expect((await bindCommands(foreign).acquire(createRequest({ name: 'b' }))).status).toBe('held')
  },
)

test('a suspend that is longer than the uptime does not let a container evict a live holder', async () => {
  const { clock, open, directory } = createTestStore()
  const backend = open()
  const holder = await acquireHeld(backend)
  clock.shiftWallClock(16 * HOUR_MS)
  const [, message, createForeignClock] = FOREIGN_CLOCKS[0]!
  const inContainer = { clock: createForeignClock(clock) }
  await expect(isFree(open(inContainer))).rejects.toThrow(message)
  expect((await bindCommands(backend).renew(holder, TTL_MS)).status).toBe('held')
  // The error advises a separate directory.
  await acquireHeld(open({ ...inContainer, directory: `${directory}-2` }))
})

describe('a step of the wall clock that is longer than the uptime', () => {
  const [, message, createForeignClock] = FOREIGN_CLOCKS[0]!

  test('does not let a container evict a live holder whose socket was removed', async () => {
    const { clock, open, directory } = createTestStore()
    const backend = open()
    const holder = await acquireHeld(backend)
    rmSync(findSocket(directory))
    clock.shiftWallClock(16 * HOUR_MS)
    const inContainer = open({ clock: createForeignClock(clock) })
    await expect(isFree(inContainer)).rejects.toThrow(message)
    await expect(inContainer.diagnose?.()).rejects.toThrow(message)
    expect((await bindCommands(backend).renew(holder, TTL_MS)).status).toBe('held')
  })

  test.each(['unnoticed', 'recorded'])(
    "frees a crashed holder's lock only after its child has exited, if the crash is %s",
    async (crashState) => {
      const { clock, open, directory } = createTestStore()
      const backend = open()
      await acquireHeld(backend)
      const child = spawn('sleep', ['600'], { detached: true, stdio: 'ignore' })
      onTestFinished(() => void child.kill())
      await once(child, 'spawn')
      await acquireHeld(backend, { name: 'b' })
      await crash(backend, directory)
      if (crashState === 'recorded') {
        const neighbor = open()
        expect(await isFree(neighbor)).toBe(false)
        await neighbor.close()
      }
      clock.shiftWallClock(16 * HOUR_MS)
      const inContainer = open({ clock: createForeignClock(clock) })
      await expect(isFree(inContainer)).rejects.toThrow(message)
      child.kill()
      await once(child, 'exit')
      expect(await isFree(inContainer)).toBe(true)
    },
  )
})

test('a process in a sandbox, which hides the boot id, shares the store with those outside', async () => {
  const { clock, open } = createTestStore()
  const inSandbox = {
    clock: { now: () => clock.now(), identity: { ...clock.identity, boot: NO_BOOT_ID } },
  }
  const [outside, inside] = [open(), open(inSandbox)]
  const first = await acquireHeld(outside)
  expect((await bindCommands(inside).acquire(createRequest())).status).toBe('rejected')
  await bindCommands(outside).release(first)
  await acquireHeld(inside)
  expect((await bindCommands(outside).acquire(createRequest())).status).toBe('rejected')
})

test('if neither a socket nor a pipe can be created, the error says so', async () => {
  const { open } = createTestStore()
  const listen = vi.spyOn(Server.prototype, 'listen').mockReturnThis()
  onTestFinished(() => listen.mockRestore())
  vi.stubEnv('PATH', '')
  onTestFinished(() => void vi.unstubAllEnvs())
  await expect(bindCommands(open()).acquire(createRequest())).rejects.toMatchObject({
    code: 'PERMISSION_DENIED',
    message: expect.stringContaining('neither a Unix socket nor a named pipe') as string,
  })
})

describe('on Windows, which has no boot id', () => {
  const onWindows = (clock: FakeClock): FileOptions => ({
    clock: { now: () => clock.now(), identity: { boot: NO_BOOT_ID, namespace: 'host' } },
  })

  test('processes share a store; a reboot ends its leases, keeps retained locks, and tokens increase', async () => {
    const { clock, open } = createTestStore()
    const backend = open(onWindows(clock))
    const holder = await acquireHeld(backend)
    const retained = await acquireHeld(backend, { name: 'b' })
    await bindCommands(backend).release(retained, 8000)
    expect(await isFree(open(onWindows(clock)))).toBe(false)
    clock.reboot(3000)
    const rebooted = open(onWindows(clock))
    expect((await acquireHeld(rebooted)).fencingToken).toBeGreaterThan(holder.fencingToken)
    expect((await bindCommands(rebooted).acquire(createRequest({ name: 'b' }))).status).toBe(
      'rejected',
    )
    clock.advance(5000)
    expect((await bindCommands(rebooted).acquire(createRequest({ name: 'b' }))).status).toBe('held')
  })

  test('a store that WSL is using is rejected', async () => {
    const { clock, open } = createTestStore()
    await acquireHeld(open())
    await expect(
      bindCommands(open(onWindows(clock))).acquire(createRequest()),
    ).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: expect.stringContaining('is in use by processes with a different'),
    })
  })
})

test('fencing tokens increase although the wall clock is set back while the store is in use', async () => {
  const { clock, open } = createTestStore()
  const backend = open()
  const first = await acquireHeld(backend)
  clock.shiftWallClock(-86_400_000)
  await bindCommands(backend).release(first)
  const second = await acquireHeld(backend)
  expect(second.fencingToken).toBeGreaterThan(first.fencingToken)
  await bindCommands(backend).release(second)
  expect((await acquireHeld(open())).fencingToken).toBeGreaterThan(second.fencingToken)
})

test('a jump of the wall clock expires no lease', async () => {
  const { clock, open } = createTestStore()
  const backend = open()
  const holder = await acquireHeld(backend)
  clock.shiftWallClock(86_400_000)
  expect(await isFree(open())).toBe(false)
  expect((await bindCommands(backend).renew(holder, TTL_MS)).status).toBe('held')
})

describe('a daily job', () => {
  /** Calls the job from a new client, whose wall clock is that of the store. */
  async function callJob({ clock, open }: ReturnType<typeof createTestStore>): Promise<string> {
    const runtime = { ...realRuntime, wallMs: () => clock.now().wallMs }
    await using locks = connect(open(), { runtime })
    return (await locks.job('backup', { cron: '@daily' }, () => {}).run()).status
  }

  test('runs on each day, although the machine sleeps at night', async () => {
    const store = createTestStore()
    for (let day = 1; day <= 4; day += 1) {
      expect(await callJob(store)).toBe('ran')
      store.clock.advance(8 * HOUR_MS)
      expect(await callJob(store)).toBe('done')
      // Only the wall clock advances while the machine sleeps.
      store.clock.shiftWallClock(16 * HOUR_MS)
    }
  })

  test('stays done after a reboot, until its next occurrence', async () => {
    const store = createTestStore()
    expect(await callJob(store)).toBe('ran')
    store.clock.reboot(23 * HOUR_MS)
    expect(await callJob(store)).toBe('done')
    store.clock.reboot(HOUR_MS)
    expect(await callJob(store)).toBe('ran')
  })
})

test('a retained lock expires while the machine sleeps', async () => {
  const { clock, open } = createTestStore()
  const backend = open()
  await bindCommands(backend).release(await acquireHeld(backend), 20 * HOUR_MS)
  clock.advance(8 * HOUR_MS)
  expect(await isFree(open())).toBe(false)
  clock.shiftWallClock(16 * HOUR_MS)
  expect(await isFree(open())).toBe(true)
})
