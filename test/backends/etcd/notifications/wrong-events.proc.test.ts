/** Wrong watch events may cost a round trip, but never a lock. */

import { expect, test, vi } from 'vitest'
import { EtcdBackend } from '../../../../src/backends/etcd/backend.ts'
import { EtcdClient } from '../../../../src/backends/etcd/grpc/client.ts'
import {
  type EtcdConnectionFactory,
  openConnection,
} from '../../../../src/backends/etcd/grpc/connection.ts'
import { EVENT_TYPE, type Message } from '../../../../src/backends/etcd/grpc/rpc.ts'
import type { LockRequest } from '../../../../src/contract.ts'
import { closeAfterFile, closeAfterTest } from '../../../harness/helpers/cleanup.ts'
import {
  createRequest,
  recordBackendEvents,
  bindCommands,
  dropContention,
} from '../../../harness/helpers/commands.ts'
import { Etcd, readRequestKeyValue } from '../../../harness/servers/etcd.ts'

const TTL_MS = 60_000
const { endpoints } = closeAfterFile(await Etcd.start())
const admin = closeAfterFile(new EtcdClient({ endpoints }))
const otherClient = bindCommands(closeAfterFile(new EtcdBackend(new EtcdClient({ endpoints }))))

function createPermit(name: string, capacity = 1, blocking = true): LockRequest {
  return createRequest(name, { weight: 1, capacity, ttlMs: TTL_MS, waiterTtlMs: TTL_MS, blocking })
}

/** Builds an event about an existing key, at a revision that etcd has not reached. */
async function forgeEvent(
  type: keyof typeof EVENT_TYPE,
  request: LockRequest,
): Promise<Message<'Event'>> {
  const kv = await readRequestKeyValue(admin, request)
  const { header } = await admin.call('Range', { key: kv.key })
  return { type: EVENT_TYPE[type], kv: { ...kv, modRevision: header!.revision + 1000 } }
}

/** Sends `request` on a new backend, and waits until its watches have caught up. */
async function acquireAndWatch(request: LockRequest) {
  let inject: (...events: Message<'Event'>[]) => void = () => {}
  const keysByWatchId = new Map<number, Buffer | undefined>()
  let createdCount = 0
  let callsInFlight = 0
  const connectionFactory: EtcdConnectionFactory = async (...options) => {
    const connection = await openConnection(...options)
    let streamCount = 0
    return {
      endpoint: connection.endpoint,
      call(...request) {
        callsInFlight += 1
        return connection.call(...request).finally(() => (callsInFlight -= 1))
      },
      watch(listener) {
        // The first stream only reads the Raft term.
        if (streamCount++ === 0) return connection.watch(listener)
        const stream = connection.watch((response) => {
          if (response.created) createdCount += 1
          // The watch of a queue receives every event, and that of a key only its own.
          inject = (...all) => {
            for (const [watchId, key] of keysByWatchId) {
              const events = all.filter(({ kv }) => key?.equals(kv!.key) ?? true)
              listener({ ...response, watchId, created: false, events })
            }
          }
          listener(response)
        })
        const send: typeof stream.send = (message) => {
          const { watchId, key, rangeEnd } = message.createRequest ?? {}
          if (watchId) keysByWatchId.set(watchId, rangeEnd?.length ? undefined : key)
          stream.send(message)
        }
        return { ...stream, send }
      },
    }
  }
  const client = new EtcdClient({ endpoints }, { connectionFactory })
  const backend = closeAfterTest(new EtcdBackend(client))
  const events = recordBackendEvents(backend)
  const { status } = await bindCommands(backend).acquire(request)
  if (status === 'waiting') dropContention(events, request.name)
  await vi.waitFor(async () => {
    expect(createdCount).toBe(Math.max(1, keysByWatchId.size))
    // Each new watch starts a read.
    await new Promise(setImmediate)
    expect(callsInFlight).toBe(0)
  }, 10_000)
  await new Promise(setImmediate)
  return {
    ...bindCommands(backend),
    client,
    events,
    inject: (...events: Message<'Event'>[]) => inject(...events),
  }
}

test('an acquire is refused although the cached queue lacks a holder', async () => {
  const [holder, other] = [createPermit('acquire', 2), createPermit('acquire', 2)]
  await otherClient.acquire(holder)
  await otherClient.acquire(other)
  // Only a waiter makes its client cache the queue.
  const { acquire, inject } = await acquireAndWatch(createPermit('acquire', 2))
  inject(await forgeEvent('delete', other))
  inject(await forgeEvent('delete', holder))
  expect(await acquire(createPermit('acquire', 2, false))).toMatchObject({
    status: 'rejected',
    reason: 'busy',
  })
})

test.each([1, 2])(
  'a waiter keeps waiting although the cached queue lacks one of %i holders',
  async (capacity) => {
    const name = `promotion ${capacity}`
    const holders = Array.from({ length: capacity }, () => createPermit(name, capacity))
    for (const holder of holders) await otherClient.acquire(holder)
    const waiter = createPermit(name, capacity)
    const { renew, inject, events } = await acquireAndWatch(waiter)
    inject(await forgeEvent('delete', holders[0]!))
    expect(events).toHaveLength(1)
    expect(await renew(waiter, TTL_MS)).toMatchObject({ status: 'waiting', ahead: capacity })
  },
)

test.each([
  ['only', true],
  ['first', false],
])(
  'another capacity is refused although the %s cached request is from another lock',
  async (position, isOnly) => {
    const [ownRequest, foreign] = [
      createPermit(`capacity ${position}`, 2),
      createPermit(`foreign ${position}`),
    ]
    await otherClient.acquire(foreign)
    const holders = [1, 2].map(() => createPermit(ownRequest.name, 2))
    for (const holder of holders) await otherClient.acquire(holder)
    const { acquire, inject } = await acquireAndWatch(ownRequest)
    const deletions = [...holders, ownRequest].map((each) => forgeEvent('delete', each))
    const events = [...(await Promise.all(deletions)), await forgeEvent('put', foreign)]
    inject(...events, ...(isOnly ? [] : [await forgeEvent('put', ownRequest)]))
    expect(await acquire(createPermit(ownRequest.name))).toMatchObject({
      status: 'rejected',
      reason: 'capacity-mismatch',
    })
  },
)

test('a waiter is still notified of its turn after a false deletion of its blocker', async () => {
  const [holder, waiter] = [createPermit('blocker'), createPermit('blocker')]
  await otherClient.acquire(holder)
  const { renew, inject, events } = await acquireAndWatch(waiter)
  inject(await forgeEvent('delete', holder))
  expect(events.splice(0)).toHaveLength(1)
  expect(await renew(waiter, TTL_MS)).toMatchObject({ status: 'waiting' })
  await otherClient.release(holder)
  await expect.poll(() => events).toHaveLength(1)
})

test('a holder survives a false deletion event, and is still notified of a real one', async () => {
  const holder = createPermit('deleted')
  const { renew, inject, events } = await acquireAndWatch(holder)
  inject(await forgeEvent('delete', holder))
  expect(events.splice(0)).toHaveLength(1)
  expect(await renew(holder, TTL_MS)).toMatchObject({ status: 'held' })
  await admin.call('DeleteRange', { key: (await readRequestKeyValue(admin, holder)).key })
  await expect.poll(() => events).toHaveLength(1)
  expect(await renew(holder, TTL_MS)).toEqual({ status: 'not-found' })
})

test('with correct events, a mutex is handed over in one transaction', async () => {
  const [holder, waiter] = [createPermit('fast path'), createPermit('fast path')]
  await otherClient.acquire(holder)
  const { renew, client, events } = await acquireAndWatch(waiter)
  await otherClient.release(holder)
  await expect.poll(() => events).toHaveLength(1)
  const calls = vi.spyOn(client, 'callStreaming')
  expect(await renew(waiter, TTL_MS)).toMatchObject({ status: 'held' })
  expect(calls.mock.calls.map(([method]) => method)).toEqual(['LeaseGrant', 'Txn'])
})
