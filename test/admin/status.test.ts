/** The status of locks, from the listing of a server, in simulated time. */

import { expect, test } from 'vitest'
import type { LockStatus } from '../../src/admin/admin.ts'
import { assessJob, assessLocks } from '../../src/admin/status.ts'
import { type Status, STATUSES } from '../../src/admin/statuses.ts'
import { formatAssessedLock } from '../../src/cli/format-lock.ts'
import { decodeOwnerInfo } from '../../src/core/request/owner-metadata.ts'
import type { Locks } from '../../src/index.ts'
import { Timing } from '../../src/runtime/timing.ts'
import { pages, readProse } from '../../tools/docs/pages.ts'
import { createWorld, trackOutcome } from '../harness/helpers/world.ts'

const hang = (): Promise<never> => new Promise(() => {})

function createGate() {
  let resolve = (): void => {}
  const promise = new Promise<void>((open) => (resolve = open))
  return { promise, resolve }
}

function setUp() {
  const { locks, time, peer } = createWorld({ prefix: 'shop:' })
  const listAfter = async (ms: number): Promise<LockStatus[]> => {
    await time.advance(ms)
    return Array.fromAsync(locks.admin.list())
  }
  const readAfter = async (ms: number) => toStatuses(await listAfter(ms))
  const timing = new Timing(peer.runtime, false)
  return { locks, time, timing, listAfter, readAfter }
}

function toStatuses(listing: readonly LockStatus[]): Record<string, Status> {
  return Object.fromEntries(assessLocks(listing).map(({ name, status }) => [name, status]))
}

test.for<[string, Status, Status, (locks: Locks) => Promise<unknown>]>([
  ['a hung function', 'held', 'long-hold', (locks) => locks.run('a', hang)],
  ['a forgotten permit', 'held', 'long-hold', (locks) => locks.semaphore('a', 2).acquire()],
  [
    'a bounded multi-lock',
    'held',
    'held',
    (locks) => locks.acquire(['a', 'b'], { maxHold: '62s' }),
  ],
  ['a declared hold', 'held', 'held', (locks) => locks.acquire('a', { maxHold: Infinity })],
  ['a job', 'running', 'running', (locks) => locks.job('a', { cron: '@daily' }, hang).run()],
  [
    'a slow job',
    'running',
    'overdue',
    (locks) => locks.job('a', { cron: '* * * * *' }, hang).run(),
  ],
  [
    'a detached lease',
    'detached',
    'detached',
    (locks) => locks.acquire('a', { detached: true, ttl: '70s' }),
  ],
])('%s is %s, and after a minute %s', async ([, before, after, hold]) => {
  const { locks, readAfter } = setUp()
  trackOutcome(hold(locks))
  expect(await readAfter(50_000)).toMatchObject({ a: before })
  expect(await readAfter(11_000)).toMatchObject({ a: after })
})

test('a long wait needs attention behind any holder, but the standby of an election does not', async () => {
  const { locks, time, readAfter } = setUp()
  await locks.acquire('a', { maxHold: Infinity })
  await locks.acquire('b', { detached: true, ttl: '1h' })
  trackOutcome(locks.job('c', { cron: '@daily' }, hang).run())
  await locks.election('d').acquire()
  await time.advance(1000)
  for (const name of 'abc') trackOutcome(locks.acquire(name))
  trackOutcome(locks.election('d').acquire())
  expect(await readAfter(59_000)).toEqual({ a: 'held', b: 'detached', c: 'running', d: 'leading' })
  expect(await readAfter(2000)).toEqual({
    a: 'slow-holder',
    b: 'long-wait',
    c: 'slow-holder',
    d: 'leading',
  })
})

test('a detached lease is no slow holder, but its lock can be overloaded', async () => {
  const { locks, readAfter } = setUp()
  for (let count = 0; count < 30; count += 1) {
    trackOutcome(locks.acquire('a', { detached: true, ttl: '10m', wait: '20s' }))
    trackOutcome(locks.acquire('b', { detached: true, ttl: '1s', wait: '20s' }))
  }
  expect(await readAfter(15_500)).toEqual({ a: 'detached', b: 'overloaded' })
})

test.for([
  { wait: 20_000, thresholdMs: 10_000 },
  { wait: 1500, thresholdMs: 1000 },
  { wait: 200_000, thresholdMs: 100_000 },
  { wait: Infinity, thresholdMs: 60_000 },
])('a wait of $wait ms needs attention after $thresholdMs ms', async ({ wait, thresholdMs }) => {
  const { locks, readAfter } = setUp()
  await locks.acquire('a', { maxHold: '1h', wait: '5s' })
  trackOutcome(locks.acquire('a', { maxHold: '1h', wait }))
  expect(await readAfter(thresholdMs - 100)).toEqual({ a: 'held' })
  expect(await readAfter(200)).toEqual({ a: 'slow-holder' })
})

test('the status of a caller that waits forever points to the holder, and not to its wait', async () => {
  const { locks, time, listAfter } = setUp()
  const holder = await locks.acquire('a', { maxHold: '1h' })
  const waiting = locks.run('a', { wait: Infinity }, () => 'ran')
  const text = formatAssessedLock(assessLocks(await listAfter(61_000))[0]!).replaceAll(/\s+/g, ' ')
  expect(text).toContain("Check whether that holder's work hangs")
  expect(text).not.toContain('longer wait')
  await time.runUntilSettled(holder.release())
  expect(await time.runUntilSettled(waiting)).toBe('ran')
})

const BOTH_CAUSES = /Either a holder is slow, or there are too many callers/

test.for<[string, Status, { permits: number; callers: number; holdMs: number }, RegExp]>([
  ['a hung holder', 'slow-holder', { permits: 1, callers: 50, holdMs: 50_000 }, /work hangs/],
  ['hung permits', 'slow-holder', { permits: 3, callers: 50, holdMs: 50_000 }, /work hangs/],
  // The waiters on the server have spent most of their time in the local queue.
  ['brief holds', 'overloaded', { permits: 1, callers: 400, holdMs: 70 }, /maxWaiters/],
  ['brief permits', 'overloaded', { permits: 3, callers: 300, holdMs: 310 }, /maxWaiters/],
  ['a few slow holds', 'long-wait', { permits: 1, callers: 50, holdMs: 8000 }, BOTH_CAUSES],
  ['a new holder', 'long-wait', { permits: 1, callers: 3, holdMs: 10_900 }, BOTH_CAUSES],
])('a queue behind %s is %s, and LOCK_BUSY agrees', async ([, status, load, advice]) => {
  const { locks, time, timing, readAfter } = setUp()
  const semaphore = locks.semaphore('a', load.permits)
  const work = () => timing.sleep(load.holdMs)
  const calls = Array.from({ length: load.callers }, () =>
    semaphore.run({ wait: '20s', maxHold: '1m' }, work).catch(String),
  )
  expect(await readAfter(9000)).toEqual({ a: 'held' })
  expect(await readAfter(2000)).toEqual({ a: status })
  const message = String(await time.runUntilSettled(calls.at(-1)!))
  expect(message).toMatch(advice)
  expect(message.includes('longer wait')).toBe(status === 'slow-holder')
})

test('the wait of a multi-lock includes its earlier names', async () => {
  const { locks, readAfter } = setUp()
  const first = await locks.acquire('a')
  await locks.acquire('b')
  trackOutcome(locks.acquire(['a', 'b'], { wait: '20s' }))
  await readAfter(9000)
  await first.release()
  expect(await readAfter(2000)).toEqual({ a: 'held', b: 'slow-holder' })
})

test('a queue behind another library, whose hold has no age, is not called overloaded', async () => {
  const { locks, listAfter } = setUp()
  for (let count = 0; count < 20; count += 1) trackOutcome(locks.acquire('a', { wait: '20s' }))
  const [lock] = await listAfter(11_000)
  const holder = { ...lock!.holders[0]!, heldMs: 0, owner: { foreignKey: 'a/1' } }
  expect(toStatuses([{ ...lock!, holders: [holder] }])).toEqual({ a: 'long-wait' })
})

test('the holder of another library is never a long hold', async () => {
  const { locks, listAfter } = setUp()
  await locks.acquire('a')
  const listing = (await listAfter(61_000)).map((lock) => ({
    ...lock,
    holders: lock.holders.map((holder) => ({ ...holder, owner: { foreignKey: 'a/1' } })),
  }))
  expect(toStatuses(listing)).toEqual({ a: 'held' })
})

test('a deadlock is found through nested locks, and includes only the locks of its cycle', async () => {
  const { locks, readAfter } = setUp()
  const { promise: allHeld, resolve } = createGate()
  const waitFor = (name: string) => () => allHeld.then(() => locks.run(name, hang))
  trackOutcome(locks.run('a', () => locks.run('inner', waitFor('b'))))
  trackOutcome(locks.run('b', waitFor('a')))
  trackOutcome(locks.run('outside', waitFor('a')))
  await readAfter(1000)
  resolve()
  expect(await readAfter(1000)).toEqual({
    a: 'deadlock',
    b: 'deadlock',
    inner: 'held',
    outside: 'held',
  })
})

test('a deadlock marks only the waiters of its cycle, and removing one of them ends it', async () => {
  const { locks, time, listAfter } = setUp()
  const { promise: allHeld, resolve } = createGate()
  const nest = (outer: string, inner: string) =>
    locks.run(outer, () => allHeld.then(() => locks.run(inner, { label: `in ${outer}` }, () => {})))
  for (const run of [nest('outside', 'a'), nest('a', 'b'), nest('b', 'c'), nest('c', 'a')])
    trackOutcome(run)
  await time.advance(1000)
  trackOutcome(locks.run('a', () => {}))
  resolve()
  const marked = Object.fromEntries(
    assessLocks(await listAfter(1000)).map((lock) => [lock.name, lock.deadlockedWaiters]),
  )
  expect(marked).toMatchObject({
    a: [{ owner: { label: 'in c' } }],
    b: [{ owner: { label: 'in a' } }],
    c: [{ owner: { label: 'in b' } }],
    outside: [],
  })
  await locks.admin.forceRelease('a', marked['a']![0]!.fencingToken)
  expect(await listAfter(30_000)).toEqual([])
})

test('a deadlock is found through the batch of a multi-lock, with or without the prefix', async () => {
  const { locks, time, listAfter } = setUp()
  const { promise: allHeld, resolve } = createGate()
  trackOutcome(locks.run('h', () => allHeld.then(() => locks.run('c', hang))))
  await time.advance(1000)
  trackOutcome(locks.run('abcdefgh'.split(''), hang))
  await time.advance(1000)
  resolve()
  const listing = await listAfter(1000)
  expect(toStatuses(listing)).toMatchObject({ c: 'deadlock', h: 'deadlock' })
  const fullNames = listing.map((lock) => ({ ...lock, name: `shop:${lock.name}` }))
  expect(toStatuses(fullNames)).toMatchObject({ 'shop:c': 'deadlock', 'shop:h': 'deadlock' })
})

test('a semaphore is deadlocked only once all of its holders wait', async () => {
  const { locks, readAfter } = setUp()
  const semaphore = locks.semaphore('a', 2)
  const { promise: isNested, resolve } = createGate()
  trackOutcome(semaphore.run(() => isNested.then(() => semaphore.run(hang))))
  trackOutcome(semaphore.run(() => semaphore.run(hang)))
  expect(await readAfter(1000)).toEqual({ a: 'held' })
  resolve()
  expect(await readAfter(1000)).toEqual({ a: 'deadlock' })
})

test('a cycle through a semaphore is no deadlock while one holder waits for a healthy lock', async () => {
  const { locks, readAfter } = setUp()
  const pool = locks.semaphore('pool', 2)
  const { promise: allHeld, resolve } = createGate()
  await locks.acquire('healthy')
  for (const name of ['x', 'healthy'])
    trackOutcome(pool.run(() => allHeld.then(() => locks.run(name, hang))))
  trackOutcome(locks.run('x', () => allHeld.then(() => pool.run(hang))))
  await readAfter(100)
  resolve()
  expect(await readAfter(1000)).toEqual({ pool: 'held', x: 'held', healthy: 'held' })
})

test('show suggests no release of an overloaded lock', async () => {
  const { locks, listAfter } = setUp()
  await locks.acquire('a')
  const [lock] = assessLocks(await listAfter(0))
  expect(formatAssessedLock(lock!)).toContain('holdfast release')
  expect(formatAssessedLock({ ...lock!, status: 'overloaded' })).not.toContain('holdfast release')
})

test('a semaphore with two limits needs attention', async () => {
  const { locks, readAfter } = setUp()
  for (const limit of [5, 8]) await locks.semaphore('a', limit).acquire()
  expect(await readAfter(0)).toEqual({ a: 'mixed-limits' })
})

test('a job whose process has crashed is not called running', async () => {
  const { locks, peer, time } = createWorld()
  trackOutcome(peer.locks.job('a', { cron: '@daily' }, hang).run())
  await time.advance(1000)
  peer.runtime.kill()
  await time.advance(10_000)
  const listing = assessLocks(await Array.fromAsync(locks.admin.list()))
  expect(assessJob((await locks.admin.inspectJob('a'))!, listing).status).toBe('not-renewing')
})

test.for(Object.values(STATUSES).filter(({ severity }) => severity !== 'normal'))(
  'the runbook leads from the status $label to a section',
  ({ label }) => {
    // test/docs/reference.test.ts checks that the links lead somewhere.
    const rows = pages.flatMap((page) => readProse(page).split('\n'))
    expect(rows.filter((row) => row.startsWith(`| ${label} |`)).join()).toMatch(/\]\(\S*#/)
  },
)

test('deeply nested metadata does not break a listing', async () => {
  const { locks, listAfter } = setUp()
  await locks.acquire('a')
  const [lock] = await listAfter(0)
  const owner = decodeOwnerInfo(`{"ttlMs":${'['.repeat(20_000)}${']'.repeat(20_000)}}`)
  expect(toStatuses([{ ...lock!, holders: [{ ...lock!.holders[0]!, owner }] }])).toEqual({
    a: 'held',
  })
})
