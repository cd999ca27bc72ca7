import { expect, test } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { Locks } from '../../src/index.ts'
import { connect } from '../../src/index.ts'
import type { SimulatedTime } from '../../src/testing/simulated.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'
import { trackOutcome, createWorld } from '../core/helpers.ts'

/** A holder and an operator. */
function scene(): { time: SimulatedTime; holder: Locks; operator: Locks } {
  const time = simulatedTime()
  const store = memoryBackend({ clocks: time.runtime() })
  const operator = connect(store, { runtime: time.runtime(), label: 'deploy 7' })
  return { time, holder: connect(store, { runtime: time.runtime() }), operator }
}

test('a holder that listens is asked once, says who asks, and the operator hears of the release', async () => {
  const { time, holder, operator } = scene()
  const lease = await holder.acquire('leader')
  const asked: unknown[] = []
  lease.on('release-requested', (by) => {
    asked.push(by)
    // The holder finishes its work first.
    time.runtime().after(10_000, () => void lease.release())
  })
  expect(await time.runUntilSettled(operator.requestRelease('leader'))).toBe(true)
  expect(asked).toEqual([expect.stringContaining('deploy 7')])
})

test('a holder that does not release within the wait is left alone', async () => {
  const { time, holder, operator } = scene()
  const lease = await holder.acquire('leader')
  expect(await time.runUntilSettled(operator.requestRelease('leader', { wait: '1m' }))).toBe(false)
  expect(lease.state).toBe('held')
})

test('a holder that has released hears of no more requests', async () => {
  const { time, holder, operator } = scene()
  const lease = await holder.acquire('leader')
  const both = Promise.all([operator.requestRelease('leader'), operator.requestRelease('leader')])
  await time.advance(1000)
  let asked = 0
  lease.on('release-requested', () => {
    asked += 1
    void lease.release()
  })
  expect(await time.runUntilSettled(both)).toEqual([true, true])
  expect(asked).toBe(1)
})

test('the next holder is not asked, also while the request stands', async () => {
  const { time, holder, operator } = scene()
  const permits = holder.semaphore('gpu', 2)
  const first = await permits.acquire()
  const released = operator.requestRelease('gpu', { kind: 'semaphore', wait: '1h' })
  await time.advance(1000)
  let asked = 0
  const next = await permits.acquire()
  next.on('release-requested', () => (asked += 1))
  first.on('release-requested', () => (asked += 10))
  await time.advance(60_000)
  expect(asked).toBe(10)
  await first.release()
  expect(await time.runUntilSettled(released)).toBe(true)
  expect(next.state).toBe('held')
})

test('a retained lock is not reported as free', async () => {
  const { time, holder, operator } = scene()
  const lease = await holder.acquire('report', { ttl: '1h', margin: '9m', maxHold: '1s' })
  lease.on('release-requested', () => {})
  const asked = trackOutcome(operator.requestRelease('report', { wait: '5m' }))
  await time.advance(3000)
  // The retention lasts for minutes, so there is nothing to wait for.
  expect(asked.value).toBe(false)
  expect(await time.runUntilSettled(operator.requestRelease('report'))).toBe(false)
})

test('a fence that nobody has is no release', async () => {
  const { holder, operator } = scene()
  await holder.acquire('leader')
  expect(await operator.requestRelease('leader', { fencingToken: 1n })).toBe(false)
})

test('a holder hears of a request for which nobody waits', async () => {
  const { time, holder, operator } = scene()
  const lease = await holder.acquire('leader')
  lease.on('release-requested', () => void lease.release())
  await time.advance(100)
  expect(await time.runUntilSettled(operator.requestRelease('leader', { wait: 1 }))).toBe(false)
  await time.advance(1000)
  expect(lease.state).toBe('released')
})

test('a holder that begins to listen late is asked all the same', async () => {
  const { time, holder, operator } = scene()
  const lease = await holder.acquire('leader')
  const released = operator.requestRelease('leader')
  await time.advance(1000)
  lease.on('release-requested', () => void lease.release())
  expect(await time.runUntilSettled(released)).toBe(true)
})

test('only the holder with the given fence is asked', async () => {
  const { time, holder, operator } = scene()
  const permits = holder.semaphore('gpu', 2)
  const [one, two] = [await permits.acquire(), await permits.acquire()]
  for (const lease of [one, two]) lease.on('release-requested', () => void lease.release())
  expect(
    await time.runUntilSettled(
      operator.requestRelease('gpu', { kind: 'semaphore', fencingToken: two.fencingToken }),
    ),
  ).toBe(true)
  expect([one.state, two.state]).toEqual(['held', 'released'])
})

test('nobody holds: there is nothing to wait for', async () => {
  const { operator } = scene()
  expect(await operator.requestRelease('leader')).toBe(true)
})

test('the end of the wait is told at once, though the server is silent', async () => {
  let isSilent = false
  const { time, locks, peer } = createWorld({
    plan: () => (isSilent ? { lose: 'request', silent: true } : undefined),
  })
  await peer.locks.acquire('leader')
  const released = trackOutcome(locks.requestRelease('leader', { wait: 1000 }))
  await time.advance(500)
  isSilent = true
  await time.advance(600)
  expect(released.value).toBe(false)
})

test('a wrong fence, wait or option is an error', async () => {
  const { operator } = scene()
  await expect(operator.requestRelease('a', { fencingToken: 1 as never })).rejects.toThrow(
    'pass a bigint',
  )
  await expect(operator.requestRelease('a', { wait: Infinity })).rejects.toThrow('wait')
  await expect(operator.requestRelease('a', { until: 1 } as object)).rejects.toThrow(
    "unknown option 'until'",
  )
})
