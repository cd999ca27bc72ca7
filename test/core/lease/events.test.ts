import { afterEach, beforeEach, expect, test } from 'vitest'
import { channels } from '../../../src/core/lease/events.ts'
import { trackOutcome, createWorld } from '../helpers.ts'

let seen: [event: string, message: Record<string, unknown>][]
const note = (message: unknown, event: string | symbol) => {
  seen.push([String(event).slice('holdfast:'.length), message as Record<string, unknown>])
}

beforeEach(() => {
  seen = []
  for (const each of Object.values(channels)) each.subscribe(note)
})

afterEach(() => {
  for (const each of Object.values(channels)) each.unsubscribe(note)
})

test('waiting, holding, renewing and releasing are told', async () => {
  const { time, locks, peer } = createWorld()
  const first = await peer.locks.acquire('a')
  const waiting = trackOutcome(locks.acquire('a'))
  await time.advance(1000)
  await first.release()
  await time.advance(1)
  const lease = waiting.value!
  await time.advance(9999)
  await lease.release()
  const about = { lockName: 'a', kind: 'lock' }
  expect(seen).toMatchObject([
    ['acquire', { ...about, fencingToken: first.fencingToken }],
    ['queued', { ...about, fencingToken: lease.fencingToken, ahead: 1 }],
    ['acquire', { ...about, fencingToken: lease.fencingToken }],
    ['release', { ...about, fencingToken: first.fencingToken, outcome: 'released' }],
    ['renew', { ...about, fencingToken: lease.fencingToken }],
    ['release', { ...about, fencingToken: lease.fencingToken, outcome: 'released' }],
  ])
  expect(seen[2]?.[1]['waitedMs']).toBeCloseTo(1000, 0)
  expect(seen[5]?.[1]['heldMs']).toBeCloseTo(10_000, 0)
})

test('doubt and loss are told, with the reason', async () => {
  const { time, locks } = createWorld({
    plan: (op) => (op === 'renew' ? { lose: 'request' } : undefined),
  })
  const lease = await locks.acquire('a', { ttl: '30s' })
  await time.advance(30_000)
  expect(seen[1]).toMatchObject([
    'suspended',
    { fencingToken: lease.fencingToken, error: { code: 'UNAVAILABLE' } },
  ])
  expect(seen.at(-1)).toMatchObject([
    'lost',
    { fencingToken: lease.fencingToken, reason: 'expired' },
  ])
})

test('giving up is told, with the code of the reason', async () => {
  const { time, locks, peer } = createWorld()
  await peer.locks.acquire('a')
  seen = []
  await locks.tryAcquire('a')
  await time.runUntilSettled(locks.acquire('a', { wait: 10 })).catch(() => {})
  await locks.acquire('a', { signal: AbortSignal.abort() }).catch(() => {})
  await locks.acquire('a', { signal: AbortSignal.abort('text') }).catch(() => {})
  const codes = seen.filter(([event]) => event === 'acquire-failed').map(([, { code }]) => code)
  expect(codes).toEqual(['LOCK_HELD', 'WAIT_TIMEOUT', expect.anything(), 'ABORTED'])
})
