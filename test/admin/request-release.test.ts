import { expect, test } from 'vitest'
import { memory } from '../../src/backends/memory/index.ts'
import type { Locks } from '../../src/index.ts'
import { connect } from '../../src/index.ts'
import type { SimulatedTime } from '../../src/testing/simulated.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'
import { outcomeOf, world } from '../core/helpers.ts'

/** A holder and an operator. */
function scene(): { time: SimulatedTime; holder: Locks; operator: Locks } {
  const time = simulatedTime()
  const store = memory({ clocks: time.runtime() })
  const operator = connect(store, { runtime: time.runtime(), label: 'deploy 7' })
  return { time, holder: connect(store, { runtime: time.runtime() }), operator }
}

test('a holder that listens is asked once, says who asks, and the operator hears of the release', async () => {
  const { time, holder, operator } = scene()
  const lease = await holder.acquire('leader')
  const asked: unknown[] = []
  lease.on('asked', (by) => {
    asked.push(by)
    // The holder finishes its work first.
    time.runtime().after(10_000, () => void lease.release())
  })
  expect(await time.during(operator.askToRelease('leader'))).toBe(true)
  expect(asked).toEqual([expect.stringContaining('deploy 7')])
})

test('a holder that does not release within the wait is left alone', async () => {
  const { time, holder, operator } = scene()
  const lease = await holder.acquire('leader')
  expect(await time.during(operator.askToRelease('leader', { wait: '1m' }))).toBe(false)
  expect(lease.state).toBe('held')
})

test('a holder that has released hears of no more requests', async () => {
  const { time, holder, operator } = scene()
  const lease = await holder.acquire('leader')
  const both = Promise.all([operator.askToRelease('leader'), operator.askToRelease('leader')])
  await time.advance(1000)
  let asked = 0
  lease.on('asked', () => {
    asked += 1
    void lease.release()
  })
  expect(await time.during(both)).toEqual([true, true])
  expect(asked).toBe(1)
})

test('the next holder is not asked, also while the request stands', async () => {
  const { time, holder, operator } = scene()
  const permits = holder.semaphore('gpu', 2)
  const first = await permits.acquire()
  const released = operator.askToRelease('gpu', { kind: 'permits', wait: '1h' })
  await time.advance(1000)
  let asked = 0
  const next = await permits.acquire()
  next.on('asked', () => (asked += 1))
  first.on('asked', () => (asked += 10))
  await time.advance(60_000)
  expect(asked).toBe(10)
  await first.release()
  expect(await time.during(released)).toBe(true)
  expect(next.state).toBe('held')
})

test('the name of a job that is done, and not due yet, is not called free', async () => {
  const { time, holder, operator } = scene()
  void holder.once('report', { every: '10m' }, (lease) => new Promise<void>((done) => lease.on('asked', () => done())))
  await time.settle()
  const asked = outcomeOf(operator.askToRelease('report', { wait: '5m' }))
  await time.advance(2000)
  // It is not due for minutes, so there is nothing to wait for.
  expect(asked.value).toBe(false)
  expect(await time.during(operator.askToRelease('report'))).toBe(false)
})

test('a fence that nobody has is no release', async () => {
  const { holder, operator } = scene()
  await holder.acquire('leader')
  expect(await operator.askToRelease('leader', { fence: 1n })).toBe(false)
})

test('a holder hears of a request for which nobody waits', async () => {
  const { time, holder, operator } = scene()
  const lease = await holder.acquire('leader')
  lease.on('asked', () => void lease.release())
  await time.advance(100)
  expect(await time.during(operator.askToRelease('leader', { wait: 1 }))).toBe(false)
  await time.advance(1000)
  expect(lease.state).toBe('released')
})

test('a holder that begins to listen late is asked all the same', async () => {
  const { time, holder, operator } = scene()
  const lease = await holder.acquire('leader')
  const released = operator.askToRelease('leader')
  await time.advance(1000)
  lease.on('asked', () => void lease.release())
  expect(await time.during(released)).toBe(true)
})

test('only the holder with the given fence is asked', async () => {
  const { time, holder, operator } = scene()
  const permits = holder.semaphore('gpu', 2)
  const [one, two] = [await permits.acquire(), await permits.acquire()]
  for (const lease of [one, two]) lease.on('asked', () => void lease.release())
  expect(await time.during(operator.askToRelease('gpu', { kind: 'permits', fence: two.fence }))).toBe(true)
  expect([one.state, two.state]).toEqual(['held', 'released'])
})

test('nobody holds: there is nothing to wait for', async () => {
  const { operator } = scene()
  expect(await operator.askToRelease('leader')).toBe(true)
})

test('the end of the wait is told at once, though the server is silent', async () => {
  let isSilent = false
  const { time, locks, other } = world({ plan: () => (isSilent ? { lose: 'request', silent: true } : undefined) })
  await other.locks.acquire('leader')
  const released = outcomeOf(locks.askToRelease('leader', { wait: 1000 }))
  await time.advance(500)
  isSilent = true
  await time.advance(600)
  expect(released.value).toBe(false)
})

test('a wrong fence, wait or option is an error', async () => {
  const { operator } = scene()
  await expect(operator.askToRelease('a', { fence: 1 as never })).rejects.toThrow('pass a bigint')
  await expect(operator.askToRelease('a', { wait: Infinity })).rejects.toThrow('wait')
  await expect(operator.askToRelease('a', { until: 1 } as object)).rejects.toThrow("unknown option 'until'")
})
