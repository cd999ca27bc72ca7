import { expect, test } from 'vitest'
import type { RequestRecord, StoredRequest } from '../../../../src/backends/etcd/queue/records.ts'
import { TtlCache } from '../../../../src/backends/etcd/queue/ttl-cache.ts'
import type { Runtime } from '../../../../src/runtime/runtime.ts'

const MINUTE_MS = 60_000
const HOUR_MS = 60 * MINUTE_MS

function createRequest(lease: bigint, leaseTtlMs: number, record?: Partial<RequestRecord>) {
  return { lease, record: { leaseTtlMs, detached: true, heldAt: 1, ...record } } as StoredRequest
}

/** Each lease starts at the server's time 0, and again when the leader changes. */
function createCache() {
  const clocks = { serverMs: 0, monotonicMs: 500, wallMs: 9000 }
  const runtime = { monotonicMs: () => clocks.monotonicMs, wallMs: () => clocks.wallMs } as Runtime
  const client = { runtime, raftTerm: 2 }
  const server = { askedIds: [] as bigint[], beforeReply: (): unknown => undefined }
  const cache = new TtlCache(client, {
    async readRemainingMs({ lease, record }) {
      server.askedIds.push(lease)
      const remainingMs = Math.max(0, record.leaseTtlMs - clocks.serverMs)
      await server.beforeReply()
      return remainingMs
    },
  })
  return {
    cache,
    clocks,
    server,
    advance(ms: number): void {
      clocks.serverMs += ms
      clocks.monotonicMs += ms
      clocks.wallMs += ms
    },
    changeLeader(): void {
      clocks.serverMs = 0
      client.raftTerm += 1
    },
    read(requests: readonly StoredRequest[], name = 'job:report'): Promise<number[]> {
      cache.update(name, requests)
      return Promise.all(requests.map((stored) => cache.readRemainingMs(name, stored)))
    },
  }
}

const hourly = createRequest(1n, HOUR_MS)
const daily = createRequest(2n, 24 * HOUR_MS)

test('etcd is asked once for each detached holder, whose TTL then counts down', async () => {
  const { read, advance, server } = createCache()
  expect(await read([hourly])).toEqual([HOUR_MS])
  for (let minutes = 10; minutes < 60; minutes += 10) {
    advance(10 * MINUTE_MS)
    const elapsedMs = minutes * MINUTE_MS
    expect(await read([hourly, daily])).toEqual([HOUR_MS - elapsedMs, 24 * HOUR_MS - elapsedMs])
  }
  expect(server.askedIds).toEqual([1n, 2n])
})

test('etcd is not asked for a detached holder that this client has appended', async () => {
  const { cache, read, advance, server } = createCache()
  const ordinary = createRequest(3n, HOUR_MS, { detached: undefined })
  await read([daily])
  for (const stored of [hourly, ordinary]) cache.add('job:report', stored)
  advance(10 * MINUTE_MS)
  expect(await read([hourly, ordinary])).toEqual([50 * MINUTE_MS, 50 * MINUTE_MS])
  expect(server.askedIds).toEqual([2n, 3n])
})

test.each([
  ['an ordinary holder', { detached: undefined }],
  ['a detached waiter', { heldAt: undefined }],
])('etcd is asked each time for %s, whose lease is kept alive', async (_, record) => {
  const { read, server } = createCache()
  const requests = [daily, createRequest(3n, HOUR_MS, record)]
  await read(requests)
  await read(requests)
  expect(server.askedIds).toEqual([2n, 3n, 3n])
})

test('etcd is asked again for a holder that has outlasted its countdown', async () => {
  const { read, advance, clocks } = createCache()
  const short = createRequest(3n, 5000)
  await read([short])
  advance(6000)
  clocks.serverMs = 2000
  expect(await read([short])).toEqual([3000])
})

test.each([-HOUR_MS, -800, 800, HOUR_MS])(
  'a step of the wall clock by %d ms does not change the TTL',
  async (stepMs) => {
    const { read, advance, clocks } = createCache()
    await read([daily])
    advance(MINUTE_MS)
    clocks.wallMs += stepMs
    expect(await read([daily])).toEqual([24 * HOUR_MS - MINUTE_MS])
  },
)

test('the time of a system suspend counts', async () => {
  const { read, clocks } = createCache()
  await read([daily])
  clocks.serverMs += HOUR_MS
  clocks.wallMs += HOUR_MS
  expect(await read([daily])).toEqual([23 * HOUR_MS])
})

test('a call that is slow to reach etcd does not shorten the TTL', async () => {
  const { read, server, clocks } = createCache()
  server.beforeReply = () => {
    clocks.monotonicMs += 8000
    clocks.wallMs += 8000
  }
  expect([await read([hourly]), await read([hourly])]).toEqual([[HOUR_MS], [HOUR_MS]])
})

test('a new leader restarts the TTL, also if a reply of the previous one arrives late', async () => {
  const { read, advance, changeLeader, server } = createCache()
  advance(MINUTE_MS)
  await read([hourly])
  const reply = Promise.withResolvers<void>()
  server.beforeReply = () => reply.promise
  const lateRead = read([hourly, daily])
  server.beforeReply = () => {}
  changeLeader()
  expect(await read([hourly, daily])).toEqual([HOUR_MS, 24 * HOUR_MS])
  reply.resolve()
  await lateRead
  expect(await read([hourly, daily])).toEqual([HOUR_MS, 24 * HOUR_MS])
})

test('the cache forgets removed holders, and queues that are no longer read', async () => {
  const { cache, read, advance } = createCache()
  await read([hourly, daily], 'job:started')
  await read([createRequest(3n, HOUR_MS)], 'lock:listed')
  await read([createRequest(4n, HOUR_MS)], 'lock:released')
  expect(cache.size).toBe(4)
  await read([], 'lock:released')
  advance(10 * MINUTE_MS)
  await read([daily], 'job:started')
  expect(cache.size).toBe(2)
  advance(10 * MINUTE_MS)
  await read([daily], 'job:started')
  expect(cache.size).toBe(1)
})
