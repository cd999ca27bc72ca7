/**
 * `QueueCache`, with watch events in every order that a server may send. It decides which requests
 * to notify.
 */
import { expect, test } from 'vitest'
import type { NotifiedRequest } from '../../../../src/backends/etcd/notifications/queue-cache.ts'
import { QueueCache } from '../../../../src/backends/etcd/notifications/queue-cache.ts'
import { EtcdError, GRPC_STATUS } from '../../../../src/backends/etcd/grpc/errors.ts'
import { KeyLayout } from '../../../../src/backends/etcd/queue/keys.ts'
import type { EtcdQueue } from '../../../../src/backends/etcd/queue/records.ts'
import { encodeRecord, parseStoredRequest } from '../../../../src/backends/etcd/queue/records.ts'
import type { Message } from '../../../../src/backends/etcd/grpc/rpc.ts'
import { EVENT_TYPE } from '../../../../src/backends/etcd/grpc/rpc.ts'
import type { WatchHandlers, Watches } from '../../../../src/backends/etcd/grpc/watches.ts'
import { MAX_CAPACITY } from '../../../../src/contract.ts'
import { simulatedTime } from '../../../../src/testing/simulated.ts'

const layout = new KeyLayout()

/** Creates the key-value of a request that was created at a revision. Its id is one letter. */
function createKeyValue(id: string, createRevision: number, modRevision = createRevision) {
  const value = encodeRecord({
    ownerId: id,
    weight: MAX_CAPACITY,
    capacity: MAX_CAPACITY,
    leaseTtlMs: 1000,
    enqueuedAt: 0,
  })
  return {
    key: layout.getRequestKey('lock:q', id, { weight: MAX_CAPACITY, capacity: MAX_CAPACITY }),
    createRevision,
    modRevision,
    version: 1,
    value,
    lease: 1n,
  }
}

const putEvent = (id: string, revision: number): Message<'Event'> => ({
  type: EVENT_TYPE.put,
  kv: createKeyValue(id, revision),
})
const deleteEvent = (id: string, revision: number): Message<'Event'> => ({
  type: EVENT_TYPE.delete,
  kv: createKeyValue(id, 0, revision),
})

function setUp() {
  const time = simulatedTime()
  const notifiedTokens: number[] = []
  const reads: ((queue: EtcdQueue | Promise<never>) => void)[] = []
  const watchHandlers: WatchHandlers[] = []
  let isIdle = false
  const watches: Pick<Watches, 'watch'> = {
    watch(_range, events) {
      watchHandlers.push(events)
      return () => {}
    },
  }
  const cache = new QueueCache({
    name: 'lock:q',
    range: layout.getQueueRange('lock:q'),
    watches,
    runtime: time.runtime(),
    read: () => new Promise((resolve) => reads.push(resolve)),
    emit: (event) =>
      void (event.type === 'request-changed' && notifiedTokens.push(event.fencingToken)),
    onIdle: () => (isIdle = true),
  })
  return {
    cache,
    time,
    notifiedTokens,
    isIdle: () => isIdle,
    watch: () => watchHandlers.at(-1)!,
    watchCount: () => watchHandlers.length,
    failReads: async (): Promise<void> => {
      for (const read of reads.splice(0)) read(Promise.reject(new Error('no reply')))
      await new Promise((resolve) => setImmediate(resolve))
    },
    createWatchedRequest: (id: string, fencingToken: number): NotifiedRequest => ({
      name: 'lock:q',
      key: layout.getRequestKey('lock:q', id, { weight: MAX_CAPACITY, capacity: MAX_CAPACITY }),
      createRevision: fencingToken,
      fencingToken,
    }),
    /** Replies to the oldest read with the requests on the server at a revision. */
    replyToRead: async (revision: number, requests: Record<string, number>): Promise<void> => {
      reads.shift()!({
        revision,
        requests: Object.entries(requests).map(([id, createRevision]) =>
          parseStoredRequest(
            createKeyValue(id, createRevision),
            'lock:q',
            layout.getQueueRange('lock:q'),
          ),
        ),
      })
      await new Promise((resolve) => setImmediate(resolve))
    },
  }
}

test('no event is missed while the queue is being read', async () => {
  const { cache, notifiedTokens, watch, replyToRead, createWatchedRequest } = setUp()
  cache.watchRequest(createWatchedRequest('b', 12))
  watch().onCreated()
  watch().onEvents([putEvent('b', 12)])
  watch().onEvents([deleteEvent('a', 13)])
  await replyToRead(12, { a: 9, b: 12 })
  expect(notifiedTokens).toEqual([12])
})

test('an event that is older than the read changes nothing', async () => {
  const { cache, notifiedTokens, watch, replyToRead, createWatchedRequest } = setUp()
  cache.watchRequest(createWatchedRequest('b', 12))
  watch().onCreated()
  await replyToRead(14, { c: 11, b: 12 })
  watch().onEvents([putEvent('a', 9), deleteEvent('a', 13)])
  expect(notifiedTokens).toEqual([])
  watch().onEvents([deleteEvent('c', 15)])
  expect(notifiedTokens).toEqual([12])
})

test('a request that the cache has not seen yet is not treated as deleted', async () => {
  const { cache, notifiedTokens, watch, replyToRead, createWatchedRequest } = setUp()
  watch().onCreated()
  await replyToRead(10, { a: 9 })
  cache.watchRequest(createWatchedRequest('b', 12))
  watch().onEvents([putEvent('x', 11)])
  expect(notifiedTokens).toEqual([])
  watch().onEvents([putEvent('b', 12)])
  watch().onEvents([deleteEvent('b', 13)])
  expect(notifiedTokens).toEqual([12])
})

test('a request is not mistaken for an earlier one that had the same key', async () => {
  const { cache, notifiedTokens, watch, replyToRead, createWatchedRequest } = setUp()
  watch().onCreated()
  await replyToRead(10, { a: 9 })
  cache.watchRequest(createWatchedRequest('a', 13))
  watch().onEvents([deleteEvent('a', 11), putEvent('b', 12), putEvent('a', 13)])
  expect(notifiedTokens).toEqual([])
  watch().onEvents([deleteEvent('a', 14), putEvent('a', 15)])
  expect(notifiedTokens).toEqual([13])
})

test('a value of an unsupported version does not stop the events that follow it', async () => {
  const { cache, notifiedTokens, watch, replyToRead, createWatchedRequest } = setUp()
  cache.watchRequest(createWatchedRequest('b', 12))
  watch().onCreated()
  await replyToRead(12, { a: 9, b: 12 })
  const newer = { ...createKeyValue('c', 13), value: Buffer.from('{"holdfast":9}') }
  watch().onEvents([{ type: EVENT_TYPE.put, kv: newer }, deleteEvent('a', 14)])
  expect(notifiedTokens).toEqual([12])
})

test('a reopened stream reloads the queue, because events may have been missed', async () => {
  const { cache, notifiedTokens, watch, replyToRead, createWatchedRequest } = setUp()
  cache.watchRequest(createWatchedRequest('b', 12))
  watch().onCreated()
  await replyToRead(12, { a: 9, b: 12 })
  expect(notifiedTokens).toEqual([])
  watch().onCreated()
  await replyToRead(13, { b: 12 })
  expect(notifiedTokens).toEqual([12])
})

test('a rejected watch reloads the queue, and notifies requests that were deleted', async () => {
  const { cache, notifiedTokens, watch, replyToRead, createWatchedRequest, time } = setUp()
  cache.watchRequest(createWatchedRequest('a', 9))
  watch().onCreated()
  await replyToRead(10, { a: 9 })
  expect(notifiedTokens.splice(0)).toEqual([9])
  watch().onRejected(new EtcdError(GRPC_STATUS.permissionDenied, 'refused'))
  await time.advance(1000)
  watch().onCreated()
  await replyToRead(20, { b: 12 })
  expect(notifiedTokens).toEqual([9])
})

test('a cache becomes idle a second after its last request is unwatched', async () => {
  const { cache, createWatchedRequest, isIdle, time } = setUp()
  const request = createWatchedRequest('a', 9)
  cache.watchRequest(request)
  cache.unwatchRequest(request)
  await time.advance(900)
  expect(isIdle()).toBe(false)
  await time.advance(200)
  expect(isIdle()).toBe(true)
})

test('two failed reads restart the watch once', async () => {
  const { time, watch, watchCount, failReads } = setUp()
  watch().onCreated()
  watch().onCreated()
  await failReads()
  await time.advance(10_000)
  expect(watchCount()).toBe(2)
})
