/** Wrong watch events corrupt the cached queue. That may cost a round trip, but never a lock. */
import { expect, test, vi } from 'vitest'
import type { EtcdConnectionFactory } from '../../../src/backends/etcd/connection.ts'
import { openConnection } from '../../../src/backends/etcd/connection.ts'
import { EtcdBackend, EtcdClient } from '../../../src/backends/etcd/index.ts'
import type { Message } from '../../../src/backends/etcd/rpc.ts'
import { EVENT_TYPE } from '../../../src/backends/etcd/rpc.ts'
import type { LockRequest } from '../../../src/contract.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { Etcd, readRequestKeyValue } from '../../../harness/servers/etcd.ts'
import { closeAfterFile, closeAfterTest } from '../../helpers/cleanup.ts'
import { recordBackendEvents, bindCommands } from '../../helpers/commands.ts'

const TTL_MS = 60_000
const { endpoints } = closeAfterFile(await Etcd.start())
const admin = closeAfterFile(new EtcdClient({ endpoints }))
const otherClient = bindCommands(closeAfterFile(new EtcdBackend(new EtcdClient({ endpoints }))))

function createRequest(name: string, capacity = 1, blocking = true): LockRequest {
  return {
    name,
    ownerToken: realRuntime.token(),
    weight: 1,
    capacity,
    ttlMs: TTL_MS,
    waiterTtlMs: TTL_MS,
    blocking,
  }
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

/** Sends `request` on a new backend, and waits until that backend has cached the queue. */
async function acquireAndWatch(request: LockRequest) {
  let inject: (...events: Message<'Event'>[]) => void = () => {}
  let reads = 0
  const connectionFactory: EtcdConnectionFactory = async (...options) => {
    const connection = await openConnection(...options)
    return {
      endpoint: connection.endpoint,
      call: (...request) => connection.call(...request).finally(() => (reads += 1)),
      watch: (listener) =>
        connection.watch((response) => {
          if (response.created) {
            reads = 0
            inject = (...events) => listener({ ...response, created: false, events })
          }
          listener(response)
        }),
    }
  }
  const client = new EtcdClient({ endpoints }, { connectionFactory })
  const backend = closeAfterTest(new EtcdBackend(client))
  const events = recordBackendEvents(backend)
  await bindCommands(backend).acquire(request)
  reads = 0
  await expect.poll(() => reads).toBe(1)
  await new Promise(setImmediate)
  return {
    ...bindCommands(backend),
    client,
    events,
    inject: (...events: Message<'Event'>[]) => inject(...events),
  }
}

test('an acquire is refused although the cached queue lacks a holder', async () => {
  const holder = createRequest('acquire', 2)
  await otherClient.acquire(holder)
  const { acquire, inject } = await acquireAndWatch(createRequest('acquire', 2))
  inject(await forgeEvent('delete', holder))
  expect(await acquire(createRequest('acquire', 2, false))).toMatchObject({
    status: 'rejected',
    reason: 'busy',
  })
})

test.each([1, 2])(
  'a waiter keeps waiting although the cached queue lacks one of %i holders',
  async (capacity) => {
    const name = `promotion ${capacity}`
    const holders = Array.from({ length: capacity }, () => createRequest(name, capacity))
    for (const holder of holders) await otherClient.acquire(holder)
    const waiter = createRequest(name, capacity)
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
      createRequest(`capacity ${position}`, 2),
      createRequest(`foreign ${position}`),
    ]
    await otherClient.acquire(foreign)
    const { acquire, inject } = await acquireAndWatch(ownRequest)
    const events = [await forgeEvent('delete', ownRequest), await forgeEvent('put', foreign)]
    inject(...events, ...(isOnly ? [] : [await forgeEvent('put', ownRequest)]))
    expect(await acquire(createRequest(ownRequest.name))).toMatchObject({
      status: 'rejected',
      reason: 'capacity-mismatch',
    })
  },
)

test('a holder survives a false deletion event, and is still notified of a real one', async () => {
  const holder = createRequest('deleted')
  const { renew, inject, events } = await acquireAndWatch(holder)
  inject(await forgeEvent('delete', holder))
  expect(events.splice(0)).toHaveLength(1)
  expect(await renew(holder, TTL_MS)).toMatchObject({ status: 'held' })
  await admin.call('DeleteRange', { key: (await readRequestKeyValue(admin, holder)).key })
  await expect.poll(() => events).toHaveLength(1)
  expect(await renew(holder, TTL_MS)).toEqual({ status: 'not-found' })
})

test('with a correct cache, a mutex is handed over in one transaction', async () => {
  const [holder, waiter] = [createRequest('fast path'), createRequest('fast path')]
  await otherClient.acquire(holder)
  const { renew, client, events } = await acquireAndWatch(waiter)
  await otherClient.release(holder)
  await expect.poll(() => events).toHaveLength(1)
  const calls = vi.spyOn(client, 'callStreaming')
  expect(await renew(waiter, TTL_MS)).toMatchObject({ status: 'held' })
  expect(calls.mock.calls.map(([method]) => method)).toEqual(['LeaseGrant', 'Txn'])
})
