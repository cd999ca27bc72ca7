/** A final "no" never comes from a stale read. */

import { EventEmitter, once } from 'node:events'
import { expect, test } from 'vitest'
import { connect } from '../../src/connect/connect.ts'
import type { HeldResult } from '../../src/contract.ts'
import { BackendError } from '../../src/errors/errors.ts'
import { DAY_MS } from '../../src/util/time-units.ts'
import { bindCommands } from '../harness/helpers/commands.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'

/**
 * Two clients of one store. Like those of a Galera node, the plain reads of `lagging` return the
 * documents as of the last `catchUp`. A consistent read and a write catch up too.
 */
function setUp() {
  const fixture = new StoreFixture()
  const counts = { consistentReads: 0, writes: 0 }
  let replica = new Map(fixture.documents.byName)
  const catchUp = (): void => void (replica = new Map(fixture.documents.byName))
  const current = fixture.createBackend()
  const lagging = fixture.createBackend({}, (store) => ({
    async read(name) {
      return { ...(await store.read(name)), version: '', value: '', ...replica.get(name) }
    },
    readConsistent(name) {
      counts.consistentReads += 1
      catchUp()
      return store.read(name)
    },
    compareAndSet(request) {
      counts.writes += 1
      return store.compareAndSet(request).finally(catchUp)
    },
  }))
  const runtime = fixture.time.runtime()
  const [locks, laggingLocks] = [connect(current, { runtime }), connect(lagging, { runtime })]
  return { scene: fixture, current, lagging, locks, laggingLocks, counts, catchUp }
}

test('a renewal finds a lease that the plain read lacks', async () => {
  const { scene: fixture, current, lagging } = setUp()
  const lease = fixture.createRequest({ detached: true })
  await fixture.acquire(current, lease)
  const renewal = await fixture.runUntilSettled(bindCommands(lagging).renew(lease, 1000))
  expect(renewal).toMatchObject({ status: 'held' })
})

test('a renewal finds a holder that the plain read still shows as a waiter', async () => {
  const { scene: fixture, current, lagging, catchUp } = setUp()
  const [first, lease] = [
    fixture.createRequest(),
    fixture.createRequest({ detached: true, blocking: true }),
  ]
  for (const request of [first, lease]) await fixture.acquire(current, request)
  catchUp()
  await fixture.release(current, first)
  const renewal = await fixture.runUntilSettled(bindCommands(lagging).renew(lease, 1000))
  expect(renewal).toMatchObject({ status: 'held' })
})

test.each(['release', 'forceRelease'])(
  'a %s frees a lock that the plain read lacks',
  async (op) => {
    const { scene: fixture, current, lagging } = setUp()
    const lease = fixture.createRequest({ detached: true })
    const { fencingToken } = (await fixture.acquire(current, lease)) as HeldResult
    const { release, forceRelease } = bindCommands(lagging)
    const releasing = op === 'release' ? release(lease) : forceRelease('a', fencingToken)
    expect(await fixture.runUntilSettled(releasing)).toBe(true)
    expect(await fixture.acquire(current)).toMatchObject({ status: 'held' })
  },
)

test.each([
  ['busy', {}],
  ['with another capacity', { weight: 1, capacity: 2 }],
])('a try gets a free lock that the plain read shows as %s', async (_, fields) => {
  const { scene: fixture, current, lagging, catchUp } = setUp()
  const holder = fixture.createRequest(fields)
  await fixture.acquire(current, holder)
  catchUp()
  await fixture.release(current, holder)
  expect(await fixture.acquire(lagging)).toMatchObject({ status: 'held' })
})

test('an unknown token causes no write', async () => {
  const { scene: fixture, lagging, counts } = setUp()
  const renewal = await fixture.runUntilSettled(
    bindCommands(lagging).renew(fixture.createRequest(), 1000),
  )
  expect(renewal).toEqual({ status: 'not-found' })
  expect(await fixture.release(lagging, fixture.createRequest())).toBe(false)
  expect(counts.writes).toBe(0)
})

test('grants, releases, polls and plain inspections need no consistent read', async () => {
  const { scene: fixture, lagging, counts } = setUp()
  const { renew, inspect } = bindCommands(lagging)
  const [holder, waiter] = [fixture.createRequest(), fixture.createRequest({ blocking: true })]
  for (const request of [holder, waiter]) await fixture.acquire(lagging, request)
  expect(await fixture.runUntilSettled(renew(waiter, 1000))).toMatchObject({ status: 'waiting' })
  await fixture.runUntilSettled(inspect('a'))
  await fixture.time.advance(200)
  for (const request of [waiter, holder]) await fixture.release(lagging, request)
  expect(counts.consistentReads).toBe(0)
})

test('a job does not run again if the plain read lacks its record', async () => {
  const { scene: fixture, locks, laggingLocks } = setUp()
  const statuses: string[] = []
  for (const client of [locks, laggingLocks])
    statuses.push(
      (await fixture.runUntilSettled(client.job('report', { cron: '@daily' }, () => {}).run()))
        .status,
    )
  expect(statuses).toEqual(['ran', 'done'])
})

test('a job runs after a removal that the plain read lacks', async () => {
  const { scene: fixture, locks, laggingLocks, catchUp } = setUp()
  await fixture.runUntilSettled(locks.job('report', { cron: '@daily' }, () => {}).run())
  catchUp()
  await fixture.runUntilSettled(locks.admin.removeJob('report'))
  const job = laggingLocks.job('report', { cron: '@daily' }, () => {})
  expect(await fixture.runUntilSettled(job.run())).toMatchObject({ status: 'ran' })
})

test('a job waits until a majority can confirm the read of its record', async () => {
  const fixture = new StoreFixture()
  const errors = [new BackendError('NOT_REPLICATED', 'no majority')]
  const backend = fixture.createBackend({}, (store) => ({
    readConsistent: (name) => (errors.length > 0 ? Promise.reject(errors.pop()) : store.read(name)),
  }))
  const locks = connect(backend, { runtime: fixture.time.runtime() })
  const job = locks.job('report', { cron: '@daily' }, () => {})
  expect(await fixture.runUntilSettled(job.run({ wait: '1m' }))).toMatchObject({ status: 'ran' })
})

test('removeJob deletes a record that the plain read lacks', async () => {
  const { scene: fixture, locks, laggingLocks } = setUp()
  await fixture.runUntilSettled(locks.job('report', { cron: '@daily' }, () => {}).run())
  await fixture.runUntilSettled(laggingLocks.admin.removeJob('report'))
  expect(await fixture.runUntilSettled(locks.admin.inspectJob('report'))).toBeUndefined()
})

test('a release request does not report a lock as free that the plain read lacks', async () => {
  const { scene: fixture, locks, laggingLocks } = setUp()
  await fixture.runUntilSettled(locks.acquire('a'))
  expect(
    await fixture.runUntilSettled(laggingLocks.admin.requestRelease('a', { wait: '1s' })),
  ).toBe(false)
})

test('a release request does not take a poll that predates the grant for a release', async () => {
  const { scene: fixture, locks } = setUp()
  await fixture.runUntilSettled(locks.acquire('a'))
  // As behind a load balancer, plain reads of the lock reach a node that never catches up.
  const backend = fixture.createBackend({}, (store) => ({
    read: async (name) => ({
      ...(await store.read(name)),
      ...(name === 'lock:a' && { version: '', value: '' }),
    }),
    readConsistent: (name) => store.read(name),
  }))
  const requester = connect(backend, { runtime: fixture.time.runtime() })
  expect(await fixture.runUntilSettled(requester.admin.requestRelease('a', { wait: '1s' }))).toBe(
    false,
  )
})

test('the release of a force-released lease returns false, despite a cached document', async () => {
  const fixture = new StoreFixture()
  const [first, second] = [fixture.createBackend(), fixture.createBackend()]
  const request = fixture.createRequest({ ttlMs: 60_000 })
  const { fencingToken } = (await fixture.acquire(first, request)) as HeldResult
  expect(
    await fixture.runUntilSettled(
      second.execute([{ op: 'forceRelease', name: 'a', fencingToken } as const])[0]!,
    ),
  ).toBe(true)
  expect(await fixture.acquire(second)).toMatchObject({ status: 'held' })
  expect(await fixture.release(first, request)).toBe(false)
})

test('a client that was paused for days in its first write issues no old fencing token', async () => {
  const fixture = new StoreFixture()
  const signals = new EventEmitter()
  const [isWriting, resumed] = [once(signals, 'write'), once(signals, 'resume')]
  const paused = fixture.createBackend({}, (store) => ({
    async compareAndSet(request) {
      signals.emit('write')
      await resumed
      return store.compareAndSet(request)
    },
  }))
  const acquiring = bindCommands(paused).acquire(fixture.createRequest({ ttlMs: 7 * DAY_MS }))
  await fixture.runUntilSettled(isWriting)
  await fixture.time.advance(1000)
  const earlier = (await fixture.acquire(fixture.createBackend())) as HeldResult

  // The store deletes the expired document, so it is absent again, as the paused client has read.
  fixture.time.block(2 * DAY_MS)
  fixture.documents.byName.clear()
  signals.emit('resume')
  const later = (await fixture.runUntilSettled(acquiring)) as HeldResult
  expect(later.fencingToken).toBeGreaterThan(earlier.fencingToken)
})
