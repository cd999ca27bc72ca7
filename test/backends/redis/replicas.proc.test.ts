/** With the option `replicas`, a grant counts only if the replicas have it. */

import { spawn } from 'node:child_process'
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { once } from 'node:events'
import { Cluster, Redis } from 'ioredis'
import { createClient } from 'redis'
import { afterEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import { adaptClient } from '../../../src/backends/redis/drivers/index.ts'
import {
  createRedisBackendFromUrl,
  redis,
  type RedisLike,
} from '../../../src/backends/redis/index.ts'
import { createClientForLocation } from '../../../src/backends/redis/topology/connection-factory.ts'
import { parseRedisUrl } from '../../../src/backends/redis/url.ts'
import type { Locks } from '../../../src/index.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { connect, type TestOptions } from '../../harness/connect.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { DAILY } from '../../harness/helpers/jobs.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { ReplicaGroup, sendCommand } from '../../harness/servers/redis-groups.ts'
import { expectReleasedBeforeExit } from './exit.ts'

/** The timeout for a healthy replica. A request with a broken one takes this long. */
const REPLICA_TIMEOUT = { replicaTimeoutMs: 3000 } as const
const LONG_TIMEOUT = { requestTimeoutMs: 60_000 } as const

const group = closeAfterFile(await ReplicaGroup.start())
const admin = closeAfterFile(new Redis(group.primary.port))
afterEach(() => group.heal())

function createBackend(url: string, replicas: number, replicaTimeoutMs: number): RedisBackend {
  return new RedisBackend(
    createClientForLocation(parseRedisUrl(url)),
    { replicas },
    { replicaTimeoutMs },
  )
}

function connectLocks(url: string, options: TestOptions = {}): Locks {
  const { replicas = 0 } = parseRedisUrl(url)
  return closeAfterTest(
    connect(createBackend(url, replicas, REPLICA_TIMEOUT.replicaTimeoutMs), {
      ...LONG_TIMEOUT,
      ...options,
    }),
  )
}

/** Connects through a client that stays open until the locks are closed. */
function connectThrough(client: RedisLike & { on: Redis['on'] }, end: () => void): Locks {
  client.on('error', () => {})
  const locks = connect(
    new RedisBackend(adaptClient(client), { replicas: 1 }, REPLICA_TIMEOUT),
    LONG_TIMEOUT,
  )
  onTestFinished(async () => {
    await locks.close()
    end()
  })
  return locks
}

function connectIoRedis(options: object = {}): Locks {
  const client = new Redis(group.primary.port, options)
  return connectThrough(client, () => client.disconnect())
}

async function connectNodeRedis(): Promise<Locks> {
  const client = createClient({ url: group.primary.url })
  await client.connect()
  return connectThrough(client as never, () => client.destroy())
}

/** Returns a function that says whether the promise has settled. */
function trackSettled(work: Promise<unknown>): () => boolean {
  let isSettled = false
  const settle = (): void => void (isSettled = true)
  work.then(settle, settle)
  return () => isSettled
}

/** Kills the connection that is blocked in WAIT. Returns the number of killed connections. */
async function killBlocked(): Promise<unknown> {
  const clients = String(await admin.call('CLIENT', 'LIST'))
  const blocked = clients.split('\n').find((line) => /\bflags=b\b/.test(line))
  const id = /\bid=(\d+)/.exec(blocked ?? '')?.[1]
  return id === undefined ? 0 : admin.call('CLIENT', 'KILL', 'ID', id)
}

const unreplicated = { code: 'NOT_REPLICATED', message: expect.stringContaining('0 of 1 replicas') }

describe.each([
  ['through a URL', async () => connectLocks(`${group.primary.url}?replicas=1`)],
  ['through ioredis', async () => connectIoRedis()],
  [
    'through ioredis with auto-pipelining',
    async () => connectIoRedis({ enableAutoPipelining: true }),
  ],
  ['through node-redis', connectNodeRedis],
])('%s', (_, open) => {
  test('while a replica is paused, grants fail and are rolled back, and locks work again when it resumes', async () => {
    const locks = await open()
    const [replica] = group.replicas
    expect(await (await locks.acquire('x')).release()).toBe('released')
    const lease = await locks.acquire('kept')
    replica!.freeze()
    const attempts = ['x', 'y'].map((name) => locks.tryAcquire(name))
    await Promise.all(
      attempts.map((attempt) => expect(attempt).rejects.toMatchObject(unreplicated)),
    )
    // A rejection needs no replica.
    expect(await locks.tryAcquire('kept')).toBeUndefined()
    for (const name of ['x', 'y'])
      await expect.poll(() => locks.admin.inspect(name)).toBeUndefined()
    replica!.thaw()
    await lease.renew()
    expect(await lease.release()).toBe('released')
    expect(await (await locks.acquire('x')).release()).toBe('released')
  })

  test('an acquire fails if its connection is lost during WAIT', async () => {
    const locks = await open()
    await (await locks.acquire('x')).release()
    group.proxies[0]!.blackhole()
    const outcome = locks.tryAcquire('x').catch((error: unknown) => error)
    await expect.poll(killBlocked).toBe(1)
    // The acquire is resent over a new connection. If time remains, it waits for the replica again.
    expect(await outcome).toMatchObject({
      code: expect.stringMatching(/UNAVAILABLE|NOT_REPLICATED/),
    })
  })
})

test('the silence during a WAIT causes no reset, so the caller learns of the replica', async () => {
  const backend = createBackend(group.primary.url, 1, REPLICA_TIMEOUT.replicaTimeoutMs)
  // Without a reason, the client resets its connections after a quarter of the request timeout.
  const locks = closeAfterTest(connect(backend, { requestTimeoutMs: 8000 }))
  await locks.run('x', () => {})
  const reset = vi.spyOn(backend, 'resetConnections')
  group.replicas[0]!.freeze()
  await expect(locks.tryAcquire('x')).rejects.toMatchObject(unreplicated)
  expect(reset).not.toHaveBeenCalled()
})

test('a WAIT that the client has given up fails with the reason for that', async () => {
  const backend = closeAfterTest(createBackend(group.primary.url, 1, 600_000))
  const request = { name: 'lock:given-up', ownerToken: 'a', weight: 1, capacity: 1 }
  const terms = { ttlMs: 60_000, waiterTtlMs: 60_000, blocking: false }
  const acquire = () => backend.execute([{ op: 'acquire', request: { ...request, ...terms } }])[0]!
  await acquire()
  group.replicas[0]!.freeze()
  const outcome = acquire()
  await expect.poll(() => backend.getActivity()?.requests?.[0]?.expectedMs).toBeGreaterThan(0)
  backend.resetConnections(false)
  await expect(outcome).rejects.toThrow('the server did not reply')
})

test('a waiter that is promoted while the replica is partitioned holds only after replication', async () => {
  const locks = connectLocks(`${group.primary.url}?replicas=1`, { waiterTtlMs: 60_000 })
  const first = await locks.acquire('x')
  const next = locks.acquire('x')
  const isGranted = trackSettled(next)
  await expect.poll(async () => (await locks.admin.inspect('x'))?.waiters.length).toBe(1)
  const countWaitCalls = async (): Promise<number> =>
    Number(/cmdstat_wait:calls=(\d+)/.exec(await admin.info('commandstats'))?.[1] ?? 0)
  const waitsBefore = await countWaitCalls()
  group.proxies[0]!.blackhole()
  expect(await first.release()).toBe('released')
  // The primary promotes the waiter and notifies it. The waiter renews, and learns that the replica
  // lacks the grant. Since Redis 7.2, a blocking command is counted when it ends, here after a
  // second.
  await expect.poll(countWaitCalls).toBeGreaterThan(waitsBefore)
  expect((await locks.admin.inspect('x'))?.holders).toHaveLength(1)
  expect(isGranted()).toBe(false)
  group.proxies[0]!.heal()
  expect(await (await next).release()).toBe('released')
})

test.each([1, 3])(
  '%i leases are suspended while renewals are not replicated, and held again afterwards',
  async (count) => {
    const locks = connectLocks(`${group.primary.url}?replicas=1`)
    const names = Array.from({ length: count }, (_, index) => `x${index}`)
    const leases = await Promise.all(names.map((name) => locks.acquire(name, { ttl: '20s' })))
    const states = (): string[] => leases.map(({ state }) => state)
    for (const lease of leases) await lease.renew()
    const suspensionCodes: unknown[] = []
    const onSuspended = (event: unknown): void =>
      void suspensionCodes.push((event as { error: { code: string } }).error.code)
    subscribe('holdfast:suspended', onSuspended)
    onTestFinished(() => void unsubscribe('holdfast:suspended', onSuspended))
    group.proxies[0]!.blackhole()
    await expect.poll(states).toEqual(names.map(() => 'suspended'))
    group.proxies[0]!.heal()
    await expect.poll(states).toEqual(names.map(() => 'held'))
    expect(suspensionCodes).toContain('NOT_REPLICATED')
  },
)

test('releases and renewals continue while an acquire waits for replicas', async () => {
  const backend = createBackend(group.primary.url, 1, 30_000)
  const locks = closeAfterTest(connect(backend, { requestTimeoutMs: 30_000 }))
  const [kept, forceReleased] = [await locks.acquire('kept'), await locks.acquire('evicted')]
  group.proxies[0]!.blackhole()
  const acquiring = locks.acquire('x')
  const isGranted = trackSettled(acquiring)
  await expect.poll(async () => (await locks.admin.inspect('x'))?.holders.length).toBe(1)
  expect(await kept.release()).toBe('released')
  expect(await locks.admin.forceRelease('evicted', forceReleased.fencingToken)).toBe(true)
  await expect(forceReleased.renew()).rejects.toMatchObject({ code: 'LEASE_LOST' })
  expect(isGranted()).toBe(false)
  group.proxies[0]!.heal()
  expect(await (await acquiring).release()).toBe('released')
})

test('a job waits until a replica has its record, and warns if none has confirmed it', async () => {
  const group = closeAfterTest(await ReplicaGroup.start())
  const warnings: string[] = []
  const onWarning = ({ message }: Error): void => void warnings.push(message)
  process.on('warning', onWarning)
  onTestFinished(() => void process.off('warning', onWarning))
  const locks = closeAfterTest(connect(createBackend(group.primary.url, 1, 500), { ttl: '10s' }))
  const runWithoutReplica = (name: string): Promise<unknown> =>
    locks.job(name, DAILY, () => group.proxies[0]!.blackhole()).run()
  const lateRun = runWithoutReplica('late')
  const hasReturned = trackSettled(lateRun)
  const observer = closeAfterTest(connect(group.primary.url))
  await expect
    .poll(async () => (await observer.admin.inspectJob('late'))?.lastSuccess)
    .toBeDefined()
  expect(hasReturned()).toBe(false)
  group.proxies[0]!.heal()
  expect(await lateRun).toMatchObject({ status: 'ran' })
  expect(await runWithoutReplica('never')).toMatchObject({ status: 'ran' })
  await expect
    .poll(() => warnings)
    .toEqual([expect.stringMatching(/^"never" has succeeded, but .* 0 of 1 replicas/)])
  const next = closeAfterTest(connect((await group.failOver()).url))
  expect(await next.job('late', DAILY, () => {}).run()).toMatchObject({ status: 'done' })
})

test('a job does not run again if an idle connection still leads to the former primary', async () => {
  const group = closeAfterTest(await ReplicaGroup.start())
  const proxy = closeAfterTest(await TcpProxy.start(group.primary.port))
  const locks = connectLocks(`redis://127.0.0.1:${proxy.port}?replicas=1`)
  expect(await locks.admin.inspectJob('report')).toBeUndefined()
  const next = closeAfterTest(await ReplicaGroup.start())
  proxy.redirectNew(next.primary.port)
  const job = connectLocks(next.primary.url).job('report', DAILY, () => {})
  expect(await job.run()).toMatchObject({ status: 'ran' })
  const repeatedJob = locks.job('report', DAILY, () => expect.unreachable())
  expect(await repeatedJob.run()).toMatchObject({ status: 'done' })
})

test('after a failover to a replica that lacks renewals, the holder is aborted before the next grant', async () => {
  const group = closeAfterTest(await ReplicaGroup.start())
  const locks = closeAfterTest(
    connect(createBackend(group.primary.url, 1, 700), { ttl: '12s', requestTimeoutMs: 2000 }),
  )
  const lease = await locks.acquire('x')
  group.proxies[0]!.blackhole()
  await expect.poll(() => lease.state).toBe('suspended')
  const next = await group.failOver()
  await connectLocks(next.url).acquire('x')
  expect(lease.signal.aborted).toBe(true)
})

test('a release that the promoted replica lacks is sent again', async () => {
  const group = closeAfterTest(await ReplicaGroup.start())
  const proxy = closeAfterTest(await TcpProxy.start(group.primary.port))
  const lease = await connectLocks(`redis://127.0.0.1:${proxy.port}`, { ttl: '1h' }).acquire('x')
  await expect
    .poll(() => sendCommand(group.replicas[0]!.port, 'EXISTS', 'holdfast:{lock:x}'))
    .toBe(1)
  group.proxies[0]!.blackhole()
  expect(await lease.release()).toBe('released')
  const next = await group.failOver()
  proxy.redirect(next.port)
  expect((await connectLocks(next.url).acquire('x', { wait: '20s' })).state).toBe('held')
})

test('close() and a release by token wait for the replicas', async () => {
  const url = `${group.primary.url}?replicas=1`
  const [locks, otherLocks] = [connectLocks(url), connectLocks(url)]
  const lease = await locks.acquire('closed')
  const { token } = await otherLocks.acquire('seat', { detached: true, ttl: '1h' })
  group.replicas[0]!.freeze()
  expect(await lease.release()).toBe('released')
  const calls = Promise.all([locks.close(), otherLocks.release('seat', token)])
  await expect.poll(() => admin.info('clients')).toContain('blocked_clients:2')
  group.replicas[0]!.thaw()
  expect(await calls).toEqual([undefined, true])
})

test('a process that exits without close() waits for the replication of its release', async () => {
  const program = `
    import { once } from 'node:events'
    import { connect } from 'holdfast'
    const lease = await connect('${group.primary.url}?replicas=1').acquire('exiting')
    console.log('held')
    await once(process.stdin.resume(), 'end')
    await lease.release()`
  const child = spawn(process.execPath, ['--input-type=module', '-e', program])
  const exit = once(child, 'exit')
  await once(child.stdout, 'data')
  await admin.config('RESETSTAT')
  child.stdin.end()
  expect(await exit).toEqual([0, null])
  expect(await admin.info('commandstats')).toContain('cmdstat_wait:calls=1,')
})

test('a grant needs as many replicas as the option asks for', async () => {
  const twoReplicas = closeAfterTest(await ReplicaGroup.start(2))
  const [needsOne, needsBoth] = [
    connectLocks(`${twoReplicas.primary.url}?replicas=1`),
    connectLocks(`${twoReplicas.primary.url}?replicas=2`),
  ]
  await (await needsBoth.acquire('x')).release()
  twoReplicas.replicas[1]!.freeze()
  await (await needsOne.acquire('x')).release()
  await expect(needsBoth.tryAcquire('x')).rejects.toMatchObject({
    message: expect.stringContaining('1 of 2 replicas'),
  })
  twoReplicas.replicas[1]!.thaw()
})

test('a process that exits right after its first grant releases it', () =>
  expectReleasedBeforeExit(`${group.primary.url}?replicas=1`, ['exiting']))

test('a caller follows a switchover that demotes the primary during WAIT', async () => {
  const ownGroup = closeAfterTest(await ReplicaGroup.start())
  const next = closeAfterTest(await ReplicaGroup.start()).primary
  const endpoint = closeAfterTest(await TcpProxy.start(ownGroup.primary.port))
  const oldPrimary = closeAfterTest(new Redis(ownGroup.primary.port))
  const locks = closeAfterTest(
    connect(createBackend(`redis://127.0.0.1:${endpoint.port}`, 1, 30_000), LONG_TIMEOUT),
  )
  await locks.run('x', () => {})
  ownGroup.proxies[0]!.blackhole()
  const acquiring = locks.acquire('x', { wait: '1m' })
  await expect.poll(() => oldPrimary.call('CLIENT', 'LIST')).toMatch(/\bflags=b\b/)
  endpoint.redirectNew(next.port)
  await oldPrimary.replicaof('127.0.0.1', next.port)
  expect((await acquiring).state).toBe('held')
})

test('a writable replica is refused at the first lock, and by diagnose', async () => {
  const replica = group.replicas[0]!
  const replicaAdmin = closeAfterTest(new Redis(replica.port))
  await replicaAdmin.config('SET', 'replica-read-only', 'no')
  onTestFinished(async () => void (await replicaAdmin.config('SET', 'replica-read-only', 'yes')))
  const reason = expect.stringContaining('writable replica') as string
  const locks = connectLocks(replica.url)
  await expect(locks.acquire('x')).rejects.toMatchObject({
    code: 'INVALID_CONFIG',
    message: reason,
  })
  expect(await locks.admin.diagnose()).toContainEqual({
    severity: 'error',
    check: 'setup',
    message: reason,
  })
})

test.for([0, 1])(
  'a demoted primary that stays writable stops granting (replicas=%i)',
  async (replicas) => {
    const ownGroup = closeAfterTest(await ReplicaGroup.start())
    const next = closeAfterTest(await ReplicaGroup.start()).primary
    const endpoint = closeAfterTest(await TcpProxy.start(ownGroup.primary.port))
    const oldPrimary = closeAfterTest(new Redis(ownGroup.primary.port))
    await oldPrimary.config('SET', 'replica-read-only', 'no')
    let skippedMs = 0
    const runtime = { ...realRuntime, monotonicMs: () => realRuntime.monotonicMs() + skippedMs }
    const client = createClientForLocation(parseRedisUrl(`redis://127.0.0.1:${endpoint.port}`))
    const locks = closeAfterTest(
      connect(
        new RedisBackend(client, { replicas }, { ...REPLICA_TIMEOUT, runtime }),
        LONG_TIMEOUT,
      ),
    )
    await locks.run('x', () => {})
    endpoint.redirectNew(next.port)
    await oldPrimary.replicaof('127.0.0.1', next.port)
    skippedMs = 1000

    const names = ['a', 'b', 'c']
    await Promise.all(names.map((name) => locks.acquire(name, { wait: '1m' })))

    const keys = names.map((name) => `holdfast:{lock:${name}}`)
    expect(await closeAfterTest(new Redis(next.port)).exists(keys)).toBe(names.length)
  },
)

test('replicas is rejected for a cluster, with the reason', () => {
  const cluster = new Cluster([{ host: '127.0.0.1', port: 1 }], { lazyConnect: true })
  expect(() => redis(cluster, { replicas: 1 })).toThrow('replicas does not work with a cluster')
  expect(() =>
    createRedisBackendFromUrl({ ...parseRedisUrl('redis+cluster://h'), replicas: 1 }),
  ).toThrow('replicas does not work with a cluster')
})

test('diagnose() compares the connected replicas with the required ones', async () => {
  const getFinding = async (replicas: number): Promise<unknown> => {
    const backend = createBackend(group.primary.url, replicas, 100)
    const findings = await backend.diagnose()
    await backend.close()
    return findings.find(({ check }) => check === 'replication')
  }
  expect(await getFinding(0)).toMatchObject({
    severity: 'warning',
    message: expect.stringContaining('set replicas to 1'),
  })
  expect(await getFinding(1)).toMatchObject({ severity: 'ok' })
  expect(await getFinding(2)).toMatchObject({
    severity: 'error',
    message: expect.stringContaining('no lock can be granted'),
  })
})

test('a replica that lags does not report a valid lease as missing', async () => {
  group.proxies[0]!.blackhole()
  const { token } = await connectLocks(group.primary.url).acquire('unseen', {
    detached: true,
    ttl: '1m',
  })
  const onReplica = connectLocks(group.replicas[0]!.url, { requestTimeoutMs: 1000 })
  const unavailable = { code: 'UNAVAILABLE' }
  await expect(onReplica.renew('unseen', token, '1m')).rejects.toMatchObject(unavailable)
  await expect(onReplica.release('unseen', token)).rejects.toMatchObject(unavailable)
  await expect(onReplica.admin.requestRelease('unseen')).rejects.toMatchObject(unavailable)
  expect(await onReplica.admin.inspect('unseen')).toBeUndefined()
})
