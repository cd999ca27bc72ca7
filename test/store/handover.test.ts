/** The cost of a handover: its requests, and the messages in sequence from release to grant. */

import { describe, expect, test } from 'vitest'
import type { Lease, Locks } from '../../src/index.ts'
import type { AttachedDocument } from '../../src/store/pooled-store.ts'
import { StoreNetwork } from './network.ts'

const MESSAGE_MS = 10

/** Queues a caller, and waits until its client has settled. */
async function join(network: StoreNetwork, locks: Locks): Promise<{ grant: Promise<Lease> }> {
  const grant = locks.acquire('a')
  await network.time.advance(10 * MESSAGE_MS)
  return { grant }
}

async function handOver(network: StoreNetwork, holder: Lease, waiter: { grant: Promise<Lease> }) {
  network.requests.length = 0
  const releasedAt = network.time.now
  void holder.release()
  const lease = await network.runUntilSettled(waiter.grant)
  const messageCount = Math.round((network.time.now - releasedAt) / MESSAGE_MS)
  return { lease, messageCount, requests: network.requests.filter((each) => each !== 'poll') }
}

describe.each([
  { mode: 'change events', hasWatch: true, pollDelayCount: 0 },
  // A release may just miss a poll, which is repeated after its round trip and at most 20 ms.
  { mode: 'polls', hasWatch: false, pollDelayCount: 4 },
])('with $mode', ({ hasWatch, pollDelayCount }) => {
  const setUp = async () => {
    const network = new StoreNetwork({ messageMs: MESSAGE_MS, hasWatch })
    const locks = network.connect()
    return { network, locks, holder: await network.runUntilSettled(locks.acquire('a')) }
  }

  test('a release and the claim of a local waiter share one write', async () => {
    const { network, locks, holder } = await setUp()
    const handover = await handOver(network, holder, await join(network, locks))
    expect([handover.messageCount, handover.requests]).toEqual([2, ['write']])
  })

  test('a handover to a waiter that joined before the hold takes four messages', async () => {
    const { network, holder } = await setUp()
    const first = await join(network, network.connect())
    const second = await join(network, network.connect())
    const { lease } = await handOver(network, holder, first)
    const { messageCount, requests } = await handOver(network, lease, second)
    expect(requests).toEqual(['write', 'write'])
    expect(messageCount).toBeLessThanOrEqual(4 + pollDelayCount)
  })

  test('a handover to a waiter that joined during the hold takes eight messages, and then six', async () => {
    const { network, locks, holder } = await setUp()
    const first = await handOver(network, holder, await join(network, network.connect()))
    expect(first.requests).toEqual(['conflict', 'read', 'write', 'write'])
    expect(first.messageCount).toBeLessThanOrEqual(8 + pollDelayCount)
    const { lease } = await handOver(network, first.lease, await join(network, locks))
    const next = await handOver(network, lease, await join(network, network.connect()))
    expect(next.requests).toEqual(['read', 'write', 'write'])
    expect(next.messageCount).toBeLessThanOrEqual(6 + pollDelayCount)
  })

  test('a lock that is no longer contended returns to two requests', async () => {
    const { network, locks, holder } = await setUp()
    const { lease } = await handOver(network, holder, await join(network, network.connect()))
    await network.runUntilSettled(lease.release())
    await network.runUntilSettled(locks.run('a', () => {}))
    network.requests.length = 0
    await network.runUntilSettled(locks.run('a', () => {}))
    expect(network.requests).toEqual(['write', 'write'])
  })
})

test.each<[string, Partial<AttachedDocument>]>([
  ['stale', { version: 'older' }],
  ['damaged', { value: '{' }],
  ['in an unknown format', { value: '{"format":99,"endsAt":0}' }],
])('a waiter reads before its claim if the attached document is %s', async (_, fields) => {
  const network = new StoreNetwork({ messageMs: MESSAGE_MS, hasWatch: true })
  const holder = await network.runUntilSettled(network.connect().acquire('a'))
  const waiter = network.connect((store) => ({
    watch: (name, onChange) =>
      store.watch!(name, (summary, document) => onChange(summary, { ...document!, ...fields })),
  }))
  const { requests } = await handOver(network, holder, await join(network, waiter))
  expect(requests.slice(-2)).toEqual(['read', 'write'])
})

test.each([1, 2, 3, 4])(
  'a promoted waiter claims at once, while another caller of its client backs off (seed %i)',
  async (seed) => {
    const network = new StoreNetwork({ messageMs: 1, hasWatch: true }, seed)
    const holder = await network.runUntilSettled(network.connect().acquire('a'))
    let isContended = false
    const locks = network.connect((store) => ({
      // A rejected write from the cache would reset the backoff.
      checksDeadline: false,
      compareAndSet: async (request) => !isContended && store.compareAndSet(request),
    }))
    const waiter = await join(network, locks)
    isContended = true
    void locks.acquire('a')
    await network.time.advance(200)
    await network.runUntilSettled(holder.release())
    isContended = false
    const releasedAt = network.time.now
    await network.runUntilSettled(waiter.grant)
    expect(network.time.now - releasedAt).toBeLessThanOrEqual(4)
  },
)

test('the first waiter polls sooner during a short hold, but not during a long one', async () => {
  const network = new StoreNetwork({ messageMs: 0.1, hasWatch: false })
  await network.runUntilSettled(network.connect().acquire('a'))
  void network.connect().acquire('a')
  const countPolls = async (ms: number): Promise<number> => {
    network.requests.length = 0
    await network.time.advance(ms)
    return network.requests.filter((each) => each === 'poll').length
  }
  expect(await countPolls(10)).toBeGreaterThanOrEqual(3)
  await countPolls(70)
  expect(await countPolls(1000)).toBeLessThanOrEqual(50)
  await countPolls(30_000)
  expect(await countPolls(10_000)).toBeLessThanOrEqual(20)
})

test('the staggered polls of waiters behind long holds share a batch every 10 ms', async () => {
  const network = new StoreNetwork({ messageMs: 0.1, hasWatch: false })
  const [holder, waiter] = [network.connect(), network.connect()]
  for (let index = 0; index < 20; index += 1) {
    await network.runUntilSettled(holder.acquire(`name-${index}`))
    void waiter.acquire(`name-${index}`)
    await network.time.advance(7)
  }
  await network.time.advance(200)
  network.requests.length = 0
  await network.time.advance(1000)
  expect(network.requests.filter((each) => each === 'poll').length).toBeLessThanOrEqual(100)
})

describe('after failed polls', () => {
  /** Queues two waiters. The polls of the second fail until it has sent `failureCount` of them. */
  async function setUp(failureCount: number) {
    const network = new StoreNetwork({ messageMs: MESSAGE_MS, hasWatch: false })
    const holder = await network.runUntilSettled(network.connect().acquire('a'))
    const first = await join(network, network.connect())
    const polledAt: number[] = []
    const locks = network.connect((store) => ({
      async readSummaries(names) {
        if (polledAt.push(network.time.now) <= failureCount) throw new Error('connection reset')
        return store.readSummaries!(names)
      },
    }))
    const second = { grant: locks.acquire('a') }
    const waitForPolls = async (count: number): Promise<void> => {
      while (polledAt.length < count) await network.time.advance(MESSAGE_MS)
    }
    return { network, holder, first, second, polledAt, waitForPolls }
  }

  test('a single failure does not delay the handover', async () => {
    const { network, holder, first, second, waitForPolls } = await setUp(1)
    await waitForPolls(1)
    const { lease } = await handOver(network, holder, first)
    const { messageCount } = await handOver(network, lease, second)
    expect(messageCount).toBeLessThanOrEqual(8)
  })

  test('a waiter backs off until a poll succeeds', async () => {
    const { polledAt, waitForPolls } = await setUp(3)
    await waitForPolls(5)
    const intervalsMs = polledAt.slice(1).map((at, index) => Math.round(at - polledAt[index]!))
    // The waiter ahead adds 5 ms, and only the successful poll takes a round trip.
    expect(intervalsMs).toEqual([45, 85, 165, 25 + 2 * MESSAGE_MS])
  })
})
