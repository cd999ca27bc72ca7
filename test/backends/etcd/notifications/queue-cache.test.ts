/**
 * `QueueCache`, with watch events in every order that a server may send. It decides which requests
 * to notify.
 */

import * as fc from 'fast-check'
import { describe, expect, test, vi } from 'vitest'
import { EtcdError, GRPC_STATUS } from '../../../../src/backends/etcd/grpc/errors.ts'
import { EVENT_TYPE, type Message } from '../../../../src/backends/etcd/grpc/rpc.ts'
import type { WatchHandlers, Watches } from '../../../../src/backends/etcd/grpc/watches.ts'
import {
  type NotifiedRequest,
  QueueCache,
} from '../../../../src/backends/etcd/notifications/queue-cache.ts'
import { KeyLayout } from '../../../../src/backends/etcd/queue/keys.ts'
import {
  encodeRecord,
  type EtcdQueue,
  parseStoredRequest,
  type StoredRequest,
} from '../../../../src/backends/etcd/queue/records.ts'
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
  watch().onCreated(0)
  watch().onEvents([putEvent('b', 12)])
  watch().onEvents([deleteEvent('a', 13)])
  await replyToRead(12, { a: 9, b: 12 })
  expect(notifiedTokens).toEqual([12])
})

test('an event that is older than the read changes nothing', async () => {
  const { cache, notifiedTokens, watch, replyToRead, createWatchedRequest } = setUp()
  cache.watchRequest(createWatchedRequest('b', 12))
  watch().onCreated(0)
  await replyToRead(14, { c: 11, b: 12 })
  watch().onEvents([putEvent('a', 9), deleteEvent('a', 13)])
  expect(notifiedTokens).toEqual([])
  watch().onEvents([deleteEvent('c', 15)])
  expect(notifiedTokens).toEqual([12])
})

test('a request that the cache has not seen yet is not treated as deleted', async () => {
  const { cache, notifiedTokens, watch, replyToRead, createWatchedRequest } = setUp()
  watch().onCreated(0)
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
  watch().onCreated(0)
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
  watch().onCreated(0)
  await replyToRead(12, { a: 9, b: 12 })
  const newer = { ...createKeyValue('c', 13), value: Buffer.from('{"holdfast":9}') }
  watch().onEvents([{ type: EVENT_TYPE.put, kv: newer }, deleteEvent('a', 14)])
  expect(notifiedTokens).toEqual([12])
})

test('a reopened stream reloads the queue, because events may have been missed', async () => {
  const { cache, notifiedTokens, watch, replyToRead, createWatchedRequest } = setUp()
  cache.watchRequest(createWatchedRequest('b', 12))
  watch().onCreated(0)
  await replyToRead(12, { a: 9, b: 12 })
  expect(notifiedTokens).toEqual([])
  watch().onCreated(0)
  await replyToRead(13, { b: 12 })
  expect(notifiedTokens).toEqual([12])
})

test('a rejected watch reloads the queue, and notifies requests that were deleted', async () => {
  const { cache, notifiedTokens, watch, replyToRead, createWatchedRequest, time } = setUp()
  cache.watchRequest(createWatchedRequest('a', 9))
  watch().onCreated(0)
  await replyToRead(10, { a: 9 })
  expect(notifiedTokens.splice(0)).toEqual([9])
  watch().onRejected(new EtcdError(GRPC_STATUS.permissionDenied, 'refused'))
  await time.advance(1000)
  watch().onCreated(0)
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
  watch().onCreated(0)
  watch().onCreated(0)
  await failReads()
  await time.advance(10_000)
  expect(watchCount()).toBe(2)
})

describe('with several revisions in a response, and several events in a revision', () => {
  const name = 'semaphore:q'
  const capacity = 4
  const range = layout.getQueueRange(name)
  /** Creates the key if it is missing. Otherwise, the key is deleted or updated. */
  const change = fc.record({
    id: fc.nat(6),
    op: fc.constantFrom('delete', 'delete', 'renew', 'retain'),
  })
  const transaction = fc.uniqueArray(change, {
    minLength: 1,
    maxLength: 4,
    selector: ({ id }) => id,
  })
  type Transaction = typeof transaction extends fc.Arbitrary<infer T> ? T : never

  /** The reference: returns the events of each transaction, and the queue after it. */
  function commit(transactions: readonly Transaction[]) {
    const keys = new Map<number, StoredRequest>()
    return transactions.map((changes, position) => {
      const revision = position + 1
      const events = changes.map(({ id, op }, index): Message<'Event'> => {
        const kind = { weight: 1 + (id % 3), capacity }
        const key = layout.getRequestKey(name, String(id), kind)
        const old = keys.get(id)
        const record = old
          ? { ...old.record, [op === 'retain' ? 'retainedUntil' : 'renewedAt']: revision }
          : { ...kind, ownerId: String(id), index, leaseTtlMs: 1000 }
        const createRevision = old?.createRevision ?? revision
        const kv = {
          key,
          createRevision,
          modRevision: revision,
          version: 1,
          lease: 1n,
          value: encodeRecord(record),
        }
        if (old && op === 'delete') {
          keys.delete(id)
          return {
            type: EVENT_TYPE.delete,
            kv: { ...kv, createRevision: 0, value: Buffer.alloc(0) },
          }
        }
        keys.set(id, parseStoredRequest(kv, name, range))
        return { type: EVENT_TYPE.put, kv }
      })
      const requests = [...keys.values()].sort((a, b) => a.fencingToken - b.fencingToken)
      return { revision, events, requests }
    })
  }

  /** Returns why the owner of a request should poll, if it should. */
  function getWakeReason(
    { requests, revision }: EtcdQueue,
    request: NotifiedRequest,
  ): string | undefined {
    if (revision < request.createRevision) return undefined
    const position = requests.findIndex((each) => each.fencingToken === request.fencingToken)
    if (position === -1) return 'deleted'
    let weight = 0
    const holders = requests.filter(({ record }) => (weight += record.weight) <= capacity)
    if (position < holders.length) return 'held'
    const retained = holders.find(({ record }) => record.retainedUntil)
    return retained && position === holders.length ? `retained ${retained.modRevision}` : undefined
  }

  const scenario = fc.record({
    responses: fc.array(fc.array(transaction, { minLength: 1, maxLength: 3 }), {
      minLength: 4,
      maxLength: 8,
    }),
    // The first read may be ahead of the watch, or behind it.
    readIndex: fc.nat(3),
    responsesBeforeRead: fc.nat(2),
  })

  test("the cache has the server's queue, and wakes exactly the requests that have changed", () =>
    fc.assert(
      fc.property(scenario, async ({ responses, readIndex, responsesBeforeRead }) => {
        const history = commit(responses.flat())
        let replyToRead!: (queue: EtcdQueue) => void
        const watch = vi.fn<Watches['watch']>(() => () => {})
        const woken: unknown[] = []
        const cache = new QueueCache({
          name,
          range,
          watches: { watch },
          runtime: simulatedTime().runtime(),
          read: () => new Promise((resolve) => (replyToRead = resolve)),
          emit: (event) => void woken.push(event),
          onIdle() {},
        })
        const watched = history
          .flatMap(({ requests, revision }) =>
            requests.filter((each) => each.createRevision === revision),
          )
          .map((stored) => ({ ...stored, name }))
        for (const request of watched) cache.watchRequest(request)

        let sentCount = 0
        let previous: EtcdQueue = { revision: 0, requests: [] }
        const compare = (): void => {
          const current = history[Math.max(readIndex, sentCount - 1)]!
          const changed = watched.filter((request) => {
            const reason = getWakeReason(current, request)
            return reason && reason !== getWakeReason(previous, request)
          })
          expect(cache.queue).toEqual(current.requests)
          expect(woken.splice(0)).toEqual(
            changed.map(({ fencingToken }) => ({ type: 'request-changed', name, fencingToken })),
          )
          previous = current
        }
        const [, handlers] = watch.mock.lastCall!
        handlers.onCreated(0)
        for (const [index, { length }] of responses.entries()) {
          if (index === responsesBeforeRead) {
            replyToRead(history[readIndex]!)
            await new Promise((resolve) => setImmediate(resolve))
            compare()
          }
          handlers.onEvents(
            history.slice(sentCount, (sentCount += length)).flatMap(({ events }) => events),
          )
          if (index >= responsesBeforeRead) compare()
        }
      }),
    ))
})
