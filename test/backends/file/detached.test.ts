/** Detached leases in the local store: reboots, system suspend, rotation and wakeups. */

import { appendFileSync } from 'node:fs'
import { describe, expect, test } from 'vitest'
import { encodeLine } from '../../../src/backends/file/log-line.ts'
import type { Backend } from '../../../src/contract.ts'
import { bindCommands, listAllQueues, recordBackendEvents } from '../../harness/helpers/commands.ts'
import {
  TTL_MS,
  createRequest,
  acquireHeld,
  isFree,
  newestSegment,
  createTestStore,
  seal,
} from './helpers/test-store.ts'

const DETACHED = { detached: true } as const
const HOUR_MS = 3_600_000

async function readRemainingMs(backend: Backend): Promise<number | undefined> {
  return (await bindCommands(backend).inspect('a'))?.holders[0]?.remainingMs
}

describe('after a reboot', () => {
  test.each([
    ['3 s later', 3000, 5000],
    ['with a wall clock that was set back', -HOUR_MS, 8000],
    ['after its expiry', HOUR_MS, undefined],
  ])('a detached lease keeps its remaining wall time: %s', async (_, downtimeMs, remainingMs) => {
    const { clock, open } = createTestStore()
    const backend = open()
    await acquireHeld(backend, DETACHED)
    clock.advance(2000)
    await isFree(backend)
    clock.reboot(downtimeMs)
    expect(await readRemainingMs(open())).toBe(remainingMs)
  })

  test('a detached lease can be renewed and released, and fencing tokens increase', async () => {
    const { clock, open } = createTestStore()
    const lease = await acquireHeld(open(), DETACHED)
    clock.reboot(-HOUR_MS)
    const backend = open()
    const { renew, release } = bindCommands(backend)
    const { fencingToken } = lease
    expect(await renew(lease, HOUR_MS)).toEqual({ status: 'held', fencingToken, ttlMs: HOUR_MS })
    expect(await release(lease)).toBe(true)
    expect((await acquireHeld(backend)).fencingToken).toBeGreaterThan(fencingToken)
  })

  test('a detached lease survives even if the new boot has run longer than the old one', async () => {
    const { clock, open } = createTestStore()
    await acquireHeld(open(), { ...DETACHED, ttlMs: 24 * HOUR_MS })
    clock.reboot()
    clock.advance(10 * HOUR_MS)
    expect(await readRemainingMs(open())).toBe(14 * HOUR_MS)
  })

  test('a detached request whose grant was never reported is gone', async () => {
    const { clock, open } = createTestStore()
    const backend = open()
    const holder = await acquireHeld(backend)
    await bindCommands(backend).acquire(createRequest({ ...DETACHED, blocking: true }))
    await bindCommands(backend).release(holder)
    clock.reboot()
    expect(await isFree(open())).toBe(true)
  })
})

test('system suspend counts towards the TTL of a detached lease, also after a renewal', async () => {
  const { clock, open } = createTestStore()
  const lease = await acquireHeld(open(), DETACHED)
  const other = open()
  clock.shiftWallClock(TTL_MS - 1)
  expect(await bindCommands(other).renew(lease, 5000)).toMatchObject({ ttlMs: 5000 })
  clock.shiftWallClock(4999)
  expect(await isFree(other)).toBe(false)
  clock.shiftWallClock(1)
  expect(await isFree(other)).toBe(true)
})

test('a renewal with a stale timestamp does not shorten a detached lease', async () => {
  const { clock, open } = createTestStore()
  const backend = open()
  const lease = await acquireHeld(backend, DETACHED)
  clock.shiftWallClock(-5000)
  await bindCommands(backend).renew(lease, 100)
  clock.shiftWallClock(5000)
  expect(await readRemainingMs(backend)).toBe(TTL_MS)
})

test('a detached lease survives close() and rotations, and no listing has its token', async () => {
  const { clock, open, directory } = createTestStore()
  const first = open()
  const lease = await acquireHeld(first, DETACHED)
  await first.close()
  const other = open()
  for (let count = 0; count < 3; count += 1) {
    seal(directory, clock.now())
    expect(await isFree(other)).toBe(false)
  }
  const rejection = await bindCommands(other).acquire(createRequest())
  expect(JSON.stringify([rejection, await listAllQueues(other)])).not.toContain(lease.ownerToken)
  expect(await bindCommands(open()).release(lease)).toBe(true)
})

test('the first waiter is woken when the request ahead of it becomes a detached lease', async () => {
  const backend = createTestStore().open()
  const { acquire, renew, release } = bindCommands(backend)
  const holder = await acquireHeld(backend)
  const [next, last] = [
    createRequest({ ...DETACHED, blocking: true }),
    createRequest({ blocking: true }),
  ]
  await acquire(next)
  const { fencingToken } = (await acquire(last)) as { fencingToken: number }
  await release(holder)
  const events = recordBackendEvents(backend)
  await renew(next, TTL_MS)
  expect(events).toEqual([{ type: 'request-changed', name: 'a', fencingToken }])
})

test('a waiter learns of a release by a process that cannot wake it', async () => {
  const { clock, open, directory } = createTestStore()
  const lease = await acquireHeld(open(), DETACHED)
  const backend = open()
  await bindCommands(backend).acquire(createRequest({ blocking: true }))
  const events = recordBackendEvents(backend)
  const ops = [{ op: 'release', ref: lease, retainMs: 0 }] as const
  appendFileSync(newestSegment(directory), encodeLine({ instance: 'other', now: clock.now(), ops }))
  await expect.poll(() => events, { timeout: 4000 }).toMatchObject([{ type: 'request-changed' }])
})
