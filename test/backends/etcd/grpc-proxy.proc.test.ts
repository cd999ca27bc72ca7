/** Locks through `etcd grpc-proxy`, which differs from a member in watches, leases and errors. */

import { expect, test, vi } from 'vitest'
import { EtcdBackend } from '../../../src/backends/etcd/backend.ts'
import { EtcdClient } from '../../../src/backends/etcd/grpc/client.ts'
import {
  type EtcdConnectionFactory,
  openConnection,
} from '../../../src/backends/etcd/grpc/connection.ts'
import {
  EtcdError,
  GRPC_STATUS,
  toEtcdBackendError,
  grpcStatusToError,
} from '../../../src/backends/etcd/grpc/errors.ts'
import type { Message, MessageInit } from '../../../src/backends/etcd/grpc/rpc.ts'
import { Watches } from '../../../src/backends/etcd/grpc/watches.ts'
import { getPrefixRange } from '../../../src/backends/etcd/queue/keys.ts'
import { EtcdLeases } from '../../../src/backends/etcd/queue/leases.ts'
import type { LockRequest } from '../../../src/contract.ts'
import { LeaseClock } from '../../../src/runtime/lease-clock.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { bindCommands, createRequest } from '../../harness/helpers/commands.ts'
import {
  Etcd,
  LONG_TIMEOUT,
  connectWithLongTimeout,
  readRequestKeyValue,
  startGrpcProxy,
} from '../../harness/servers/etcd.ts'

const etcd = closeAfterFile(await Etcd.start())
const proxy = closeAfterFile(await startGrpcProxy(etcd))
const admin = closeAfterFile(new EtcdClient({ endpoints: etcd.endpoints }))

/** Creates a client of the proxy that records the responses on its watch streams. */
function createClient() {
  const responses: Message<'WatchResponse'>[] = []
  const connectionFactory: EtcdConnectionFactory = async (...options) => {
    const connection = await openConnection(...options)
    let streamCount = 0
    return {
      endpoint: connection.endpoint,
      call: (...request) => connection.call(...request),
      watch(listener) {
        // The first stream only reads the Raft term.
        if (streamCount++ === 0) return connection.watch(listener)
        return connection.watch((response) => {
          responses.push(response)
          listener(response)
        })
      },
    }
  }
  return {
    client: closeAfterTest(
      new EtcdClient({ endpoints: [`http://127.0.0.1:${proxy.port}`] }, { connectionFactory }),
    ),
    responses,
  }
}

const ONLY_PERMIT = { weight: 1, capacity: 1 }

async function readLeaseId(request: LockRequest): Promise<bigint> {
  return (await readRequestKeyValue(admin, request)).lease
}

/** Watches one key, and records the keys of the events that arrive. */
function watchKey(watches: Watches, key: string) {
  const state = { key, isCreated: false, received: [] as string[] }
  const stop = watches.watch(
    { key: Buffer.from(key), rangeEnd: Buffer.from(`${key}\0`) },
    {
      onCreated: () => void (state.isCreated = true),
      onEvents: (events) => void state.received.push(...events.map(({ kv }) => String(kv?.key))),
      onRejected: () => {},
    },
  )
  return Object.assign(state, { stop })
}

test('each watch receives its own events, and cancelling one leaves the others alone', async () => {
  const { client, responses } = createClient()
  const watches = closeAfterTest(new Watches(client))
  const keyWatches = Array.from({ length: 30 }, (_, index) => watchKey(watches, `key ${index}`))
  await expect.poll(() => keyWatches.every(({ isCreated }) => isCreated)).toBe(true)
  // The first is cancelled before its create reply, the second before its request is sent.
  for (const watch of [watchKey(watches, 'in flight'), watchKey(watches, 'unsent')]) watch.stop()
  for (const watch of keyWatches.splice(10, 5)) watch.stop()
  keyWatches.push(watchKey(watches, 'last'))
  await expect.poll(() => keyWatches.every(({ isCreated }) => isCreated)).toBe(true)
  await expect.poll(() => responses.filter(({ canceled }) => canceled)).toHaveLength(6)
  for (const { key } of keyWatches) await admin.call('Put', { key: Buffer.from(key) })
  await expect
    .poll(() => keyWatches.flatMap(({ received }) => received))
    .toHaveLength(keyWatches.length)
  expect(keyWatches.map(({ received }) => received)).toEqual(keyWatches.map(({ key }) => [key]))
})

test('releasing an unrelated lock does not free a permit of a full semaphore', async () => {
  const { client, responses } = createClient()
  const locks = closeAfterTest(connect(closeAfterTest(new EtcdBackend(client)), LONG_TIMEOUT))
  const countWatches = (): number => responses.filter(({ created }) => created).length
  await locks.semaphore('gpu', 2).acquire()
  await expect.poll(countWatches).toBe(1)
  const unrelated = await locks.acquire('unrelated')
  await expect.poll(countWatches).toBe(2)
  await closeAfterTest(connectWithLongTimeout(proxy.url)).semaphore('gpu', 2).acquire()
  await unrelated.release()
  await expect.poll(() => responses.flatMap(({ events }) => events)).toHaveLength(2)
  expect(await locks.semaphore('gpu', 2).tryAcquire()).toBeUndefined()
})

test('an acquire whose pooled lease was revoked takes a new one', async () => {
  const { acquire, release } = bindCommands(closeAfterTest(new EtcdBackend(createClient().client)))
  const first = createRequest('revoked', ONLY_PERMIT)
  await acquire(first)
  const id = await readLeaseId(first)
  await release(first)
  await admin.call('LeaseRevoke', { id })
  expect(await acquire(createRequest('revoked', ONLY_PERMIT))).toMatchObject({ status: 'held' })
})

test('after one refused keep-alive, an aged lease is replaced in a single round trip', async () => {
  const { client } = createClient()
  let nowMs = 0
  const clock = new LeaseClock({ ...realRuntime, monotonicMs: () => nowMs, wallMs: () => nowMs })
  const leases = new EtcdLeases(client, clock)
  const calls = vi.spyOn(client, 'callStreaming')
  for (; nowMs <= 90_000; nowMs += 30_000)
    leases.returnToPool(await leases.takePooledOrGrant(60_000))
  expect(calls.mock.calls.map(([method]) => method)).toEqual([
    'LeaseGrant',
    'LeaseKeepAlive',
    'LeaseGrant',
    'LeaseGrant',
    'LeaseGrant',
  ])
})

test.each([
  ['etcdserver: no leader', 'UNAVAILABLE'],
  ['etcdserver: request timed out, possibly due to previous leader failure', 'UNAVAILABLE'],
  ['context canceled', 'UNAVAILABLE'],
  ['etcdserver: mvcc: database space exceeded', 'STORE_FULL'],
  ['etcdserver: permission denied', 'PERMISSION_DENIED'],
  ['etcdserver: something new', 'UNKNOWN'],
])('"%s" without its gRPC code is reported as %s', (message, code) => {
  expect(toEtcdBackendError(grpcStatusToError(GRPC_STATUS.unknown, message))).toMatchObject({
    code,
  })
})

test('the rate limit of a proxy is not reported as a full store', () => {
  const error = grpcStatusToError(GRPC_STATUS.resourceExhausted, 'local_rate_limited')
  expect(toEtcdBackendError(error)).toMatchObject({
    code: 'UNAVAILABLE',
    message: 'etcd: local_rate_limited',
  })
})

test('a holder and a waiter outlive their first leases, and the waiter is served', async () => {
  const [locks, other] = [
    closeAfterTest(connectWithLongTimeout(proxy.url)),
    closeAfterTest(connectWithLongTimeout(proxy.url)),
  ]
  const lease = await locks.acquire('report', { ttl: '4s' })
  const waiter = other.acquire('report', { ttl: '4s' })
  const readKeys = async () =>
    (await admin.call('Range', getPrefixRange('holdfast/lock/'))).kvs.filter(({ key }) =>
      key.includes('report/'),
    )
  await expect.poll(readKeys).toHaveLength(2)
  const initialKeys = await readKeys()
  for (const { lease: id } of initialKeys)
    await expect.poll(async () => (await admin.call('LeaseTimeToLive', { id })).ttl).toBe(-1)
  expect(await readKeys()).toMatchObject(
    initialKeys.map(({ key, createRevision }) => ({ key, createRevision })),
  )
  expect(await lease.release()).toBe('released')
  expect(await (await waiter).release()).toBe('released')
})

test('a renewal with a shorter TTL does not shorten the lease', async () => {
  const { acquire, renew } = bindCommands(closeAfterTest(new EtcdBackend(createClient().client)))
  const request = createRequest('longer', ONLY_PERMIT)
  await acquire(request)
  await renew(request, 3_600_000)
  expect(await renew(request, 60_000)).toMatchObject({ status: 'held' })
  expect(
    (await admin.call('LeaseTimeToLive', { id: await readLeaseId(request) })).ttl,
  ).toBeGreaterThan(3000)
})

test('a renewal that arrives late cannot undo a later keep-alive at a member', async () => {
  const { client } = createClient()
  const { acquire, renew } = bindCommands(closeAfterTest(new EtcdBackend(client)))
  const request = createRequest('late', ONLY_PERMIT)
  await acquire(request)
  const callProxy = client.callStreaming.bind(client)
  let delayedTxn: MessageInit<'TxnRequest'> = {}
  const calls = vi.spyOn(client, 'callStreaming').mockImplementation(async (method, requests) => {
    const request = requests[0] as MessageInit<'TxnRequest'>
    if (!request.compare) return callProxy(method, requests)
    delayedTxn = request
    throw new EtcdError(GRPC_STATUS.unavailable, 'the connection was closed')
  })
  await expect(renew(request, 60_000)).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  calls.mockImplementation((method, requests) => admin.callStreaming(method, requests))
  expect(await renew(request, 60_000)).toMatchObject({ status: 'held' })
  expect(await admin.call('Txn', delayedTxn)).toMatchObject({ succeeded: false })
})
