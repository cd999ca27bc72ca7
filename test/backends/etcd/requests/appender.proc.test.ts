/** How many transactions and keys it takes to append requests, on a real server. */

import { expect, onTestFinished, test, vi } from 'vitest'
import { EtcdBackend } from '../../../../src/backends/etcd/backend.ts'
import { EtcdClient } from '../../../../src/backends/etcd/grpc/client.ts'
import { EtcdError, GRPC_STATUS } from '../../../../src/backends/etcd/grpc/errors.ts'
import type { MessageInit, Method } from '../../../../src/backends/etcd/grpc/rpc.ts'
import { getPrefixRange } from '../../../../src/backends/etcd/queue/keys.ts'
import { EtcdLeases } from '../../../../src/backends/etcd/queue/leases.ts'
import { DEFAULT_TTL_MS, type LockRequest, MAX_CAPACITY } from '../../../../src/contract.ts'
import { realRuntime } from '../../../../src/runtime/runtime.ts'
import { closeAfterFile, closeAfterTest } from '../../../harness/helpers/cleanup.ts'
import { bindCommands, createRequest } from '../../../harness/helpers/commands.ts'
import { Etcd, readRequestKeyValue } from '../../../harness/servers/etcd.ts'

const { endpoints } = closeAfterFile(await Etcd.start())
const admin = closeAfterFile(new EtcdClient({ endpoints }))

const READER = { weight: 1 }
const PERMIT = { weight: 1, capacity: 100, ttlMs: DEFAULT_TTL_MS }

function createRequests(count: number, name: string, overrides?: Partial<LockRequest>) {
  return Array.from({ length: count }, () => createRequest(name, overrides))
}

/** Creates a backend whose transactions pass through `intercept`. */
function createBackend(
  intercept: (request: unknown, index: number) => unknown = () => {},
  runtime = realRuntime,
) {
  const client = new EtcdClient({ endpoints }, { runtime })
  const call = client.call.bind(client)
  const counts = { transactions: 0, inFlight: 0, roundTrips: 0 }
  vi.spyOn(client, 'call').mockImplementation(async (method, request) => {
    // A transaction without a write is a read, for example of a watched queue.
    if (method !== 'Txn' || !/requestPut|requestDeleteRange/.test(toJson(request)))
      return call(method, request)
    if (counts.inFlight++ === 0) counts.roundTrips += 1
    try {
      await intercept(request, counts.transactions++)
      return await call<Method>(method, request)
    } finally {
      counts.inFlight -= 1
    }
  })
  const backend = closeAfterTest(new EtcdBackend(client))
  const acquireAll = (requests: readonly LockRequest[]) =>
    Promise.all(backend.execute(requests.map((request) => ({ op: 'acquire', request }) as const)))
  return { ...bindCommands(backend), backend, client, acquireAll, counts }
}

function toJson(value: unknown): string {
  return JSON.stringify(value, (_, item: unknown) => (typeof item === 'bigint' ? 0 : item))
}

function getTokens(results: readonly object[]): number[] {
  return results.map((result) => (result as { fencingToken: number }).fencingToken)
}

test('96 free permits take two transactions, and get their tokens in call order', async () => {
  const { acquireAll, counts, inspect } = createBackend()
  const results = await acquireAll(createRequests(96, 'semaphore:free', PERMIT))
  expect(new Set(results.map(({ status }) => status))).toEqual(new Set(['held']))
  expect(counts.transactions).toBe(2)
  const { holders } = (await inspect('semaphore:free'))!
  expect(getTokens(holders)).toEqual(getTokens(results))
  expect(new Set(getTokens(results)).size).toBe(96)
})

test('a group of permits stops at the capacity, counting those of other clients', async () => {
  await createBackend().acquireAll(createRequests(90, 'semaphore:full', PERMIT))
  const results = await createBackend().acquireAll(createRequests(12, 'semaphore:full', PERMIT))
  expect(results.map(({ status }) => status)).toEqual([
    ...Array.from({ length: 10 }, () => 'held'),
    'waiting',
    'waiting',
  ])
})

test('a permit with a long TTL takes one transaction if free, and never joins a full semaphore as a holder', async () => {
  const name = 'semaphore:long'
  const long = { ...PERMIT, weight: PERMIT.capacity - 1, ttlMs: 600_000 }
  const holder = createBackend()
  await holder.acquireAll([createRequest(name, long)])
  expect(holder.counts.transactions).toBe(1)
  const killed = createBackend((_, index) => {
    if (index > 0) throw new EtcdError(GRPC_STATUS.unavailable, 'killed')
  })
  await expect(killed.acquireAll([createRequest(name, long)])).rejects.toThrow('killed')
  expect((await holder.inspect(name))?.waiters).toEqual([])
})

test('a request that is too large or was cancelled does not fail its group', async () => {
  const { backend } = createBackend()
  const requests = createRequests(4, 'semaphore:mixed', PERMIT)
  requests[1] = { ...requests[1]!, metadata: 'x'.repeat(1_800_000) }
  await backend.execute([{ op: 'release', ref: requests[2]!, retainMs: 0, tombstone: true }])[0]
  const results = backend.execute(requests.map((request) => ({ op: 'acquire', request }) as const))
  expect(await Promise.allSettled(results)).toMatchObject([
    { value: { status: 'held' } },
    { reason: { code: 'UNKNOWN' } },
    { value: { status: 'not-found' } },
    { value: { status: 'held' } },
  ])
})

test.each([true, false])(
  'a permit is granted although another client replaces all holders before each attempt (blocking: %s)',
  async (blocking) => {
    const name = `semaphore:busy ${blocking}`
    const otherClient = createBackend()
    let holder = createRequest(name, PERMIT)
    await otherClient.acquire(holder)
    const { acquire } = createBackend(async () => {
      await otherClient.release(holder)
      await otherClient.acquire((holder = createRequest(name, PERMIT)))
    })
    const result = await acquire(createRequest(name, { ...PERMIT, blocking }))
    expect(result).toMatchObject({ status: 'held' })
  },
)

test('a permit takes one transaction, whatever other clients have done since the last one', async () => {
  const name = 'semaphore:shared'
  const otherClient = createBackend()
  const { acquire, counts } = createBackend(() => otherClient.acquire(createRequest(name, PERMIT)))
  for (const request of createRequests(5, name, PERMIT))
    expect(await acquire(request)).toMatchObject({ status: 'held' })
  expect(counts.transactions).toBe(5)
})

test('permits of different weights add up', async () => {
  const name = 'semaphore:weights'
  const acquire = (weight: number) =>
    createBackend().acquire(createRequest(name, { ...PERMIT, weight }))
  for (const weight of [1, 10, 10, 75, 1]) await acquire(weight)
  expect(await acquire(3)).toMatchObject({ status: 'held' })
  expect(await acquire(1)).toMatchObject({ status: 'waiting', ahead: 6 })
})

test.for([DEFAULT_TTL_MS, 600_000])(
  'heavy waiters behind light holders are each put as a holder only once (ttl: %i)',
  async (ttlMs) => {
    const name = `semaphore:heavy-${ttlMs}`
    await createBackend().acquireAll(createRequests(100, name, PERMIT))
    let putCount = 0
    // The backend forgets contention after 3 s, which a busy machine can need for these requests.
    const startedAt = realRuntime.monotonicMs()
    const { acquireAll } = createBackend(
      (transaction) => (putCount += toJson(transaction).split('requestPut').length - 1),
      { ...realRuntime, monotonicMs: () => startedAt },
    )
    await acquireAll(createRequests(20, name, { ...PERMIT, weight: 2, ttlMs }))
    expect(putCount).toBe(40)
  },
)

test('a tryAcquire on a full semaphore writes nothing', async () => {
  await createBackend().acquireAll(createRequests(100, 'semaphore:tried', PERMIT))
  const { acquire, counts } = createBackend()
  const request = createRequest('semaphore:tried', { ...PERMIT, blocking: false })
  expect(await acquire(request)).toMatchObject({ status: 'rejected', reason: 'busy' })
  expect(counts.transactions).toBe(0)
})

test('after a request had to wait, the next one joins as a waiter in one transaction', async () => {
  await createBackend().acquire(createRequest('lock:contended'))
  const { acquire, release, counts } = createBackend()
  const first = createRequest('lock:contended')
  await acquire(first)
  await release(first)
  counts.transactions = 0
  expect(await acquire(createRequest('lock:contended'))).toMatchObject({ status: 'waiting' })
  expect(counts.transactions).toBe(1)
})

test('a waiter is queued although every request that it has seen is gone by then', async () => {
  const otherClient = createBackend()
  let holder = createRequest('lock:moving')
  await otherClient.acquire(holder)
  const { acquire, counts } = createBackend(async () => {
    await otherClient.release(holder)
    await otherClient.acquire((holder = createRequest('lock:moving')))
  })
  expect(await acquire(createRequest('lock:moving'))).toMatchObject({ status: 'waiting', ahead: 1 })
  expect(counts.transactions).toBe(2)
})

test('50 readers take one round trip, also beside the readers of another client', async () => {
  await createBackend().acquireAll(createRequests(3, 'lock:readers', READER))
  const { acquireAll, counts } = createBackend()
  const results = await acquireAll(createRequests(50, 'lock:readers', READER))
  expect(new Set(results.map(({ status }) => status))).toEqual(new Set(['held']))
  expect(new Set(getTokens(results)).size).toBe(50)
  expect(counts.roundTrips).toBe(1)
})

test("a record of a job's log takes a lease and one transaction, and is not read back", async () => {
  const RECORD = { ...READER, blocking: false, detached: true } as const
  const [first, second] = createRequests(2, 'job:report', RECORD) as [LockRequest, LockRequest]
  await createBackend().acquire(first)
  const { acquire, inspect, client } = createBackend()
  await inspect('job:report')
  const { calls } = vi.mocked(client).call.mock
  const callCount = calls.length
  const result = await acquire(second)
  const { holders } = (await inspect('job:report'))!
  expect(calls.slice(callCount).map(([method]) => method)).toEqual(['LeaseGrant', 'Txn', 'Txn'])
  expect(holders.map(({ remainingMs }) => remainingMs > 0)).toEqual([true, true])
  // Another instance finds the record instead of writing a second one.
  expect(getTokens([await createBackend().acquire(second)])).toEqual(getTokens([result]))
  expect((await inspect('job:report'))!.holders).toHaveLength(2)
})

test('a reader does not overtake an earlier one when a writer gets between them', async () => {
  const name = 'lock:reordered'
  const [first, second] = [
    createRequest(name, { ...READER, metadata: 'a' }),
    createRequest(name, READER),
  ]
  const otherClient = createBackend()
  let isDelayed = false
  const { acquireAll, inspect } = createBackend(async (request) => {
    const isFirst = toJson(request).includes([...Buffer.from('"metadata"')].join())
    if (!isFirst || isDelayed) return
    isDelayed = true
    await expect.poll(() => otherClient.inspect(name)).not.toBeNull()
    await otherClient.acquire(createRequest(name))
  })
  const results = await acquireAll([first, second])
  expect(results).toMatchObject([{ status: 'waiting' }, { status: 'waiting' }])
  const { holders, waiters } = (await inspect(name))!
  expect(holders).toMatchObject([{ weight: MAX_CAPACITY }])
  expect(getTokens(waiters)).toEqual(getTokens(results))
})

test('readers get their lock although a short writer splits each of their groups', async () => {
  const name = 'lock:split'
  const otherClient = createBackend()
  const writers: LockRequest[] = []
  const { acquireAll, counts } = createBackend(async (request) => {
    if (toJson(request).includes('requestDeleteRange')) await otherClient.release(writers.at(-1)!)
    const isFirst = toJson(request).includes([...Buffer.from('"metadata"')].join())
    const isGroup = counts.inFlight > 1
    if (!isFirst || !isGroup || writers.length === 5) return
    await expect.poll(() => otherClient.inspect(name)).not.toBeNull()
    writers.push(createRequest(name))
    await otherClient.acquire(writers.at(-1)!)
  })
  const first = createRequest(name, { ...READER, metadata: 'a' })
  const results = await acquireAll([first, createRequest(name, READER)])
  expect(results).toMatchObject([{ status: 'held' }, { status: 'held' }])
  expect(writers).toHaveLength(1)
  // Later readers form a group again.
  counts.roundTrips = 0
  await acquireAll(createRequests(10, name, READER))
  expect(counts.roundTrips).toBe(1)
})

test('100 tryAcquire calls on a busy lock share one transaction', async () => {
  await createBackend().acquire(createRequest('lock:tried'))
  const { acquireAll, counts } = createBackend()
  const results = await acquireAll(createRequests(100, 'lock:tried', { blocking: false }))
  expect(new Set(results.map(({ status }) => status))).toEqual(new Set(['rejected']))
  expect(counts.transactions).toBe(1)
})

test('consecutive acquisitions reuse one key, so that no deleted keys pile up', async () => {
  const { acquire, release } = createBackend()
  const keys = new Set<string | undefined>()
  for (const request of createRequests(20, 'lock:reused')) {
    keys.add(((await acquire(request)) as { key?: string }).key)
    await release(request)
  }
  expect(keys.size).toBe(1)
})

test('a delayed release does not delete the next request with the same key', async () => {
  let proceed = (): void => {}
  const mayProceed = new Promise<void>((resolve) => (proceed = resolve))
  const { acquire, release, renew, counts } = createBackend((_, index) => index === 1 && mayProceed)
  const [first, second] = [createRequest('lock:delayed'), createRequest('lock:delayed')]
  await acquire(first)
  const delayed = release(first)
  await expect.poll(() => counts.transactions).toBe(2)
  expect(await release(first)).toBe(true)
  await acquire(second)
  proceed()
  expect(await delayed).toBe(false)
  expect(await renew(second, 60_000)).toMatchObject({ status: 'held' })
})

test('a key that a restore has brought back is not overwritten', async () => {
  const { acquire, release } = createBackend()
  const [first, second] = [createRequest('lock:restored'), createRequest('lock:restored')]
  await acquire(first)
  const { key, value } = await readRequestKeyValue(admin, first)
  await release(first)
  await admin.call('Put', { key, value })
  expect(await acquire(second)).toMatchObject({ status: 'waiting', ahead: 1 })
  expect((await admin.call('Range', getPrefixRange('holdfast/lock/restored/'))).count).toBe(2)
})

test('two concurrent releases of one request do not give its lease to two others', async () => {
  let proceed = (): void => {}
  const mayProceed = new Promise<void>((resolve) => (proceed = resolve))
  const { acquire, release, acquireAll } = createBackend((_, index) => index === 1 && mayProceed)
  const first = createRequest('lock:released twice')
  await acquire(first)
  const plainRelease = release(first)
  expect(await release(first, 1000)).toBe(true)
  proceed()
  expect(await plainRelease).toBe(true)
  const next = [createRequest('lock:next a'), createRequest('lock:next b')]
  await acquireAll(next)
  const [a, b] = await Promise.all(next.map((request) => readRequestKeyValue(admin, request)))
  expect(a!.lease).not.toBe(b!.lease)
})

test('a cancellation does not free another lock, even if both requests share a lease', async () => {
  const returnToPool = EtcdLeases.prototype.returnToPool
  const poolTwice = vi.spyOn(EtcdLeases.prototype, 'returnToPool')
  poolTwice.mockImplementation(function (this: EtcdLeases, lease) {
    for (const duplicate of [lease, lease]) returnToPool.call(this, duplicate)
  })
  onTestFinished(() => poolTwice.mockRestore())
  let proceed = (): void => {}
  const mayProceed = new Promise<void>((resolve) => (proceed = resolve))
  const { acquire, release, renew, inspect, counts } = createBackend(
    (_, index) => index === 3 && mayProceed,
  )
  const [earlier, held, cancelled] = ['earlier', 'held', 'cancelled'].map((name) =>
    createRequest(`lock:shared ${name}`),
  ) as [LockRequest, LockRequest, LockRequest]
  await acquire(earlier)
  await release(earlier)
  await acquire(held)
  const acquisition = acquire(cancelled)
  await expect.poll(() => counts.transactions).toBe(4)
  await release(cancelled)
  proceed()
  expect(await acquisition).toMatchObject({ status: 'rejected' })
  expect(await inspect(cancelled.name)).toBeNull()
  expect(await renew(held, 60_000)).toMatchObject({ status: 'held' })
})

test('a cancellation deletes the key of an acquire whose reply is still in flight', async () => {
  const client = new EtcdClient({ endpoints })
  const { acquire, release, inspect } = bindCommands(closeAfterTest(new EtcdBackend(client)))
  const request = createRequest('lock:unacknowledged')
  const call = client.call.bind(client)
  let wasReleased: boolean | undefined
  vi.spyOn(client, 'call').mockImplementation(async (method, message) => {
    const response = await call(method, message)
    if (toJson(message).includes('requestPut')) wasReleased = await release(request)
    return response
  })
  expect(await acquire(request)).toMatchObject({ status: 'rejected' })
  expect(wasReleased).toBe(true)
  expect(await inspect(request.name)).toBeNull()
})

test.each(['cancelled', 'retried'])(
  'a detached acquire without a reply leaves no lease behind when it is %s',
  async (followUp) => {
    const ids: bigint[] = []
    const { acquire, release } = createBackend((transaction, index) => {
      if (index > 0) return
      ids.push((transaction as MessageInit<'TxnRequest'>).success![0]!.requestPut!.lease!)
      throw new EtcdError(GRPC_STATUS.unavailable, 'the connection was reset')
    })
    const request = createRequest(`lock:${followUp}`, { detached: true, ttlMs: 30 * 86_400_000 })
    await expect(acquire(request)).rejects.toMatchObject({ code: 'UNAVAILABLE' })
    await (followUp === 'cancelled' ? release(request) : acquire(request))
    expect((await admin.call('LeaseTimeToLive', { id: ids[0]! })).ttl).toBe(-1)
  },
)
