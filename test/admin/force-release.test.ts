/** An operator ends one call, for good: one wait, or one lease. Every primitive says so to its caller, and asks for no new place by itself. */
import { expect, test } from 'vitest'
import type { Locks } from '../../src/index.ts'
import type { World } from '../core/helpers.ts'
import { trackOutcome, collectWarnings, createWorld } from '../core/helpers.ts'

type Kind = 'lock' | 'semaphore' | 'election'

/** Remove the first holder or the first waiter of `name`, and let its owner hear of it. */
async function remove(
  { peer, time }: World,
  owner: 'holders' | 'waiters',
  name: string,
  kind: Kind,
): Promise<void> {
  const view = await peer.locks.inspect(name, { kind })
  expect(await peer.locks.forceRelease(name, view![owner][0]!.fencingToken, { kind })).toBe(true)
  await time.flush()
}

type Work = () => unknown
const WAYS: [string, Kind, (locks: Locks, work: Work) => Promise<unknown>][] = [
  ['run', 'lock', (locks, work) => locks.run('a', work)],
  ['a reader', 'lock', (locks, work) => locks.readWriteLock('a').readLock().run(work)],
  ['several names', 'lock', (locks, work) => locks.run(['a', 'b'], work)],
  ['a semaphore', 'semaphore', (locks, work) => locks.semaphore('a', 1).run(work)],
  ['an election', 'election', (locks, work) => locks.election('a').run(work)],
]
const JOB: (typeof WAYS)[number] = [
  'a job',
  'lock',
  (locks, work) => locks.job('a', { every: '1h' }, work).run(),
]

test.each(WAYS)(
  '%s: a waiter that is removed hears FORCE_RELEASED, and does not ask again',
  async (_, kind, take) => {
    const place = createWorld()
    const { semaphore, election, mutex } = place.peer.locks
    const lock = { lock: mutex, semaphore, election }[kind].call(place.peer.locks, 'a', 1)
    const holder = await lock.acquire()
    const waiting = trackOutcome(take(place.locks, () => expect.unreachable()))
    await place.time.flush()
    await remove(place, 'waiters', 'a', kind)
    expect(waiting.error).toMatchObject({ code: 'FORCE_RELEASED', lockName: 'a' })
    await holder.release()
    expect(await place.locks.inspect('a', { kind })).toBeUndefined()
  },
)

test.each([...WAYS, JOB])(
  '%s: a holder that is removed hears LEASE_LOST, and does not hold again',
  async (_, kind, take) => {
    const place = createWorld()
    let end = (): void => {}
    const ran = trackOutcome(
      take(place.locks, () => new Promise<void>((resolve) => (end = resolve))),
    )
    await place.time.flush()
    await remove(place, 'holders', 'a', kind)
    end()
    await place.time.flush()
    expect(ran.error).toMatchObject({ code: 'LEASE_LOST', reason: 'force-released', lockName: 'a' })
    expect(await place.locks.inspect('a', { kind })).toBeUndefined()
  },
)

test('several names: who has the first one, and waits for the second, is removed from both', async () => {
  const place = createWorld()
  await place.peer.locks.acquire('b')
  const both = trackOutcome(place.locks.acquire(['a', 'b']))
  await place.time.flush()
  await remove(place, 'holders', 'a', 'lock')
  expect(both.error).toMatchObject({ code: 'FORCE_RELEASED', lockName: 'a' })
  expect([await place.locks.inspect('a'), (await place.locks.inspect('b'))?.waiters]).toEqual([
    undefined,
    [],
  ])
})

test('elect: a removed candidate or leader stands again as the last one, and a warning says so', async () => {
  const warned = collectWarnings()
  const place = createWorld()
  const { time, locks, peer, createProcess } = place
  const leader = await peer.locks.election('a').acquire({ label: 'first' })
  const terms: bigint[] = []
  const loop = trackOutcome(
    (async () => {
      for await (const term of locks.elect('a', { label: 'second' })) {
        terms.push(term.fencingToken)
        await new Promise((resolve) => {
          term.signal.addEventListener('abort', resolve)
        })
      }
    })(),
  )
  await time.flush()
  const third = trackOutcome(createProcess().locks.election('a').acquire({ label: 'third' }))
  const labels = async (): Promise<unknown[]> => {
    const { holders, waiters } = (await peer.locks.inspect('a', { kind: 'election' }))!
    return [...holders, ...waiters].map(({ owner }) => owner.label)
  }
  await time.flush()
  expect(await labels()).toEqual(['first', 'second', 'third'])
  await remove(place, 'waiters', 'a', 'election')
  expect([await labels(), warned.length]).toEqual([['first', 'third', 'second'], 1])
  await leader.release()
  await time.flush()
  await third.value!.release()
  await time.flush()
  expect(terms).toHaveLength(1)
  await remove(place, 'holders', 'a', 'election')
  expect([terms.length, loop.settled]).toEqual([2, false])
  expect(warned).toEqual(
    Array(2).fill(expect.stringMatching(/^HOLDFAST_FORCE_RELEASED: .*"a".*campaigns again/)),
  )
})
