/** What a request costs must not depend on the number of other requests for its name. */

import { expect, test, vi } from 'vitest'
import { EtcdBackend } from '../../../../src/backends/etcd/backend.ts'
import { EtcdClient } from '../../../../src/backends/etcd/grpc/client.ts'
import type { MessageInit } from '../../../../src/backends/etcd/grpc/rpc.ts'
import { MAX_CAPACITY, type WaitingResult } from '../../../../src/contract.ts'
import { realRuntime } from '../../../../src/runtime/runtime.ts'
import { connect } from '../../../harness/connect.ts'
import { closeAfterFile, closeAfterTest } from '../../../harness/helpers/cleanup.ts'
import {
  bindCommands,
  createRequest,
  dropContention,
  recordBackendEvents,
} from '../../../harness/helpers/commands.ts'
import { Etcd, LONG_TIMEOUT } from '../../../harness/servers/etcd.ts'

const TTL_MS = 60_000
/** Longer than a queue that a waiter reads completely. */
const QUEUE_LENGTH = 24
const WRITER = { weight: MAX_CAPACITY, capacity: MAX_CAPACITY }
const READER = { weight: 1, capacity: MAX_CAPACITY }
const PERMIT = { weight: 1, capacity: 2 }

const { endpoints } = closeAfterFile(await Etcd.start())

function createBackend() {
  const client = new EtcdClient({ endpoints })
  const backend = closeAfterTest(new EtcdBackend(client))
  const calls = vi.spyOn(client, 'callStreaming')
  const watch = client.watch.bind(client)
  const watchEvents: unknown[] = []
  vi.spyOn(client, 'watch').mockImplementation((listener) =>
    watch((response) => {
      watchEvents.push(...response.events)
      listener(response)
    }),
  )
  /** The reads of more than one key, since the last call of this function. */
  const takeRangeReads = (): MessageInit<'RangeRequest'>[] =>
    calls.mock.calls
      .splice(0)
      .flatMap(([, [request]]) => (request as MessageInit<'TxnRequest'>).success ?? [])
      .flatMap(({ requestRange }) => (requestRange?.rangeEnd ? requestRange : []))
  const events = recordBackendEvents(backend)
  return { backend, calls, watchEvents, takeRangeReads, events, ...bindCommands(backend) }
}

/** Fills a queue from one backend, and appends a request of the given kind from another. */
async function queueBehindOthers(name: string, kind: typeof WRITER) {
  const [others, own] = [createBackend(), createBackend()]
  const kindAhead = kind === PERMIT ? PERMIT : WRITER
  const ahead = Array.from({ length: QUEUE_LENGTH }, () => createRequest(name, kindAhead))
  for (const each of ahead) await others.acquire(each)
  const request = createRequest(name, kind)
  expect(await own.acquire(request)).toMatchObject({ status: 'waiting', ahead: QUEUE_LENGTH })
  dropContention(own.events, name)
  return { others, own, ahead, request }
}

test.each([
  ['writer', WRITER],
  ['reader', READER],
])('a %s receives only the watch events of the request that blocks it', async (role, kind) => {
  const { others, own, ahead, request } = await queueBehindOthers(`lock:events ${role}`, kind)
  for (const each of ahead) {
    expect(own.events).toEqual([])
    await others.renew(each, TTL_MS)
    await others.release(each)
  }
  await expect.poll(() => own.events).toHaveLength(1)
  // The blocker has claimed the lock, and was deleted.
  expect(own.watchEvents.length).toBeLessThanOrEqual(2)
  expect(await own.renew(request, TTL_MS)).toMatchObject({ status: 'held' })
})

test.each([
  ['lock:poll writer', WRITER],
  ['lock:poll reader', READER],
  ['semaphore:poll', PERMIT],
])('a poll neither reads nor sorts the whole queue: %s', async (name, kind) => {
  const { own, request } = await queueBehindOthers(name, kind)
  // A waiter for permits first has to load its cache.
  await vi.waitFor(async () => {
    own.takeRangeReads()
    expect(await own.renew(request, TTL_MS)).toMatchObject({ ahead: QUEUE_LENGTH })
    const reads = own.takeRangeReads().map(({ countOnly, sortOrder }) => ({ countOnly, sortOrder }))
    expect(reads).toEqual([{ countOnly: true, sortOrder: undefined }])
  }, 10_000)
})

test('a poll counts its position again once the queue is short', async () => {
  const { others, own, ahead, request } = await queueBehindOthers('lock:shrinks', WRITER)
  for (const each of ahead.slice(3)) await others.release(each)
  await others.acquire(createRequest(request.name))
  await own.renew(request, TTL_MS)
  expect(await own.renew(request, TTL_MS)).toMatchObject({ status: 'waiting', ahead: 3 })
})

test('a join that is cancelled before it was sent costs no write', async () => {
  const { own } = await queueBehindOthers('lock:unsent', WRITER)
  const [first, second] = [createRequest('lock:unsent'), createRequest('lock:unsent')]
  own.calls.mockClear()
  const joins = [own.acquire(first), own.acquire(second)]
  expect(await own.release(second)).toBe(false)
  expect(await Promise.all(joins)).toMatchObject([{ status: 'waiting' }, { status: 'rejected' }])
  const writes = own.calls.mock.calls
    .flatMap(([, [request]]) => (request as MessageInit<'TxnRequest'>).success ?? [])
    .filter(({ requestRange }) => !requestRange)
  expect(writes).toEqual([{ requestPut: expect.anything() }])
})

test.each([
  ['writer', WRITER],
  ['reader', READER],
])('a %s keeps waiting when its blocker gives up, and watches the next', async (role, kind) => {
  const { others, own, ahead, request } = await queueBehindOthers(`lock:gives up ${role}`, kind)
  const behind = Array.from({ length: QUEUE_LENGTH }, () => createRequest(request.name))
  for (const each of behind) await others.acquire(each)
  const [holder, ...waiters] = ahead
  for (const each of waiters.toReversed()) {
    await others.release(each)
    await expect.poll(() => own.events.splice(0), { interval: 1 }).toHaveLength(1)
    expect(await own.renew(request, TTL_MS)).toMatchObject({ status: 'waiting' })
  }
  await others.release(holder!)
  await expect.poll(() => own.events).toHaveLength(1)
  expect(await own.renew(request, TTL_MS)).toMatchObject({ status: 'held' })
})

test('a writer waits for every reader, although it watches only one at a time', async () => {
  const [others, own] = [createBackend(), createBackend()]
  const readers = Array.from({ length: QUEUE_LENGTH }, () => createRequest('lock:readers', READER))
  for (const each of readers) await others.acquire(each)
  const writer = createRequest('lock:readers')
  await own.acquire(writer)
  dropContention(own.events, writer.name)
  for (const each of readers.toReversed()) {
    expect(await own.renew(writer, TTL_MS)).toMatchObject({ status: 'waiting' })
    await others.release(each)
    await expect.poll(() => own.events.splice(0), { interval: 1 }).toHaveLength(1)
  }
  expect(await own.renew(writer, TTL_MS)).toMatchObject({ status: 'held' })
})

test('a poll finds the grant in a long queue without any event', async () => {
  const { others, own, ahead, request } = await queueBehindOthers('lock:no events', WRITER)
  for (let count = 0; count < QUEUE_LENGTH; count += 1)
    await others.acquire(createRequest(request.name))
  // Another backend knows neither the blocker nor the events.
  const other = createBackend()
  await own.backend.close()
  for (const each of ahead.slice(1)) await others.release(each)
  expect(await other.renew(request, TTL_MS)).toMatchObject({ status: 'waiting', ahead: 1 })
  await others.release(ahead[0]!)
  expect(await other.renew(request, TTL_MS)).toMatchObject({ status: 'held' })
})

test('a caller that times out in a long queue reports its exact position', async () => {
  const [others, own] = [createBackend(), createBackend()]
  const requests = Array.from({ length: 2 * QUEUE_LENGTH }, () => createRequest('lock:position'))
  for (const each of requests.slice(0, QUEUE_LENGTH)) await others.acquire(each)
  const locks = closeAfterTest(connect(own.backend, LONG_TIMEOUT))
  const timedOut = locks.acquire('position', { wait: '3s' }).catch((error: unknown) => error)
  await expect.poll(() => others.inspect('lock:position')).toHaveProperty('waiters.length', 24)
  await Promise.all([
    ...requests.slice(QUEUE_LENGTH).map((each) => others.acquire(each)),
    ...requests.slice(1, 6).map((each) => others.release(each)),
  ])
  expect(await timedOut).toMatchObject({ ahead: QUEUE_LENGTH - 5 })
})

test('a reader in a long queue learns when a retained writer ends', async () => {
  const { others, own, ahead, request } = await queueBehindOthers('lock:retained', READER)
  for (let count = 0; count < QUEUE_LENGTH; count += 1)
    await others.acquire(createRequest(request.name, READER))
  const last = ahead.pop()!
  for (const each of ahead) await others.release(each)
  await others.renew(last, TTL_MS)
  await others.release(last, TTL_MS / 2)
  const { retryAfterMs } = (await own.renew(request, TTL_MS)) as WaitingResult
  expect(retryAfterMs).toBeLessThanOrEqual(TTL_MS / 2)
})

test('a client that waits again and again keeps its watch stream', async () => {
  // The stream is closed by a timer, which never fires here.
  const runtime = { ...realRuntime, after: () => ({ cancel() {} }) }
  const client = new EtcdClient({ endpoints }, { runtime })
  const openStream = vi.spyOn(client, 'watch')
  const own = bindCommands(closeAfterTest(new EtcdBackend(client)))
  await createBackend().acquire(createRequest('lock:stream'))
  for (const request of [1, 2, 3].map(() => createRequest('lock:stream'))) {
    await own.acquire(request)
    await own.release(request)
  }
  expect(openStream).toHaveBeenCalledTimes(1)
})

test('an idle holder reads and watches only its own key', async () => {
  const [others, own] = [createBackend(), createBackend()]
  const otherPermits = closeAfterTest(connect(others.backend, LONG_TIMEOUT)).semaphore('idle', 30)
  for (let count = 0; count < QUEUE_LENGTH; count += 1) await otherPermits.acquire()
  await closeAfterTest(connect(own.backend, LONG_TIMEOUT)).semaphore('idle', 30).acquire()
  own.takeRangeReads()
  // One read follows the watch, and one is the check for a data loss.
  await expect.poll(() => own.calls.mock.calls.length).toBeGreaterThanOrEqual(2)
  await (await otherPermits.acquire()).release()
  expect(new Set(own.calls.mock.calls.map(([method]) => method))).toEqual(new Set(['Txn']))
  expect(own.takeRangeReads()).toEqual([])
  expect(own.watchEvents).toEqual([])
})
