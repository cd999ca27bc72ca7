import { afterEach, beforeEach, expect, test } from 'vitest'
import { channels } from '../../../src/core/lease/events.ts'
import { trackOutcome, createWorld } from '../../harness/helpers/world.ts'

let events: [event: string, message: Record<string, unknown>][]
const recordEvent = (message: unknown, event: string | symbol) => {
  events.push([String(event).slice('holdfast:'.length), message as Record<string, unknown>])
}

beforeEach(() => {
  events = []
  for (const channel of Object.values(channels)) channel.subscribe(recordEvent)
})

afterEach(() => {
  for (const channel of Object.values(channels)) channel.unsubscribe(recordEvent)
})

test('queueing, acquiring, renewing and releasing emit events', async () => {
  const { time, locks, peer } = createWorld({ ttl: '30s' })
  const first = await peer.locks.acquire('a')
  const waiting = trackOutcome(locks.acquire('a'))
  await time.advance(1000)
  await first.release()
  await time.advance(1)
  const lease = waiting.value!
  await time.advance(9999)
  await lease.release()
  const common = { lockName: 'a', kind: 'lock' }
  expect(events).toMatchObject([
    ['acquire', { ...common, fencingToken: first.fencingToken }],
    ['queued', { ...common, fencingToken: lease.fencingToken, ahead: 1 }],
    ['acquire', { ...common, fencingToken: lease.fencingToken }],
    ['release', { ...common, fencingToken: first.fencingToken, outcome: 'released' }],
    ['renew', { ...common, fencingToken: lease.fencingToken }],
    ['release', { ...common, fencingToken: lease.fencingToken, outcome: 'released' }],
  ])
  expect(events[2]?.[1]['waitedMs']).toBeCloseTo(1000, 0)
  expect(events[5]?.[1]['heldMs']).toBeCloseTo(10_000, 0)
})

test('suspension and loss emit events, with the reason', async () => {
  const { time, locks } = createWorld({
    plan: (op) => (op === 'renew' ? { lose: 'request' } : undefined),
  })
  const lease = await locks.acquire('a', { ttl: '30s' })
  await time.advance(30_000)
  expect(events[1]).toMatchObject([
    'suspended',
    { fencingToken: lease.fencingToken, error: { code: 'UNAVAILABLE' } },
  ])
  expect(events.at(-1)).toMatchObject([
    'lost',
    { fencingToken: lease.fencingToken, reason: 'expired' },
  ])
})

test('a failed acquisition emits an event with its error code', async () => {
  const { time, locks, peer } = createWorld()
  await peer.locks.acquire('a')
  events = []
  await locks.tryAcquire('a')
  await time.runUntilSettled(locks.acquire('a', { wait: 10 })).catch(() => {})
  await locks.acquire('a', { signal: AbortSignal.abort() }).catch(() => {})
  await locks.acquire('a', { signal: AbortSignal.abort('text') }).catch(() => {})
  expect(
    events.filter(([event]) => event === 'acquire-failed').map(([, fields]) => fields),
  ).toMatchObject([
    { code: 'LOCK_BUSY', outcome: 'busy' },
    { code: 'LOCK_BUSY', outcome: 'timeout' },
    { code: 'AbortError', outcome: 'aborted' },
    { code: 'ABORTED', outcome: 'aborted' },
  ])
})
