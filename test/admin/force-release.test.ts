/**
 * A force release ends one wait or one lease. Every primitive reports it to its caller, and does
 * not queue again.
 */

import { expect, test } from 'vitest'
import type { Locks } from '../../src/index.ts'
import { collectWarnings, createWorld, trackOutcome, type World } from '../harness/helpers/world.ts'

type Kind = 'lock' | 'semaphore' | 'election'

/** Force-releases the first holder or waiter of `name`, and lets its client receive the event. */
async function forceReleaseFirst(
  { peer, time }: World,
  role: 'holders' | 'waiters',
  name: string,
  kind: Kind,
): Promise<void> {
  const status = await peer.locks.admin.inspect(name, { kind })
  expect(await peer.locks.admin.forceRelease(name, status![role][0]!.fencingToken, { kind })).toBe(
    true,
  )
  await time.flush()
}

type Work = () => unknown
const PRIMITIVES: [string, Kind, (locks: Locks, work: Work) => Promise<unknown>][] = [
  ['run', 'lock', (locks, work) => locks.run('a', work)],
  ['a reader', 'lock', (locks, work) => locks.readWriteLock('a').readLock().run(work)],
  ['several names', 'lock', (locks, work) => locks.run(['a', 'b'], work)],
  ['a semaphore', 'semaphore', (locks, work) => locks.semaphore('a', 1).run(work)],
  ['an election', 'election', (locks, work) => locks.election('a').run(work)],
]
const JOB: (typeof PRIMITIVES)[number] = [
  'a job',
  'lock',
  (locks, work) => locks.job('a', { cron: '@hourly' }, work).run(),
]

test.each(PRIMITIVES)(
  '%s: a force-released waiter gets FORCE_RELEASED, and is not queued again',
  async (_, kind, run) => {
    const world = createWorld()
    const { locks } = world.peer
    const lock = {
      lock: locks.mutex('a'),
      semaphore: locks.semaphore('a', 1),
      election: locks.election('a'),
    }[kind]
    const holder = await lock.acquire()
    const waiting = trackOutcome(run(world.locks, () => expect.unreachable()))
    await world.time.flush()
    await forceReleaseFirst(world, 'waiters', 'a', kind)
    expect(waiting.error).toMatchObject({ code: 'FORCE_RELEASED', lockName: 'a' })
    await holder.release()
    expect(await world.locks.admin.inspect('a', { kind })).toBeUndefined()
  },
)

test.each([...PRIMITIVES, JOB])(
  '%s: a force-released holder gets LEASE_LOST, and does not acquire the lock again',
  async (_, kind, run) => {
    const world = createWorld()
    let finish = (): void => {}
    const running = trackOutcome(
      run(world.locks, () => new Promise<void>((resolve) => (finish = resolve))),
    )
    await world.time.flush()
    await forceReleaseFirst(world, 'holders', 'a', kind)
    finish()
    await world.time.flush()
    expect(running.error).toMatchObject({
      code: 'LEASE_LOST',
      reason: 'force-released',
      lockName: 'a',
    })
    expect(await world.locks.admin.inspect('a', { kind })).toBeUndefined()
  },
)

test('several names: a caller that holds the first and waits for the second is removed from both', async () => {
  const world = createWorld()
  await world.peer.locks.acquire('b')
  const multiLock = trackOutcome(world.locks.acquire(['a', 'b']))
  await world.time.flush()
  await forceReleaseFirst(world, 'holders', 'a', 'lock')
  expect(multiLock.error).toMatchObject({ code: 'FORCE_RELEASED', lockName: 'a' })
  expect([
    await world.locks.admin.inspect('a'),
    (await world.locks.admin.inspect('b'))?.waiters,
  ]).toEqual([undefined, []])
})

test('campaign: a force-released candidate or leader campaigns again at the end of the queue, and only a leader warns', async () => {
  const warnings = collectWarnings()
  const world = createWorld()
  const { time, locks, peer, createProcess } = world
  const leader = await peer.locks.election('a').acquire({ label: 'first' })
  const terms: bigint[] = []
  const candidate = locks.election('a').campaign({
    label: 'second',
    onStartedLeading: (term) => terms.push(term.fencingToken),
  })
  const done = trackOutcome(candidate.done)
  await time.flush()
  const third = trackOutcome(createProcess().locks.election('a').acquire({ label: 'third' }))
  const listLabels = async (): Promise<unknown[]> => {
    const { holders, waiters } = (await peer.locks.admin.inspect('a', { kind: 'election' }))!
    return [...holders, ...waiters].map(({ owner }) => owner.label)
  }
  await time.flush()
  expect(await listLabels()).toEqual(['first', 'second', 'third'])
  await forceReleaseFirst(world, 'waiters', 'a', 'election')
  expect([await listLabels(), warnings.length]).toEqual([['first', 'third', 'second'], 0])
  await leader.release()
  await time.flush()
  await third.value!.release()
  await time.flush()
  expect(terms).toHaveLength(1)
  await forceReleaseFirst(world, 'holders', 'a', 'election')
  expect([terms.length, done.settled]).toEqual([2, false])
  expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_LEASE_LOST: .*"a".*force/)])
})
