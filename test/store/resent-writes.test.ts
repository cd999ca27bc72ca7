/** An SDK resends a write whose reply was lost, and the store reports the second copy's conflict. */

import { describe, expect, test } from 'vitest'
import { connect, createBackend, type Locks, type Store } from '../../src/entry-points/store.ts'
import { describeConformance } from '../harness/helpers/conformance/suite.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'

/** Resends every other write, so that the repetition of a round succeeds. */
function resendWrites(store: Store, beforeResend = async (): Promise<void> => {}): Store {
  let writeCount = 0
  return {
    ...store,
    async compareAndSet(request) {
      const isWritten = await store.compareAndSet(request)
      if (!isWritten || (writeCount += 1) % 2 === 0) return isWritten
      await beforeResend()
      return store.compareAndSet(request)
    },
  }
}

/** A document keeps the receipts of its last 16 releases. */
const EARLIER_RELEASE_COUNTS = [0, 7, 15, 16, 40]

async function leaveReceipts(locks: Locks, count: number): Promise<void> {
  for (let index = 0; index < count; index += 1) {
    const { token } = await locks.acquire('a', { detached: true, ttl: '1m' })
    await locks.release('a', token)
  }
}

describe.each<[string, (store: Store) => Store]>([
  ['reads before each write', (store) => ({ ...store, checksDeadline: false })],
  ['checks deadlines', (store) => store],
  [
    'has lagging reads',
    (store) => ({ ...store, checksDeadline: false, readConsistent: (name) => store.read(name) }),
  ],
])('a store that %s', (_, adapt) => {
  /** Another client takes the lock `a` several times between the two copies of each write. */
  function createClients(rivalTurns = 3) {
    const fixture = new StoreFixture()
    const runtime = fixture.time.runtime()
    const rival = connect(fixture.createStore(), { runtime })
    const takeTurns = async (): Promise<void> => {
      for (let turn = 0; turn < rivalTurns; turn += 1)
        await (await rival.tryAcquire('a'))?.release()
    }
    const locks = connect(resendWrites(adapt(fixture.createStore()), takeTurns), { runtime })
    return { fixture, locks, rival }
  }

  test('reports no lost lease', async () => {
    const { fixture, locks } = createClients()
    expect(await fixture.runUntilSettled(locks.run('a', () => 'ran'))).toBe('ran')
  })

  test.each(EARLIER_RELEASE_COUNTS)(
    'reports the release of a detached lease once, after %i others',
    async (count) => {
      const { fixture, locks, rival } = createClients()
      await fixture.runUntilSettled(leaveReceipts(rival, count))
      const { token } = await fixture.runUntilSettled(
        rival.acquire('a', { detached: true, ttl: '1m' }),
      )
      expect(await fixture.runUntilSettled(locks.release('a', token))).toBe(true)
      expect(await fixture.runUntilSettled(locks.release('a', token))).toBe(false)
    },
  )

  test.each(EARLIER_RELEASE_COUNTS)(
    'reports a force release once, after %i releases',
    async (count) => {
      const { fixture, rival } = createClients()
      await fixture.runUntilSettled(leaveReceipts(rival, count))
      const backend = createBackend(resendWrites(adapt(fixture.createStore())))
      const lease = await fixture.runUntilSettled(rival.acquire('a'))
      const fencingToken = Number(lease.fencingToken)
      const forceRelease = (): Promise<boolean[]> =>
        Promise.all(
          backend.execute([{ op: 'forceRelease', name: 'lock:a', fencingToken } as const]),
        )
      expect([await forceRelease(), await forceRelease()]).toEqual([[true], [false]])
    },
  )

  test('still reports a lease that an operator has removed as lost', async () => {
    const { fixture, locks, rival } = createClients()
    const run = locks.run('a', async ({ fencingToken }) => {
      await rival.admin.forceRelease('a', fencingToken)
    })
    await expect(fixture.runUntilSettled(run)).rejects.toMatchObject({ code: 'LEASE_LOST' })
  })
})

test('a store that reads before each write reports no lost lease on a busy lock', async () => {
  const fixture = new StoreFixture()
  const runtime = fixture.time.runtime()
  const rival = connect(fixture.createStore(), { runtime })
  const store = resendWrites({ ...fixture.createStore(), checksDeadline: false }, async () => {
    for (let turn = 0; turn < 50; turn += 1) await (await rival.tryAcquire('a'))?.release()
  })
  const run = connect(store, { runtime }).run('a', () => 'ran')
  expect(await fixture.runUntilSettled(run)).toBe('ran')
})

describeConformance(
  'cas: resends writes, and assigns its own versions',
  () => {
    const fixture = new StoreFixture()
    let version = 0
    const override = (store: Store): Store => ({
      ...resendWrites({
        ...store,
        compareAndSet: (request) => store.compareAndSet({ ...request, version: `${++version}` }),
      }),
      checksDeadline: false,
    })
    return {
      createBackend: () =>
        fixture.createBackend({ latencyMs: 3 }, override, { mayResendWrites: true }),
      advance: (ms) => fixture.time.advance(ms),
      runUntilSettled: (work) => fixture.runUntilSettled(work),
    }
  },
  { concurrent: false },
)
