/** A caller that waits for more than a few seconds is told who holds the lock. */

import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { expect, onTestFinished, test } from 'vitest'
import type { HoldfastEvents, Locks } from '../../src/index.ts'
import { TIMED_OUT } from '../harness/helpers/busy-errors.ts'
import { trackOutcome, collectWarnings, createWorld } from '../harness/helpers/world.ts'

type SlowAcquireEvent = HoldfastEvents['holdfast:slow-acquire']

function collectSlowAcquires(): SlowAcquireEvent[] {
  const events: SlowAcquireEvent[] = []
  const listener = (event: unknown): void => void events.push(event as SlowAcquireEvent)
  subscribe('holdfast:slow-acquire', listener)
  onTestFinished(() => void unsubscribe('holdfast:slow-acquire', listener))
  return events
}

const createJob = (locks: Locks) => locks.job('a', { cron: '@daily' }, () => {})

test('a hundred waiters get one warning, which names the holder, and the error at the end does, too', async () => {
  const warnings = collectWarnings()
  const { time, locks, peer } = createWorld()
  await peer.locks.acquire('build', { maxHold: Infinity })
  const waiting = Array.from({ length: 100 }, () =>
    trackOutcome(locks.acquire('build', { wait: '5m' })),
  )
  for (let index = 0; index < 100; index += 1) trackOutcome(locks.acquire('build'))
  await time.advance(4900)
  expect(warnings).toEqual([])
  await time.advance(400_000)
  const { pid } = peer.runtime.identity
  expect(warnings).toEqual([
    expect.stringMatching(
      `^HOLDFAST_SLOW_ACQUIRE: waiting for build: .*; held 5s by .* pid ${pid}.*\n.* set the option wait`,
    ),
  ])
  const holder = expect.stringContaining(`pid ${pid}`) as string
  for (const { error } of waiting)
    expect(error).toMatchObject({ ...TIMED_OUT, holder, message: holder })
})

test('a subscriber gets an event every minute instead, with the position in the queue', async () => {
  const warnings = collectWarnings()
  const events = collectSlowAcquires()
  const { time, locks, peer } = createWorld()
  const holder = await peer.locks.acquire('settings', { maxHold: Infinity })
  for (let index = 0; index < 2; index += 1) void locks.acquire('settings')
  await time.advance(70_000)
  expect(warnings).toEqual([])
  expect(events.map(({ position, waiters }) => `${position} of ${waiters}`).slice(0, 2)).toEqual([
    '1 of 2',
    '2 of 2',
  ])
  expect(events).toHaveLength(4)
  expect(events[0]!.message).toContain(`by ${String(events[0]!.holders[0]!.owner)}, lease`)
  await holder.release()
  await time.advance(200_000)
  // The first one holds now, and only the second one goes on waiting.
  expect(
    events.slice(4).every(({ message }) => message.startsWith('waiting for settings: 1st of 1')),
  ).toBe(true)
})

test('a holder that has stopped renewing is reported as such', async () => {
  const events = collectSlowAcquires()
  const { time, locks, peer } = createWorld()
  await peer.locks.acquire('a', { ttl: '10m' })
  peer.runtime.kill()
  void locks.acquire('a')
  await time.advance(400_000)
  expect(events.at(-1)!.message).toMatch(
    /\n.* has not renewed for \dm \d\ds: crashed, paused or partitioned; its lease expires in \dm \d\ds$/,
  )
})

test('behind a holder that has just exited, the warning and the error say when its lease expires', async () => {
  const warnings = collectWarnings()
  const { time, locks, peer } = createWorld()
  await peer.locks.acquire('a', { ttl: '30s' })
  peer.runtime.kill()
  const timeout = locks.acquire('a', { wait: '10s' }).catch((error: Error) => error.message)
  const stopWaiting = new AbortController()
  trackOutcome(locks.acquire('a', { signal: stopWaiting.signal }))
  await time.advance(10_000)
  stopWaiting.abort()
  const hint = 'Its lease expires in 20 s unless it is renewed.'
  expect(warnings).toEqual([expect.stringContaining('lease 25s')])
  expect(await timeout).toContain(hint)
  await expect(time.runUntilSettled(locks.acquire('a', { wait: 0 }))).rejects.toThrow(hint)
})

test('the error of a full semaphore gives the expiry of the holder that it names', async () => {
  const { time, locks, peer } = createWorld()
  await peer.locks.semaphore('a', 2).acquire({ ttl: '30s', label: 'first' })
  await peer.locks.semaphore('a', 2).acquire({ ttl: '5s' })
  await expect(time.runUntilSettled(locks.semaphore('a', 2).acquire({ wait: 0 }))).rejects.toThrow(
    /\(first\).* Its lease expires in 30 s/,
  )
})

test.for(['locks', 'peer'] as const)(
  'ordinary contention with %s is blamed on neither a crash nor a missing release',
  async (holder) => {
    const warnings = collectWarnings()
    const { time, locks, peer } = createWorld()
    await (holder === 'peer' ? peer.locks : locks).acquire('a')
    const getMessage = (wait: number) =>
      locks.acquire('a', { wait }).catch((error: Error) => error.message)
    const errors = Promise.all([getMessage(0), getMessage(10_000)])
    trackOutcome(locks.acquire('a'))
    await time.advance(10_000)
    const messages = [...(await errors), ...warnings]
    expect(messages).toHaveLength(3)
    expect(messages).not.toContainEqual(expect.stringMatching(/crash|missing|restart/))
  },
)

test('a job that has succeeded does not block its lock', async () => {
  const events = collectSlowAcquires()
  const { time, locks, peer } = createWorld()
  await peer.locks.job('a', { cron: '@daily' }, () => {}).run()
  expect((await locks.acquire('a')).waited).toBe(false)
  await time.advance(6000)
  expect(events).toEqual([])
})

test('candidates of an election stand by for days, without a warning', async () => {
  const warnings = collectWarnings()
  const { time, locks, peer } = createWorld()
  await peer.locks.election('leader').acquire()
  void locks.election('leader').acquire()
  await time.advance(600_000)
  expect(warnings).toEqual([])
})

test.for<[string, number, (locks: Locks) => Promise<unknown>]>([
  ['a finite wait', 0, (locks) => locks.acquire('a', { wait: '1m' })],
  ['a multi-lock with a finite wait', 0, (locks) => locks.acquire(['0', 'a'], { wait: '1m' })],
  ['a job with a finite wait', 0, (locks) => createJob(locks).run({ wait: '1m' })],
  ['a semaphore', 0, (locks) => locks.semaphore('a', 1).acquire()],
  ['wait: Infinity', 1, (locks) => locks.acquire('a', { wait: Infinity })],
  ['a signal', 1, (locks) => locks.acquire('a', { signal: new AbortController().signal })],
  ['a multi-lock', 1, (locks) => locks.acquire(['0', 'a'])],
  ['a job with wait: Infinity', 1, (locks) => createJob(locks).run({ wait: Infinity })],
])('behind a holder, %s causes %i warnings, and an event', async ([, count, call]) => {
  const warnings = collectWarnings()
  const { time, locks, peer } = createWorld()
  await peer.locks.acquire('a', { maxHold: Infinity })
  await peer.locks.semaphore('a', 1).acquire({ maxHold: Infinity })
  trackOutcome(call(locks))
  await time.advance(30_000)
  expect(warnings).toEqual(Array(count).fill(expect.stringMatching(/^HOLDFAST_SLOW_ACQUIRE/)))
  const events = collectSlowAcquires()
  await time.advance(28_000)
  expect(events).toHaveLength(1)
})

test('the default wait of a client counts as declared, unless the call lifts it', async () => {
  const warnings = collectWarnings()
  const { time, locks, peer } = createWorld({ wait: '1m' })
  await peer.locks.acquire('a', { maxHold: Infinity })
  trackOutcome(locks.acquire('a'))
  await time.advance(10_000)
  expect(warnings).toEqual([])
  trackOutcome(locks.acquire('a', { wait: Infinity }))
  await time.advance(10_000)
  expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_SLOW_ACQUIRE/)])
})

test('an unresponsive server causes one warning for all names, and none if the error says the same', async () => {
  const warnings = collectWarnings()
  const { time, locks } = createWorld({ plan: () => ({ lose: 'request' }) })
  const defaultWait = trackOutcome(locks.acquire('a'))
  await time.advance(10_000)
  expect([defaultWait.settled, warnings]).toEqual([true, []])
  for (const name of ['a', 'b', 'c']) void locks.acquire(name, { wait: '5m' }).catch(() => {})
  await time.advance(200_000)
  expect(warnings).toEqual([
    expect.stringMatching(/^HOLDFAST_SLOW_ACQUIRE: .* the server \(memory\) is unavailable: /),
  ])
})
