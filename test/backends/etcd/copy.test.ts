/** The copy of a queue, with events in every order in which a server may send them. It says who should ask. */
import { expect, test } from 'vitest'
import type { WatchedRequest } from '../../../src/backends/etcd/notifications.ts'
import { QueueCache } from '../../../src/backends/etcd/notifications.ts'
import { EtcdError, GRPC_STATUS } from '../../../src/backends/etcd/errors.ts'
import { KeyLayout } from '../../../src/backends/etcd/keys.ts'
import type { EtcdQueue } from '../../../src/backends/etcd/records.ts'
import { encodeRecord, parseStoredRequest } from '../../../src/backends/etcd/records.ts'
import type { Message } from '../../../src/backends/etcd/rpc.ts'
import { EVENT_TYPE } from '../../../src/backends/etcd/rpc.ts'
import type { WatchHandlers, Watches } from '../../../src/backends/etcd/watches.ts'
import { MAX_CAPACITY } from '../../../src/contract.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'

const layout = new KeyLayout()

/** A key that was created at a revision. Its id is one letter. */
function kv(id: string, createRevision: number, modRevision = createRevision) {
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

const put = (id: string, revision: number): Message<'Event'> => ({
  type: EVENT_TYPE.put,
  kv: kv(id, revision),
})
const gone = (id: string, revision: number): Message<'Event'> => ({
  type: EVENT_TYPE.delete,
  kv: kv(id, 0, revision),
})

function made() {
  const time = simulatedTime()
  const told: number[] = []
  const reads: ((queue: EtcdQueue | Promise<never>) => void)[] = []
  const watched: WatchHandlers[] = []
  let isIdle = false
  const watches: Pick<Watches, 'watch'> = {
    watch(_range, events) {
      watched.push(events)
      return () => {}
    },
  }
  const copy = new QueueCache({
    name: 'lock:q',
    range: layout.getQueueRange('lock:q'),
    watches,
    runtime: time.runtime(),
    readQueue: () => new Promise((resolve) => reads.push(resolve)),
    emit: (hint) => void (hint.type === 'request-changed' && told.push(hint.fencingToken)),
    onIdle: () => (isIdle = true),
  })
  return {
    copy,
    time,
    told,
    isIdle: () => isIdle,
    watch: () => watched.at(-1)!,
    watchCount: () => watched.length,
    failReads: async (): Promise<void> => {
      for (const read of reads.splice(0)) read(Promise.reject(new Error('no reply')))
      await new Promise((resolve) => setImmediate(resolve))
    },
    member: (id: string, fencingToken: number): WatchedRequest => ({
      name: 'lock:q',
      key: layout.getRequestKey('lock:q', id, { weight: MAX_CAPACITY, capacity: MAX_CAPACITY }),
      createRevision: fencingToken,
      fencingToken,
    }),
    /** Answer the oldest read with the entries on the server at a revision. */
    answer: async (revision: number, requests: Record<string, number>): Promise<void> => {
      reads.shift()!({
        revision,
        requests: Object.entries(requests).map(([id, at]) =>
          parseStoredRequest(kv(id, at), 'lock:q', layout.getQueueRange('lock:q')),
        ),
      })
      await new Promise((resolve) => setImmediate(resolve))
    },
  }
}

test('who comes or leaves while the queue is read is missed by neither', async () => {
  const { copy, told, watch, answer, member } = made()
  copy.watchRequest(member('b', 12))
  watch().onCreated()
  watch().onEvents([put('b', 12)])
  watch().onEvents([gone('a', 13)])
  await answer(12, { a: 9, b: 12 })
  expect(told).toEqual([12])
})

test('an event that is older than the read changes nothing', async () => {
  const { copy, told, watch, answer, member } = made()
  copy.watchRequest(member('b', 12))
  watch().onCreated()
  await answer(14, { c: 11, b: 12 })
  watch().onEvents([put('a', 9), gone('a', 13)])
  expect(told).toEqual([])
  watch().onEvents([gone('c', 15)])
  expect(told).toEqual([12])
})

test('an entry that the copy has not heard of yet is not taken for gone', async () => {
  const { copy, told, watch, answer, member } = made()
  watch().onCreated()
  await answer(10, { a: 9 })
  copy.watchRequest(member('b', 12))
  watch().onEvents([put('x', 11)])
  expect(told).toEqual([])
  watch().onEvents([put('b', 12)])
  watch().onEvents([gone('b', 13)])
  expect(told).toEqual([12])
})

test('a request is not mistaken for an earlier one that had the same key', async () => {
  const { copy, told, watch, answer, member } = made()
  watch().onCreated()
  await answer(10, { a: 9 })
  copy.watchRequest(member('a', 13))
  watch().onEvents([gone('a', 11), put('b', 12), put('a', 13)])
  expect(told).toEqual([])
  watch().onEvents([gone('a', 14), put('a', 15)])
  expect(told).toEqual([13])
})

test('a value of an unsupported version does not stop the events that follow it', async () => {
  const { copy, told, watch, answer, member } = made()
  copy.watchRequest(member('b', 12))
  watch().onCreated()
  await answer(12, { a: 9, b: 12 })
  const newer = { ...kv('c', 13), value: Buffer.from('{"holdfast":9}') }
  watch().onEvents([{ type: EVENT_TYPE.put, kv: newer }, gone('a', 14)])
  expect(told).toEqual([12])
})

test('when the stream was opened again the queue is read again, because nobody told what happened meanwhile', async () => {
  const { copy, told, watch, answer, member } = made()
  copy.watchRequest(member('b', 12))
  watch().onCreated()
  await answer(12, { a: 9, b: 12 })
  expect(told).toEqual([])
  watch().onCreated()
  await answer(13, { b: 12 })
  expect(told).toEqual([12])
})

test('after a refused watch the queue is read anew, and who is gone hears of it', async () => {
  const { copy, told, watch, answer, member, time } = made()
  copy.watchRequest(member('a', 9))
  watch().onCreated()
  await answer(10, { a: 9 })
  expect(told.splice(0)).toEqual([9])
  watch().onRejected(new EtcdError(GRPC_STATUS.permissionDenied, 'refused'))
  await time.advance(1000)
  watch().onCreated()
  await answer(20, { b: 12 })
  expect(told).toEqual([9])
})

test('a copy is given up a moment after nobody uses it', async () => {
  const { copy, member, isIdle, time } = made()
  const a = member('a', 9)
  copy.watchRequest(a)
  copy.unwatchRequest(a)
  await time.advance(900)
  expect(isIdle()).toBe(false)
  await time.advance(200)
  expect(isIdle()).toBe(true)
})

test('two failed reads restart the watch once', async () => {
  const { time, watch, watchCount, failReads } = made()
  watch().onCreated()
  watch().onCreated()
  await failReads()
  await time.advance(10_000)
  expect(watchCount()).toBe(2)
})
