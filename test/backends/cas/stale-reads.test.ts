/** A final "no" never comes from a stale read. */
import { expect, test } from 'vitest'
import { connect } from '../../../src/connect.ts'
import type { HeldResult } from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors.ts'
import { bindCommands } from '../../helpers/commands.ts'
import { Scene } from './helpers.ts'

/**
 * Two clients of one store. Like those of a Galera node, the plain reads of `lagging` return the
 * documents as of the last `catchUp`. A consistent read and a write catch up too.
 */
function setUp() {
  const scene = new Scene()
  const counts = { consistentReads: 0, writes: 0 }
  let replica = new Map(scene.documents.all)
  const catchUp = (): void => void (replica = new Map(scene.documents.all))
  const current = scene.process()
  const lagging = scene.process({}, (store) => ({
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
  const runtime = scene.time.runtime()
  const [locks, laggingLocks] = [connect(current, { runtime }), connect(lagging, { runtime })]
  return { scene, current, lagging, locks, laggingLocks, counts, catchUp }
}

test('a renewal finds a lease that the plain read lacks', async () => {
  const { scene, current, lagging } = setUp()
  const lease = scene.entry({ detached: true })
  await scene.join(current, lease)
  const renewal = await scene.during(bindCommands(lagging).renew(lease, 1000))
  expect(renewal).toMatchObject({ status: 'held' })
})

test('a renewal finds a holder that the plain read still shows as a waiter', async () => {
  const { scene, current, lagging, catchUp } = setUp()
  const [first, lease] = [scene.entry(), scene.entry({ detached: true, blocking: true })]
  for (const request of [first, lease]) await scene.join(current, request)
  catchUp()
  await scene.leave(current, first)
  const renewal = await scene.during(bindCommands(lagging).renew(lease, 1000))
  expect(renewal).toMatchObject({ status: 'held' })
})

test.each(['release', 'forceRelease'])(
  'a %s frees a lock that the plain read lacks',
  async (op) => {
    const { scene, current, lagging } = setUp()
    const lease = scene.entry({ detached: true })
    const { fencingToken } = (await scene.join(current, lease)) as HeldResult
    const { release, forceRelease } = bindCommands(lagging)
    const releasing = op === 'release' ? release(lease) : forceRelease('a', fencingToken)
    expect(await scene.during(releasing)).toBe(true)
    expect(await scene.join(current)).toMatchObject({ status: 'held' })
  },
)

test.each([
  ['busy', {}],
  ['with another capacity', { weight: 1, capacity: 2 }],
])('a try gets a free lock that the plain read shows as %s', async (_, fields) => {
  const { scene, current, lagging, catchUp } = setUp()
  const holder = scene.entry(fields)
  await scene.join(current, holder)
  catchUp()
  await scene.leave(current, holder)
  expect(await scene.join(lagging)).toMatchObject({ status: 'held' })
})

test('an unknown token causes no write', async () => {
  const { scene, lagging, counts } = setUp()
  const renewal = await scene.during(bindCommands(lagging).renew(scene.entry(), 1000))
  expect(renewal).toEqual({ status: 'not-found' })
  expect(await scene.leave(lagging, scene.entry())).toBe(false)
  expect(counts.writes).toBe(0)
})

test('grants, releases, polls and plain inspections need no consistent read', async () => {
  const { scene, lagging, counts } = setUp()
  const { renew, inspect } = bindCommands(lagging)
  const [holder, waiter] = [scene.entry(), scene.entry({ blocking: true })]
  for (const request of [holder, waiter]) await scene.join(lagging, request)
  expect(await scene.during(renew(waiter, 1000))).toMatchObject({ status: 'waiting' })
  await scene.during(inspect('a'))
  await scene.time.advance(200)
  for (const request of [waiter, holder]) await scene.leave(lagging, request)
  expect(counts.consistentReads).toBe(0)
})

test('a job does not run again if the plain read lacks its record', async () => {
  const { scene, locks, laggingLocks } = setUp()
  const statuses: string[] = []
  for (const client of [locks, laggingLocks])
    statuses.push(
      (await scene.during(client.job('report', { every: '1d' }, () => {}).run())).status,
    )
  expect(statuses).toEqual(['ran', 'done'])
})

test('a job runs after a reset that the plain read lacks', async () => {
  const { scene, locks, laggingLocks, catchUp } = setUp()
  await scene.during(locks.job('report', { every: '1d' }, () => {}).run())
  catchUp()
  await scene.during(locks.resetJob('report'))
  const job = laggingLocks.job('report', { every: '1d' }, () => {})
  expect(await scene.during(job.run())).toMatchObject({ status: 'ran' })
})

test('a job waits until a majority can confirm the read of its record', async () => {
  const scene = new Scene()
  const errors = [new BackendError('NOT_REPLICATED', 'no majority')]
  const backend = scene.process({}, (store) => ({
    readConsistent: (name) => (errors.length > 0 ? Promise.reject(errors.pop()) : store.read(name)),
  }))
  const locks = connect(backend, { runtime: scene.time.runtime() })
  const job = locks.job('report', { every: '1d', wait: '1m' }, () => {})
  expect(await scene.during(job.run())).toMatchObject({ status: 'ran' })
})

test('a reset removes a record that the plain read lacks', async () => {
  const { scene, locks, laggingLocks } = setUp()
  await scene.during(locks.job('report', { every: '1d' }, () => {}).run())
  expect(await scene.during(laggingLocks.resetJob('report'))).toBe(true)
})

test('a release request does not report a lock as free that the plain read lacks', async () => {
  const { scene, locks, laggingLocks } = setUp()
  await scene.during(locks.acquire('a'))
  expect(await scene.during(laggingLocks.requestRelease('a', { wait: '1s' }))).toBe(false)
})

test('a release request does not take a poll that predates the grant for a release', async () => {
  const { scene, locks } = setUp()
  await scene.during(locks.acquire('a'))
  // As behind a load balancer, plain reads of the lock reach a node that never catches up.
  const backend = scene.process({}, (store) => ({
    read: async (name) => ({
      ...(await store.read(name)),
      ...(name === 'lock:a' && { version: '', value: '' }),
    }),
    readConsistent: (name) => store.read(name),
  }))
  const requester = connect(backend, { runtime: scene.time.runtime() })
  expect(await scene.during(requester.requestRelease('a', { wait: '1s' }))).toBe(false)
})

test('whoever releases a lease that was taken away meanwhile is told so, though it remembers the document', async () => {
  const scene = new Scene()
  const [first, second] = [scene.process(), scene.process()]
  const entry = scene.entry({ ttlMs: 60_000 })
  const { fencingToken } = (await scene.join(first, entry)) as HeldResult
  expect(
    await scene.during(
      second.execute([{ op: 'forceRelease', name: 'a', fencingToken } as const])[0]!,
    ),
  ).toBe(true)
  expect(await scene.join(second)).toMatchObject({ status: 'held' })
  expect(await scene.leave(first, entry)).toBe(false)
})
