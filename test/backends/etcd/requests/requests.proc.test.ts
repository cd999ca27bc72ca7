/** Requests on a real server, with lost replies, revoked leases, long queues and closed clients. */

import { setTimeout as sleep } from 'node:timers/promises'
import { expect, test, vi } from 'vitest'
import { EtcdBackend } from '../../../../src/backends/etcd/backend.ts'
import { EtcdClient } from '../../../../src/backends/etcd/grpc/client.ts'
import { KeyLayout } from '../../../../src/backends/etcd/queue/keys.ts'
import { EtcdLeases } from '../../../../src/backends/etcd/queue/leases.ts'
import { Queues } from '../../../../src/backends/etcd/queue/queues.ts'
import type { RequestRef } from '../../../../src/contract.ts'
import type { Lease, Locks } from '../../../../src/index.ts'
import { LeaseClock } from '../../../../src/runtime/lease-clock.ts'
import { realRuntime } from '../../../../src/runtime/runtime.ts'
import { connect } from '../../../harness/connect.ts'
import { closeAfterFile, closeAfterTest } from '../../../harness/helpers/cleanup.ts'
import { bindCommands, createRequest } from '../../../harness/helpers/commands.ts'
import { acquireDuringOutage } from '../../../harness/helpers/outage.ts'
import { SEED } from '../../../harness/helpers/settings.ts'
import { TcpProxy } from '../../../harness/proxies/tcp-proxy.ts'
import { createRandom } from '../../../harness/random.ts'
import {
  Etcd,
  LONG_TIMEOUT,
  connectWithLongTimeout,
  readRequestKeyValue,
} from '../../../harness/servers/etcd.ts'

const cluster = closeAfterFile(await Etcd.start())
const admin = closeAfterFile(new EtcdClient({ endpoints: cluster.endpoints }))

/** Creates a client and its backend, which close with the test. */
function createBackend(port = cluster.members[0]!.port) {
  const client = new EtcdClient({ endpoints: [`http://127.0.0.1:${port}`] })
  const backend = closeAfterTest(new EtcdBackend(client))
  return { client, backend, ...bindCommands(backend) }
}

async function startProxy(): Promise<TcpProxy> {
  return closeAfterTest(await TcpProxy.start(cluster.members[0]!.port))
}

function connectLocks(options = {}): Locks {
  return closeAfterTest(
    connectWithLongTimeout(`etcd://127.0.0.1:${cluster.members[0]!.port}`, options),
  )
}

const readKeys = async () =>
  (
    await admin.call('Range', {
      key: Buffer.from('holdfast/lock/'),
      rangeEnd: Buffer.from('holdfast/queue0'),
    })
  ).kvs

const ACQUIRE_KINDS: [string, (locks: Locks) => Promise<Pick<Lease, 'release'>>][] = [
  ['a writer', (locks) => locks.acquire('a')],
  ['a reader', (locks) => locks.readWriteLock('a').readLock().acquire()],
  ['the holder of a permit', (locks) => locks.semaphore('a', 3).acquire()],
]
// A retry writes only if its key does not exist. Overwriting the key would report a wrong fencing
// token, and leave a key that blocks the lock.
test.each(ACQUIRE_KINDS)(
  '%s resends its acquire after a lost reply, and leaves no key behind',
  async (_, acquire) => {
    const proxy = await startProxy()
    const locks = connect(createBackend(proxy.port).backend, { ...LONG_TIMEOUT, ttl: '10m' })
    // This gives the client an etcd lease, so that its next call is the acquire. After a tenth of
    // the TTL, it would be a keep-alive.
    await (await acquire(locks)).release()
    const acquiring = acquire(locks)
    proxy.blackhole('down')
    await expect.poll(readKeys).not.toEqual([])
    proxy.reset()
    proxy.heal()
    await (await acquiring).release()
    expect(await readKeys()).toEqual([])
  },
)

test.each(['holder', 'waiter'])(
  'a %s whose key was deleted and then created again is not renewed',
  async (role) => {
    const { acquire, renew, release } = createBackend()
    const [first, request] = [createRequest('recreated'), createRequest('recreated')]
    if (role === 'waiter') await acquire(first)
    await acquire(request)
    const { key, value, lease } = await readRequestKeyValue(admin, request)
    await admin.call('DeleteRange', { key })
    // This is what a late copy of the append writes.
    await admin.call('Put', { key, value, lease })
    await release(first)
    expect(await renew(request, 60_000)).toMatchObject({ status: 'not-found' })
    await admin.call('DeleteRange', { key })
  },
)

test('a waiter far behind learns its position, its grant and its force release', async () => {
  const { acquire, renew, release, forceRelease } = createBackend()
  const requests = Array.from({ length: 30 }, () => createRequest('long'))
  for (const request of requests) await acquire(request)
  const [last, forceReleased] = [requests.at(-1)!, requests.at(-2)!]
  await expect.poll(() => renew(last, 60_000)).toMatchObject({ status: 'waiting', ahead: 29 })
  const { fencingToken } = (await renew(forceReleased, 60_000)) as { readonly fencingToken: number }
  await forceRelease('long', fencingToken)
  expect(await renew(forceReleased, 60_000)).toEqual({ status: 'not-found', forceReleased: true })
  for (const request of requests.slice(0, -2)) await release(request)
  expect(await renew(last, 60_000)).toMatchObject({ status: 'held' })
  await release(last)
})

test('many waiters are renewed with a few calls, and without a Raft proposal', async () => {
  // On the shared server, the leases of other tests expire, which causes proposals.
  const member = closeAfterTest(await Etcd.start()).members[0]!
  const { backend, client, acquire, release } = createBackend(member.port)
  const requests = Array.from({ length: 49 }, () => createRequest('crowd'))
  for (const request of requests) await acquire(request)
  const readProposalCount = async (): Promise<string | undefined> => {
    const metrics = await (await fetch(`${member.endpoint}/metrics`)).text()
    return /^etcd_server_proposals_committed_total (\d+)$/m.exec(metrics)![1]
  }
  const proposalsBefore = await readProposalCount()
  const calls = vi.spyOn(client, 'callStreaming')
  const renewals = requests.slice(1).map((ref) => ({ op: 'renew', ref, ttlMs: 60_000 }) as const)
  const results = await Promise.all(backend.execute(renewals))
  expect(results).toMatchObject(
    renewals.map((_, index) => ({ status: 'waiting', ahead: index + 1 })),
  )
  expect(calls.mock.calls.length).toBeLessThan(12)
  expect(await readProposalCount()).toBe(proposalsBefore)
  for (const request of requests) await release(request)
})

test('the keep-alive of a short lease waits behind one other at most', async () => {
  const { backend, client, acquire, release } = createBackend()
  const requests = Array.from({ length: 8 }, (_, index) => ({
    ...createRequest(`short ${index}`),
    ttlMs: 2000,
  }))
  await Promise.all(requests.map((request) => acquire(request)))
  const calls = vi.spyOn(client, 'callStreaming')
  await Promise.all(
    backend.execute(requests.map((ref) => ({ op: 'renew', ref, ttlMs: 2000 }) as const)),
  )
  const keepAlives = calls.mock.calls.filter(([method]) => method === 'LeaseKeepAlive')
  expect(Math.max(...keepAlives.map(([, requests]) => requests.length))).toBe(2)
  await Promise.all(requests.map((request) => release(request)))
})

test('an acquire needs no further attempt when the holder that it has seen is gone', async () => {
  const [{ client, acquire, release }, otherClient] = [createBackend(), createBackend()]
  const [first, second, third] = [
    createRequest('moving'),
    createRequest('moving'),
    createRequest('moving'),
  ]
  await otherClient.acquire(first)
  await otherClient.acquire(second)
  const call = client.call.bind(client)
  let attemptCount = 0
  vi.spyOn(client, 'call').mockImplementation(async (method, request) => {
    // The first attempt finds the lock held, and returns the queue.
    if ('compare' in request && (attemptCount += 1) === 2) await otherClient.release(first)
    return call(method, request)
  })
  expect(await acquire(third)).toMatchObject({ status: 'waiting', ahead: 1 })
  expect(attemptCount).toBe(2)
  await Promise.all([otherClient.release(second), release(third)])
})

test('a waiter far behind keeps its position when a retained request expires', async () => {
  const { acquire, renew, release } = createBackend()
  const requests = Array.from({ length: 30 }, () => createRequest('lingers'))
  const last = requests.at(-1)!
  for (const request of requests) await acquire(request)
  await release(requests[0]!, 1)
  await sleep(10)
  expect(await renew(last, 60_000)).toMatchObject({ status: 'waiting' })
  expect(await renew(requests[1]!, 60_000)).toMatchObject({ status: 'held' })
  expect(await renew(last, 60_000)).toMatchObject({ status: 'waiting', ahead: 28 })
  for (const request of requests.slice(1)) await release(request)
})

test('a waiter reads all holders, even if they exceed its usual read limit', async () => {
  const { acquire, renew, release } = createBackend()
  const requests = Array.from({ length: 22 }, () => ({
    ...createRequest('permits'),
    weight: 1,
    capacity: 20,
  }))
  for (const request of requests) await acquire(request)
  const getStatuses = async () =>
    (await Promise.all(requests.map((request) => renew(request, 60_000)))).map(
      ({ status }) => status,
    )
  expect(await getStatuses()).toEqual([
    ...Array.from({ length: 20 }, () => 'held'),
    'waiting',
    'waiting',
  ])
  for (const request of requests) await release(request)
})

test('concurrent tryAcquire calls that are rejected leave no leases behind', async () => {
  const [holder, locks] = [connectLocks(), connectLocks()]
  const held = await holder.acquire('tried')
  const countLeases = async (): Promise<number> =>
    (await cluster.etcdctl(['lease', 'list'])).split('\n').length
  const leasesBefore = await countLeases()
  await Promise.all(Array.from({ length: 100 }, () => locks.tryAcquire('tried')))
  expect((await countLeases()) - leasesBefore).toBeLessThan(10)
  await held.release()
})

test('the calls of one process are served in order, even if they start in different ticks', async () => {
  const [other, locks] = [connectLocks(), connectLocks()]
  for (let round = 0; round < 5; round += 1) {
    const first = await other.acquire('ordered')
    const served: number[] = []
    const calls: Promise<unknown>[] = []
    for (let call = 0; call < 6; call += 1) {
      calls.push(locks.run('ordered', () => served.push(call)))
      await sleep(1)
    }
    await first.release()
    await Promise.all(calls)
    expect(served).toEqual([0, 1, 2, 3, 4, 5])
  }
})

test.each([
  ['for a request', 1_800_000],
  ['for a message', 3_000_000],
])(
  'an acquire that is too large %s fails alone, and the rest of its batch is granted',
  async (_, length) => {
    const requests = [
      createRequest('small'),
      createRequest('large', { metadata: 'x'.repeat(length) }),
      createRequest('other'),
    ]
    const { backend, release } = createBackend()
    const outcomes = backend.execute(
      requests.map((request) => ({ op: 'acquire', request }) as const),
    )
    const [a, b, c] = await Promise.allSettled(outcomes)
    expect(b).toMatchObject({ status: 'rejected', reason: { code: 'UNKNOWN' } })
    for (const outcome of [a, c])
      expect(outcome).toMatchObject({ status: 'fulfilled', value: { status: 'held' } })
    for (const request of requests) await release(request)
  },
)

test('values of any size and content round-trip unchanged', async () => {
  const random = createRandom(SEED)
  for (const size of [0, 1, 127, 128, 255, 256, 16_384, 1_000_000]) {
    const value = Buffer.from(Array.from({ length: size }, () => 256 * random()))
    await admin.call('Put', { key: Buffer.from('large'), value })
    const { kvs } = await admin.call('Range', { key: Buffer.from('large') })
    expect(kvs[0]!.value.equals(value)).toBe(true)
  }
})

test('after an operator revokes the leases, an acquire takes a new one, and a renewal finds nothing', async () => {
  const { acquire, release, renew } = createBackend()
  const [first, next] = [createRequest('gone'), createRequest('gone')]
  await acquire(first)
  const [key] = await readKeys()
  await release(first)
  await admin.call('LeaseRevoke', { id: key!.lease })
  expect(await acquire(next)).toMatchObject({ status: 'held' })
  for (const { lease: id } of await readKeys()) await admin.call('LeaseRevoke', { id })
  expect(await renew(next, 60_000)).toMatchObject({ status: 'not-found' })
  expect(await release(next)).toBe(false)
})

test('a holder whose lease is revoked is notified long before its next renewal, and leaves no key', async () => {
  const locks = connectLocks({ ttl: '1h' })
  const lease = await locks.acquire('revoked')
  for (const { lease: id } of await readKeys()) await admin.call('LeaseRevoke', { id })
  await expect.poll(() => lease.state).toBe('lost')
  expect(lease.signal.reason).toMatchObject({ reason: 'not-found' })
  await locks.run('revoked', () => {})
  await locks.close()
  await expect.poll(readKeys).toEqual([])
})

/** Reads the remaining TTL of a request's lease, in seconds. */
async function readTtlSeconds(ref: RequestRef): Promise<number> {
  const { lease: id } = await readRequestKeyValue(admin, ref)
  return (await admin.call('LeaseTimeToLive', { id })).ttl
}

test('after a long renewal, a lease covers the rest of that renewal, and then only the usual ttl', async () => {
  let skippedMs = 0
  const runtime = { ...realRuntime, monotonicMs: () => realRuntime.monotonicMs() + skippedMs }
  const client = new EtcdClient({ endpoints: cluster.endpoints }, { runtime })
  const { acquire, renew, release } = bindCommands(closeAfterTest(new EtcdBackend(client)))
  const holder = createRequest('long renewal')
  await acquire(holder)
  await renew(holder, 3_600_000)
  skippedMs = 3_000_000
  await renew(holder, 60_000)
  expect(await readTtlSeconds(holder)).toSatisfy((ttl: number) => ttl > 500 && ttl <= 600)
  const { lease: id } = await readRequestKeyValue(admin, holder)
  skippedMs = 3_600_000
  await renew(holder, 60_000)
  expect(await readTtlSeconds(holder)).toBeLessThanOrEqual(60)
  await expect.poll(() => admin.call('LeaseTimeToLive', { id })).toMatchObject({ ttl: -1 })
  await release(holder)
})

test('a move to a shorter lease does not undo a concurrent long renewal', async () => {
  let skippedMs = 0
  const runtime = { ...realRuntime, monotonicMs: () => realRuntime.monotonicMs() + skippedMs }
  const client = new EtcdClient({ endpoints: cluster.endpoints }, { runtime })
  const { acquire, renew, release } = bindCommands(closeAfterTest(new EtcdBackend(client)))
  const holder = { ...createRequest('racing renewals'), ttlMs: 3_600_000 }
  await acquire(holder)
  skippedMs = 3_600_000
  const call = client.call.bind(client)
  const spy = vi.spyOn(client, 'call').mockImplementation(async (method, request) => {
    if (method === 'LeaseGrant') {
      spy.mockRestore()
      await renew(holder, 3_600_000)
    }
    return call(method, request)
  })
  await renew(holder, 60_000)
  expect(await readTtlSeconds(holder)).toBeGreaterThan(3500)
  await release(holder)
})

test('a retained lock expires after its client has closed', async () => {
  const owner = connectLocks()
  const lease = await owner.acquire('report', { ttl: '1m', margin: '5s', maxHold: 1 })
  await expect.poll(() => lease.state).toBe('lost')
  await owner.close()
  const isFree = async (): Promise<boolean> => {
    const locks = connectLocks()
    const next = await locks.tryAcquire('report')
    await locks.close()
    return next !== undefined
  }
  expect(await isFree()).toBe(false)
  // The lock has no waiter that could remove the request, because each client tries only once.
  await expect.poll(isFree, { timeout: 60_000, interval: 500 }).toBe(true)
})

test('a caller with a wait outlasts a member that starts late, and an outage', async () => {
  const lateCluster = closeAfterTest(await Etcd.start())
  const [member] = lateCluster.members
  await member!.kill()
  const locks = closeAfterTest(connect(`etcd://127.0.0.1:${member!.port}`))
  for (const _ of ['later', 'away']) {
    const lease = await acquireDuringOutage(locks, 'a', () => member!.launch())
    expect(await lease.release()).toBe('released')
    const multiLease = await locks.acquire(['a', 'b'], { wait: '10m' })
    await multiLease.release()
    await member!.kill()
  }
})

test('the read of a command overtakes the reloading of watched queues', async () => {
  const { client } = createBackend()
  const queues = new Queues(
    client,
    new KeyLayout(),
    new EtcdLeases(client, new LeaseClock(realRuntime)),
  )
  let reloadedCount = 0
  const reloads = Array.from({ length: 2000 }, (_, index) =>
    queues.readInBackground(`watched ${index}`).then(() => (reloadedCount += 1)),
  )
  await queues.read('urgent')
  expect(reloadedCount).toBeLessThan(reloads.length / 2)
  await Promise.all(reloads)
})

test('detached leases leave no etcd lease behind, also after refusals and racing renewals', async () => {
  const { client, backend } = createBackend()
  const call = vi.spyOn(client, 'call')
  const locks = closeAfterTest(connect(backend, LONG_TIMEOUT))
  const options = { detached: true, ttl: '30d' } as const
  const { token } = await locks.acquire('detached', options)
  for (let count = 0; count < 3; count += 1)
    expect(await locks.tryAcquire('detached', options)).toBeUndefined()
  await Promise.all([1, 2, 3, 4].map(() => locks.renew('detached', token, '31d')))
  const next = locks.acquire('detached', options)
  await vi.waitFor(async () => expect((await locks.admin.inspect('detached'))?.waiterCount).toBe(1))
  await locks.release('detached', token)
  await locks.admin.forceRelease('detached', (await next).fencingToken)

  const grants = call.mock.results.filter((_, index) => call.mock.calls[index]![0] === 'LeaseGrant')
  const ids = await Promise.all(
    grants.map(async ({ value }) => ((await value) as { id: bigint }).id),
  )
  expect(ids.length).toBeGreaterThan(8)
  // The leases of waiters and tombstones last for minutes at most.
  for (const id of ids)
    await expect
      .poll(async () => (await admin.call('LeaseTimeToLive', { id })).ttl)
      .toBeLessThan(3600)
})

test('a detached renewal reads the remaining TTL only if it could shorten the lease', async () => {
  const { token } = await connectLocks().acquire('seat', { detached: true, ttl: '10m' })
  const { client, backend } = createBackend()
  const locks = closeAfterTest(connect(backend, LONG_TIMEOUT))
  const call = vi.spyOn(client, 'call')
  const getCalls = async (operation: () => Promise<unknown>): Promise<string> => {
    call.mockClear()
    await operation()
    return call.mock.calls.map(([method]) => method).join(' ')
  }
  for (const ttl of ['10m', '1h'] as const)
    expect(await getCalls(() => locks.renew('seat', token, ttl))).toBe(
      'Txn LeaseGrant Txn LeaseRevoke',
    )
  expect(await getCalls(() => locks.renew('seat', token, '1m'))).toBe(
    'Txn LeaseTimeToLive LeaseGrant Txn LeaseRevoke',
  )
  expect((await locks.admin.inspect('seat'))?.holders[0]?.remainingMs).toBeGreaterThan(600_000)
  expect(await getCalls(() => locks.release('seat', token))).toBe('Txn Txn LeaseRevoke')
})
