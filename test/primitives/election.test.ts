import { expect, test } from 'vitest'
import { outcomeOf, world } from '../core/helpers.ts'

test('the first candidate leads, and the next one when it resigns', async () => {
  const { time, locks, other } = world()
  const first = await locks.election('a').acquire({ label: 'http://one' })
  expect(first.mode).toBe('leader')
  const second = outcomeOf(other.locks.election('a').acquire({ label: 'http://two' }))
  await time.advance(60_000)
  expect(second.settled).toBe(false)
  expect(await locks.election('a').leader()).toMatchObject({
    fencingToken: first.fencingToken,
    owner: { label: 'http://one' },
  })
  expect(await first.release()).toBe('released')
  await time.advance(1)
  expect(second.value?.fencingToken).toBeGreaterThan(first.fencingToken)
  expect(await locks.election('a').leader()).toMatchObject({
    owner: { host: 'host-2', label: 'http://two' },
  })
})

test('nobody leads after the maxHold of a leader, while it has time to stop', async () => {
  const { time, locks, other } = world()
  await locks.election('a').acquire({ maxHold: '1m' })
  const next = outcomeOf(other.locks.election('a').acquire())
  await time.advance(61_000)
  expect(await other.locks.election('a').leader()).toBeUndefined()
  expect(next.settled).toBe(false)
  await time.advance(3000)
  expect(next.settled).toBe(true)
})

test('one turn of the loop is one term, and its end resigns', async () => {
  const { locks, other } = world()
  const fencingTokens: bigint[] = []
  for await (const term of locks.elect('a')) {
    fencingTokens.push(term.fencingToken)
    expect((await other.locks.election('a').leader())?.fencingToken).toBe(term.fencingToken)
    if (fencingTokens.length === 3) break
  }
  expect(new Set(fencingTokens).size).toBe(3)
  expect(await other.locks.election('a').leader()).toBeUndefined()
})

test('leaving the loop by an error resigns, too', async () => {
  const { locks, other } = world()
  const lead = async () => {
    for await (const term of locks.elect('a')) throw new Error(`broken in ${term.name}`)
  }
  await expect(lead()).rejects.toThrow('broken in a')
  expect(await other.locks.election('a').tryAcquire()).toBeDefined()
})

test('terms end when the signal aborts, also while campaigning', async () => {
  const { time, locks, other } = world()
  const leader = await other.locks.election('a').acquire()
  const controller = new AbortController()
  let terms = 0
  const campaign = outcomeOf(
    (async () => {
      for await (const term of locks.elect('a', { signal: controller.signal })) {
        terms += 1
        expect(term.state).toBe('held')
        controller.abort()
      }
    })(),
  )
  await time.advance(1000)
  await leader.release()
  await time.advance(10)
  expect([campaign.settled, campaign.error, terms]).toEqual([true, undefined, 1])
  const again = new AbortController()
  await other.locks.election('a').acquire()
  const waiting = locks.elect('a', { signal: again.signal }).next()
  await time.flush()
  again.abort('enough')
  expect(await waiting).toEqual({ done: true, value: undefined })
  expect(await locks.elect('a', { signal: AbortSignal.abort() }).next()).toEqual({
    done: true,
    value: undefined,
  })
})

test('other errors end the loop', async () => {
  const { time, locks, other } = world()
  await other.locks.election('a').acquire()
  await expect(time.runUntilSettled(locks.elect('a', { wait: '1s' }).next())).rejects.toMatchObject(
    {
      code: 'WAIT_TIMEOUT',
    },
  )
  expect(await locks.election('a').tryAcquire()).toBeUndefined()
})

test('observers see the leader, and each change within a second', async () => {
  const { time, locks, other } = world()
  const controller = new AbortController()
  const seen: (string | null | undefined)[] = []
  const observing = outcomeOf(
    (async () => {
      for await (const leader of locks.election('a').observe({ signal: controller.signal }))
        seen.push(leader ? leader.owner.label : null)
    })(),
  )
  await time.advance(10)
  const term = await other.locks.election('a').acquire({ label: 'one' })
  await time.advance(1000)
  await term.release()
  await time.advance(1000)
  await other.locks.election('a').acquire()
  await time.advance(1000)
  expect(seen).toEqual([null, 'one', null, undefined])
  controller.abort()
  await time.advance(1)
  expect([observing.settled, observing.error]).toEqual([true, undefined])
})

test('an observer ends when the locks are closed', async () => {
  const { time, locks } = world()
  const observer = locks.election('a').observe()
  await time.runUntilSettled(observer.next())
  const next = observer.next()
  await locks.close()
  expect(await next).toEqual({ done: true, value: undefined })
})

test('run leads while its function runs', async () => {
  const { locks, other } = world()
  const value = await locks.election('a').run({ label: 'here' }, async (term) => {
    term.assertHeld()
    await term.renew()
    expect([term.remainingMs > 20_000, term.waited, term.waitedMs]).toEqual([true, false, 0])
    return (await other.locks.election('a').leader())?.owner.label
  })
  expect(value).toBe('here')
  const term = await locks.election('a').acquire()
  await term[Symbol.asyncDispose]()
  expect(await locks.election('a').leader()).toBeUndefined()
})
