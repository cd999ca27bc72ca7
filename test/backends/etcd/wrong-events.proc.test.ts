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
const other = bindCommands(closeAfterFile(new EtcdBackend(new EtcdClient({ endpoints }))))

function createEntry(name: string, capacity = 1, wait = true): LockRequest {
  return {
    name,
    ownerToken: realRuntime.token(),
    weight: 1,
    capacity,
    ttlMs: TTL_MS,
    waiterTtlMs: TTL_MS,
    blocking: wait,
  }
}

/** Builds an event about an existing key, at a revision that etcd has not reached. */
async function forgeEvent(
  type: keyof typeof EVENT_TYPE,
  entry: LockRequest,
): Promise<Message<'Event'>> {
  const kv = await readRequestKeyValue(admin, entry)
  const { header } = await admin.call('Range', { key: kv.key })
  return { type: EVENT_TYPE[type], kv: { ...kv, modRevision: header!.revision + 1000 } }
}

/** Joins with `entry` on a new backend, and waits until that backend has cached the queue. */
async function joinAndWatch(entry: LockRequest) {
  let inject: (...events: Message<'Event'>[]) => void = () => {}
  let reads = 0
  const open: EtcdConnectionFactory = async (...options) => {
    const connection = await openConnection(...options)
    return {
      endpoint: connection.endpoint,
      call: (...request) => connection.call(...request).finally(() => (reads += 1)),
      watch: (hear) =>
        connection.watch((response) => {
          if (response.created) {
            reads = 0
            inject = (...events) => hear({ ...response, created: false, events })
          }
          hear(response)
        }),
    }
  }
  const client = new EtcdClient({ endpoints }, { connectionFactory: open })
  const backend = closeAfterTest(new EtcdBackend(client))
  const hints = recordBackendEvents(backend)
  await bindCommands(backend).acquire(entry)
  reads = 0
  await expect.poll(() => reads).toBe(1)
  await new Promise(setImmediate)
  return {
    ...bindCommands(backend),
    client,
    hints,
    inject: (...events: Message<'Event'>[]) => inject(...events),
  }
}

test('an acquire is refused although the cached queue lacks a holder', async () => {
  const holder = createEntry('acquire', 2)
  await other.acquire(holder)
  const { acquire, inject } = await joinAndWatch(createEntry('acquire', 2))
  inject(await forgeEvent('delete', holder))
  expect(await acquire(createEntry('acquire', 2, false))).toMatchObject({
    status: 'rejected',
    reason: 'busy',
  })
})

test.each([1, 2])(
  'a waiter keeps waiting although the cached queue lacks one of %i holders',
  async (capacity) => {
    const name = `promotion ${capacity}`
    const holders = Array.from({ length: capacity }, () => createEntry(name, capacity))
    for (const holder of holders) await other.acquire(holder)
    const waiter = createEntry(name, capacity)
    const { renew, inject, hints } = await joinAndWatch(waiter)
    inject(await forgeEvent('delete', holders[0]!))
    expect(hints).toHaveLength(1)
    expect(await renew(waiter, TTL_MS)).toMatchObject({ status: 'waiting', ahead: capacity })
  },
)

test.each([
  ['only', true],
  ['first', false],
])(
  'another capacity is refused although the %s cached request is from another lock',
  async (position, isOnly) => {
    const [own, foreign] = [
      createEntry(`capacity ${position}`, 2),
      createEntry(`foreign ${position}`),
    ]
    await other.acquire(foreign)
    const { acquire, inject } = await joinAndWatch(own)
    const events = [await forgeEvent('delete', own), await forgeEvent('put', foreign)]
    inject(...events, ...(isOnly ? [] : [await forgeEvent('put', own)]))
    expect(await acquire(createEntry(own.name))).toMatchObject({
      status: 'rejected',
      reason: 'capacity-mismatch',
    })
  },
)

test('a holder survives a false deletion event, and is still notified of a real one', async () => {
  const holder = createEntry('deleted')
  const { renew, inject, hints } = await joinAndWatch(holder)
  inject(await forgeEvent('delete', holder))
  expect(hints.splice(0)).toHaveLength(1)
  expect(await renew(holder, TTL_MS)).toMatchObject({ status: 'held' })
  await admin.call('DeleteRange', { key: (await readRequestKeyValue(admin, holder)).key })
  await expect.poll(() => hints).toHaveLength(1)
  expect(await renew(holder, TTL_MS)).toEqual({ status: 'not-found' })
})

test('with a correct cache, a mutex is handed over in one transaction', async () => {
  const [holder, waiter] = [createEntry('fast path'), createEntry('fast path')]
  await other.acquire(holder)
  const { renew, client, hints } = await joinAndWatch(waiter)
  await other.release(holder)
  await expect.poll(() => hints).toHaveLength(1)
  const calls = vi.spyOn(client, 'callStreaming')
  expect(await renew(waiter, TTL_MS)).toMatchObject({ status: 'held' })
  expect(calls.mock.calls.map(([method]) => method)).toEqual(['LeaseGrant', 'Txn'])
})
