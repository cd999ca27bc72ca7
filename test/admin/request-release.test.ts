import { expect, test } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { Backend } from '../../src/contract.ts'
import { connect, type Locks } from '../../src/index.ts'
import { type SimulatedTime, simulatedTime } from '../../src/testing/simulated.ts'
import { interceptCommands } from '../harness/helpers/commands.ts'
import { trackOutcome, createWorld } from '../harness/helpers/world.ts'

/** A holder and an operator. */
function setUp(wrap = (backend: Backend) => backend): {
  time: SimulatedTime
  holder: Locks
  operator: Locks
} {
  const time = simulatedTime()
  const store = wrap(memoryBackend({ clocks: time.runtime() }))
  const operator = connect(store, { runtime: time.runtime(), label: 'deploy 7' })
  return { time, holder: connect(store, { runtime: time.runtime() }), operator }
}

test('a holder is notified once, with the requester, and the operator is notified of the release', async () => {
  const { time, holder, operator } = setUp()
  const lease = await holder.acquire('leader')
  const requesters: unknown[] = []
  lease.on('release-requested', (requester) => {
    requesters.push(requester)
    // The holder finishes its work first.
    time.runtime().after(10_000, () => void lease.release())
  })
  expect(await time.runUntilSettled(operator.admin.requestRelease('leader'))).toBe(true)
  expect(requesters).toEqual([expect.stringContaining('deploy 7')])
})

test('a holder that does not release within the wait is left alone', async () => {
  const { time, holder, operator } = setUp()
  const lease = await holder.acquire('leader')
  expect(await time.runUntilSettled(operator.admin.requestRelease('leader', { wait: '1m' }))).toBe(
    false,
  )
  expect(lease.state).toBe('held')
})

test('a holder that has released receives no more requests', async () => {
  const { time, holder, operator } = setUp()
  const lease = await holder.acquire('leader')
  const requests = Promise.all([
    operator.admin.requestRelease('leader'),
    operator.admin.requestRelease('leader'),
  ])
  await time.advance(1000)
  let requestCount = 0
  lease.on('release-requested', () => {
    requestCount += 1
    void lease.release()
  })
  expect(await time.runUntilSettled(requests)).toEqual([true, true])
  expect(requestCount).toBe(1)
})

test('the next holder is not notified, even while the request is pending', async () => {
  const { time, holder, operator } = setUp()
  const semaphore = holder.semaphore('gpu', 2)
  const first = await semaphore.acquire()
  const released = operator.admin.requestRelease('gpu', { kind: 'semaphore', wait: '1h' })
  await time.advance(1000)
  let requestCount = 0
  const next = await semaphore.acquire()
  next.on('release-requested', () => (requestCount += 1))
  first.on('release-requested', () => (requestCount += 10))
  await time.advance(60_000)
  expect(requestCount).toBe(10)
  await first.release()
  expect(await time.runUntilSettled(released)).toBe(true)
  expect(next.state).toBe('held')
})

test('a retained lock is not reported as free', async () => {
  const { time, holder, operator } = setUp()
  const lease = await holder.acquire('report', { ttl: '1h', margin: '9m', maxHold: '1s' })
  lease.on('release-requested', () => {})
  const request = trackOutcome(operator.admin.requestRelease('report', { wait: '5m' }))
  await time.advance(3000)
  // The retention lasts for minutes, so there is nothing to wait for.
  expect(request.value).toBe(false)
  expect(await time.runUntilSettled(operator.admin.requestRelease('report'))).toBe(false)
})

test('a request for an unknown fencing token returns false', async () => {
  const { holder, operator } = setUp()
  await holder.acquire('leader')
  expect(await operator.admin.requestRelease('leader', { fencingToken: 1n })).toBe(false)
})

test('a holder that only polls receives a request whose sender no longer waits', async () => {
  const { time, holder, operator } = setUp((backend) => interceptCommands(backend, {}))
  const lease = await holder.acquire('leader')
  lease.on('release-requested', () => void lease.release())
  await time.advance(100)
  expect(await time.runUntilSettled(operator.admin.requestRelease('leader', { wait: 1 }))).toBe(
    false,
  )
  await time.advance(1000)
  expect(lease.state).toBe('released')
})

test('a holder that adds its listener late still receives the request', async () => {
  const { time, holder, operator } = setUp()
  const lease = await holder.acquire('leader')
  const released = operator.admin.requestRelease('leader')
  await time.advance(1000)
  lease.on('release-requested', () => void lease.release())
  expect(await time.runUntilSettled(released)).toBe(true)
})

test('only the holder with the given fencing token receives the request', async () => {
  const { time, holder, operator } = setUp()
  const semaphore = holder.semaphore('gpu', 2)
  const [first, second] = [await semaphore.acquire(), await semaphore.acquire()]
  for (const lease of [first, second]) lease.on('release-requested', () => void lease.release())
  expect(
    await time.runUntilSettled(
      operator.admin.requestRelease('gpu', {
        kind: 'semaphore',
        fencingToken: second.fencingToken,
      }),
    ),
  ).toBe(true)
  expect([first.state, second.state]).toEqual(['held', 'released'])
})

test('a request for a free lock returns true immediately', async () => {
  const { operator } = setUp()
  expect(await operator.admin.requestRelease('leader')).toBe(true)
})

test('the wait ends on time, even if the server is unresponsive', async () => {
  let isUnresponsive = false
  const { time, locks, peer } = createWorld({
    plan: () => (isUnresponsive ? { lose: 'request', silent: true } : undefined),
  })
  await peer.locks.acquire('leader')
  const released = trackOutcome(locks.admin.requestRelease('leader', { wait: 1000 }))
  await time.advance(500)
  isUnresponsive = true
  await time.advance(600)
  expect(released.value).toBe(false)
})

test('an invalid fencing token, wait or option is rejected', async () => {
  const { operator } = setUp()
  await expect(operator.admin.requestRelease('a', { fencingToken: 1 as never })).rejects.toThrow(
    'pass a bigint',
  )
  await expect(operator.admin.requestRelease('a', { wait: Infinity })).rejects.toThrow('wait')
  await expect(operator.admin.requestRelease('a', { until: 1 } as object)).rejects.toThrow(
    "unknown option 'until'",
  )
})

test('the holder and the operator are notified at once, between two polls', async () => {
  const { time, holder, operator } = setUp()
  const lease = await holder.acquire('leader')
  lease.on('release-requested', () => time.runtime().after(10, () => void lease.release()))
  await time.advance(100)
  expect(await time.runUntilSettled(operator.admin.requestRelease('leader'))).toBe(true)
  expect(time.now).toBeLessThan(115)
})

test.for(['released', 'lost'])(
  'a lease subscribes once it listens, until it is %s',
  async (end) => {
    const counts = { subscriptions: 0, reads: 0 }
    const { time, holder } = setUp((backend) => ({
      ...interceptCommands(backend, {
        inspect({ name }, next) {
          if (name.startsWith('release-request:')) counts.reads += 1
          return next()
        },
      }),
      watch() {
        counts.subscriptions += 1
        return () => void (counts.subscriptions -= 1)
      },
    }))
    await holder.run('brief', (brief) => brief.on('release-requested', () => {}))
    const lease = await holder.acquire('leader', { maxHold: '10s' })
    await time.advance(5000)
    expect(counts).toEqual({ subscriptions: 0, reads: 0 })
    lease.on('release-requested', () => {})
    await time.advance(100)
    expect(counts).toEqual({ subscriptions: 1, reads: 1 })
    if (end === 'lost') await time.advance(10_000)
    await lease.release()
    expect(counts.subscriptions).toBe(0)
  },
)
