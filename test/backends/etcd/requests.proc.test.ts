/** Entries on a real server, when something unusual happens to their answers, their leases, or the client. */
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, onTestFinished, test, vi } from 'vitest'
import type { RequestRef } from '../../../src/contract.ts'
import { MAX_CAPACITY } from '../../../src/contract.ts'
import { EtcdBackend, EtcdClient } from '../../../src/backends/etcd/index.ts'
import { KeyLayout } from '../../../src/backends/etcd/keys.ts'
import { EtcdLeases } from '../../../src/backends/etcd/leases.ts'
import { Queues } from '../../../src/backends/etcd/queues.ts'
import { LeaseClock } from '../../../src/runtime/lease-clock.ts'
import type { Lease, Locks } from '../../../src/index.ts'
import { connect } from '../../../harness/connect.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { createRandom } from '../../../harness/random.ts'
import { TcpProxy } from '../../../harness/proxies/tcp-proxy.ts'
import { SEED } from '../../helpers/settings.ts'
import {
  Etcd,
  LONG_TIMEOUT,
  connectWithLongTimeout,
  readRequestKeyValue,
} from '../../../harness/servers/etcd.ts'
import { closeAfterFile, closeAfterTest } from '../../helpers/cleanup.ts'
import { acquireDuringOutage } from '../../helpers/outage.ts'
import { bindCommands } from '../../helpers/commands.ts'

const cluster = closeAfterFile(await Etcd.start())
const admin = closeAfterFile(new EtcdClient({ endpoints: cluster.endpoints }))

/** A client and its backend, which end with the test. */
function opened(port = cluster.members[0]!.port) {
  const client = new EtcdClient({ endpoints: [`http://127.0.0.1:${port}`] })
  const backend = closeAfterTest(new EtcdBackend(client))
  return { client, backend, ...bindCommands(backend) }
}

async function wired(): Promise<TcpProxy> {
  return closeAfterTest(await TcpProxy.start(cluster.members[0]!.port))
}

function locksAt(options = {}): Locks {
  return closeAfterTest(
    connectWithLongTimeout(`etcd://127.0.0.1:${cluster.members[0]!.port}`, options),
  )
}

const entryOf = (name: string, info = '') => {
  const times = { ttlMs: 60_000, waiterTtlMs: 60_000, blocking: true }
  return {
    name,
    ownerToken: realRuntime.token(),
    weight: MAX_CAPACITY,
    capacity: MAX_CAPACITY,
    metadata: info,
    ...times,
  }
}
const keys = async () =>
  (
    await admin.call('Range', {
      key: Buffer.from('holdfast/lock/'),
      rangeEnd: Buffer.from('holdfast/queue0'),
    })
  ).kvs

const ways: [string, (locks: Locks) => Promise<Pick<Lease, 'release'>>][] = [
  ['a writer', (locks) => locks.acquire('a')],
  ['a reader', (locks) => locks.readWriteLock('a').readLock().acquire()],
  ['the holder of a permit', (locks) => locks.semaphore('a', 3).acquire()],
]
test.each(ways)(
  '%s asks again when the answer to its acquire was lost, and leaves nothing behind',
  async (_, acquire) => {
    const wire = await wired()
    const locks = connect(opened(wire.port).backend, LONG_TIMEOUT)
    // This gives the process a lease, so that the next request is the join.
    await (await acquire(locks)).release()
    const asked = acquire(locks)
    wire.blackhole('down')
    await expect.poll(keys).not.toEqual([])
    wire.reset()
    wire.heal()
    await (await asked).release()
    expect(await keys()).toEqual([])
  },
)

test('a waiter far behind reads only the front of the queue, and still learns its place, its turn and its force release', async () => {
  const { acquire, renew, release, forceRelease } = opened()
  const entries = Array.from({ length: 30 }, () => entryOf('long'))
  for (const entry of entries) await acquire(entry)
  const [last, evicted] = [entries.at(-1)!, entries.at(-2)!]
  await expect.poll(() => renew(last, 60_000)).toMatchObject({ status: 'waiting', ahead: 29 })
  const { fencingToken } = (await renew(evicted, 60_000)) as { readonly fencingToken: number }
  await forceRelease('long', fencingToken)
  expect(await renew(evicted, 60_000)).toEqual({ status: 'not-found', forceReleased: true })
  for (const entry of entries.slice(0, -2)) await release(entry)
  expect(await renew(last, 60_000)).toMatchObject({ status: 'held' })
  await release(last)
})

test('many waiters are renewed with a few calls, and etcd saves none of them', async () => {
  // On the shared server, the leases of other tests end, and etcd saves that.
  const member = closeAfterTest(await Etcd.start()).members[0]!
  const { backend, client, acquire, release } = opened(member.port)
  const entries = Array.from({ length: 49 }, () => entryOf('crowd'))
  for (const entry of entries) await acquire(entry)
  const saved = async (): Promise<string | undefined> => {
    const metrics = await (await fetch(`${member.endpoint}/metrics`)).text()
    return /^etcd_server_proposals_committed_total (\d+)$/m.exec(metrics)![1]
  }
  const before = await saved()
  const calls = vi.spyOn(client, 'callStreaming')
  const renewals = entries
    .slice(1)
    .map((claim) => ({ op: 'renew', ref: claim, ttlMs: 60_000 }) as const)
  const answers = await Promise.all(backend.execute(renewals))
  expect(answers).toMatchObject(
    renewals.map((_, index) => ({ status: 'waiting', ahead: index + 1 })),
  )
  expect(calls.mock.calls.length).toBeLessThan(12)
  expect(await saved()).toBe(before)
  for (const entry of entries) await release(entry)
})

test('the keep-alive of a short lease waits behind one other at most', async () => {
  const { backend, client, acquire, release } = opened()
  const entries = Array.from({ length: 8 }, (_, index) => ({
    ...entryOf(`short ${index}`),
    ttlMs: 2000,
  }))
  await Promise.all(entries.map((entry) => acquire(entry)))
  const calls = vi.spyOn(client, 'callStreaming')
  await Promise.all(
    backend.execute(entries.map((claim) => ({ op: 'renew', ref: claim, ttlMs: 2000 }) as const)),
  )
  const beats = calls.mock.calls.filter(([method]) => method === 'LeaseKeepAlive')
  expect(Math.max(...beats.map(([, requests]) => requests.length))).toBe(2)
  await Promise.all(entries.map((entry) => release(entry)))
})

test('an acquire needs no second try because the holder that it has seen is gone', async () => {
  const [{ client, acquire, release }, others] = [opened(), opened()]
  const [first, second, third] = [entryOf('moving'), entryOf('moving'), entryOf('moving')]
  await others.acquire(first)
  await others.acquire(second)
  const call = client.call.bind(client)
  let tries = 0
  vi.spyOn(client, 'call').mockImplementation(async (method, request) => {
    // The first try finds the name taken, and brings the queue.
    if ('compare' in request && (tries += 1) === 2) await others.release(first)
    return call(method, request)
  })
  expect(await acquire(third)).toMatchObject({ status: 'waiting', ahead: 1 })
  expect(tries).toBe(2)
  await Promise.all([others.release(second), release(third)])
})

test('a waiter far behind keeps its place when the time of a retained request is over', async () => {
  const { acquire, renew, release } = opened()
  const entries = Array.from({ length: 30 }, () => entryOf('lingers'))
  const last = entries.at(-1)!
  for (const entry of entries) await acquire(entry)
  await release(entries[0]!, 1)
  await sleep(10)
  expect(await renew(last, 60_000)).toMatchObject({ status: 'waiting', ahead: 28 })
  for (const entry of entries.slice(1)) await release(entry)
})

test('with more holders than a waiter reads, it reads them all', async () => {
  const { acquire, renew, release } = opened()
  const entries = Array.from({ length: 22 }, () => ({
    ...entryOf('permits'),
    weight: 1,
    capacity: 20,
  }))
  for (const entry of entries) await acquire(entry)
  const states = async () =>
    (await Promise.all(entries.map((entry) => renew(entry, 60_000)))).map(({ status }) => status)
  expect(await states()).toEqual([
    ...Array.from({ length: 20 }, () => 'held'),
    'waiting',
    'waiting',
  ])
  for (const entry of entries) await release(entry)
})

test('tries that are refused together leave no leases behind', async () => {
  const [holder, locks] = [locksAt(), locksAt()]
  const held = await holder.acquire('tried')
  const leases = async (): Promise<number> =>
    (await cluster.etcdctl(['lease', 'list'])).split('\n').length
  const before = await leases()
  await Promise.all(Array.from({ length: 100 }, () => locks.tryAcquire('tried')))
  expect((await leases()) - before).toBeLessThan(10)
  await held.release()
})

test('calls of one process are served in their order, also when they come one after the other', async () => {
  const [other, locks] = [locksAt(), locksAt()]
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
])('an entry that is too large %s is refused alone, and its neighbours hold', async (_, length) => {
  const entries = [entryOf('small'), entryOf('large', 'x'.repeat(length)), entryOf('other')]
  const { backend, release } = opened()
  const outcomes = backend.execute(
    entries.map((entry) => ({ op: 'acquire', request: entry }) as const),
  )
  const [a, b, c] = await Promise.allSettled(outcomes)
  expect(b).toMatchObject({ status: 'rejected', reason: { code: 'UNKNOWN' } })
  for (const each of [a, c])
    expect(each).toMatchObject({ status: 'fulfilled', value: { status: 'held' } })
  for (const entry of entries) await release(entry)
})

test('values of any size and any bytes come back as they were', async () => {
  const random = createRandom(SEED)
  for (const size of [0, 1, 127, 128, 255, 256, 16_384, 1_000_000]) {
    const value = Buffer.from(Array.from({ length: size }, () => 256 * random()))
    await admin.call('Put', { key: Buffer.from('large'), value })
    const { kvs } = await admin.call('Range', { key: Buffer.from('large') })
    expect(kvs[0]!.value.equals(value)).toBe(true)
  }
})

test('an operator revokes leases: an acquire comes in on a new one, and a renewal finds nothing', async () => {
  const { acquire, release, renew } = opened()
  const [first, next] = [entryOf('gone'), entryOf('gone')]
  await acquire(first)
  const [key] = await keys()
  await release(first)
  await admin.call('LeaseRevoke', { id: key!.lease })
  expect(await acquire(next)).toMatchObject({ status: 'held' })
  for (const { lease: id } of await keys()) await admin.call('LeaseRevoke', { id })
  expect(await renew(next, 60_000)).toMatchObject({ status: 'not-found' })
  expect(await release(next)).toBe(false)
})

test('a holder whose lease is revoked is told long before it would renew it, and nothing stays behind', async () => {
  const locks = locksAt({ ttl: '1h' })
  const lease = await locks.acquire('revoked')
  for (const { lease: id } of await keys()) await admin.call('LeaseRevoke', { id })
  await expect.poll(() => lease.state).toBe('lost')
  expect(lease.signal.reason).toMatchObject({ reason: 'not-found' })
  await locks.run('revoked', () => {})
  await locks.close()
  await expect.poll(keys).toEqual([])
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
  const holder = entryOf('long renewal')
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
  const holder = { ...entryOf('racing renewals'), ttlMs: 3_600_000 }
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
  const owner = locksAt()
  const lease = await owner.acquire('report', { ttl: '1m', margin: '5s', maxHold: 1 })
  await expect.poll(() => lease.state).toBe('lost')
  await owner.close()
  const isFree = async (): Promise<boolean> => {
    const locks = locksAt()
    const next = await locks.tryAcquire('report')
    await locks.close()
    return next !== undefined
  }
  expect(await isFree()).toBe(false)
  // The lock has no waiter that could remove the entry, because each client tries only once.
  await expect.poll(isFree, { timeout: 60_000, interval: 500 }).toBe(true)
})

test('a caller with a wait outlives a member that comes later, and that is away for a while', async () => {
  const late = closeAfterTest(await Etcd.start())
  const [member] = late.members
  await member!.kill()
  const locks = closeAfterTest(connect(`etcd://127.0.0.1:${member!.port}`))
  for (const _ of ['later', 'away']) {
    const lease = await acquireDuringOutage(locks, 'a', () => member!.launch())
    expect(await lease.release()).toBe('released')
    const set = await locks.acquire(['a', 'b'], { wait: '10m' })
    await set.release()
    await member!.kill()
  }
})

test('only a few renewals wait for overdue holders, and the others return at once', async () => {
  const { acquire, renew, release } = opened()
  const holders = Array.from({ length: 10 }, (_, index) => entryOf(`overdue ${index}`))
  const waiters = holders.map(({ name }) => entryOf(name))
  for (const requests of [holders, waiters]) await Promise.all(requests.map(acquire))
  const overdue = vi.spyOn(EtcdLeases.prototype, 'readRemainingMs').mockResolvedValue(0)
  onTestFinished(() => overdue.mockRestore())
  const statuses: string[] = []
  const renewals = waiters.map(async (waiter) =>
    statuses.push((await renew(waiter, 60_000)).status),
  )
  await expect.poll(() => statuses.length).toBeGreaterThanOrEqual(4)
  expect(new Set(statuses)).toEqual(new Set(['waiting']))
  await Promise.all([...renewals, ...holders.map((holder) => release(holder))])
  await Promise.all(waiters.map((waiter) => release(waiter)))
})

test('a renewal that waits for an overdue holder is woken by the watch', async () => {
  // Timers never fire, so only an event can end the wait.
  const after = vi.fn<typeof realRuntime.after>(() => ({ cancel() {} }))
  const runtime = { ...realRuntime, after }
  const client = new EtcdClient({ endpoints: cluster.endpoints }, { runtime })
  const [{ acquire, renew, release }, other] = [
    bindCommands(closeAfterTest(new EtcdBackend(client))),
    opened(),
  ]
  const [holder, waiter] = [entryOf('woken'), entryOf('woken')]
  await other.acquire(holder)
  await acquire(waiter)
  const overdue = vi.spyOn(EtcdLeases.prototype, 'readRemainingMs').mockResolvedValue(0)
  onTestFinished(() => overdue.mockRestore())
  after.mockClear()
  let status: string | undefined
  void renew(waiter, 60_000).then((result) => (status = result.status))
  await vi.waitFor(() => expect(after).toHaveBeenCalled())
  await other.release(holder)
  await expect.poll(() => status).toBe('held')
  await release(waiter)
})

test('the read of a command overtakes the reloading of watched queues', async () => {
  const { client } = opened()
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
  const { client, backend } = opened()
  const call = vi.spyOn(client, 'call')
  const locks = closeAfterTest(connect(backend, LONG_TIMEOUT))
  const options = { detached: true, ttl: '30d' } as const
  const { token } = await locks.acquire('detached', options)
  for (let count = 0; count < 3; count += 1)
    expect(await locks.tryAcquire('detached', options)).toBeUndefined()
  await Promise.all([1, 2, 3, 4].map(() => locks.renew('detached', token, '31d')))
  const next = locks.acquire('detached', options)
  await vi.waitFor(async () => expect((await locks.inspect('detached'))?.waiterCount).toBe(1))
  await locks.release('detached', token)
  await locks.forceRelease('detached', (await next).fencingToken)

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
