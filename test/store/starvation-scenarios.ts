/** The clients and scenarios that the short and the long starvation tests share. */

import { expect } from 'vitest'
import type { Backend } from '../../src/contract.ts'
import type { Locks } from '../../src/index.ts'
import { sleepFor } from '../../src/runtime/runtime.ts'
import type { SimulatedRuntime } from '../../src/testing/simulated.ts'
import { connect } from '../harness/connect.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'
import { trackOutcome } from '../harness/helpers/world.ts'

export const DISTANT_MS = 150

export interface Client {
  readonly backend: Backend
  readonly locks: Locks
  readonly runtime: SimulatedRuntime
  /** `lostPlaces` counts renewals that found no request. */
  readonly counts: { reads: number; grants: number; lostPlaces: number }
}

/** Adds a client with a steady round-trip time. Its requests travel on while it is paused. */
export function addClient(fixture: StoreFixture, roundTripMs: number): Client {
  const runtime = fixture.time.runtime()
  const counts = { reads: 0, grants: 0, lostPlaces: 0 }
  const getDelayMs = (): number => roundTripMs * (0.475 + runtime.random() / 20)
  const send = async <T>(request: () => Promise<T>): Promise<T> => {
    await sleepFor(fixture.clock, getDelayMs())
    const reply = await request()
    await sleepFor(runtime, getDelayMs())
    return reply
  }
  const backend = fixture.createBackend(
    {},
    (store) => ({
      read(name) {
        counts.reads += 1
        return send(() => store.read(name))
      },
      readSummary: (name) => send(async () => fixture.documents.byName.get(name)?.summary ?? ''),
      compareAndSet: (request) => send(() => store.compareAndSet(request)),
    }),
    { runtime },
  )
  const execute = backend.execute.bind(backend)
  const record = (result: unknown): void => {
    if (Object(result).status === 'not-found') counts.lostPlaces += 1
  }
  backend.execute = (commands) => {
    const results = execute(commands)
    // The client receives the same error.
    for (const result of results) result.then(record, () => {})
    return results
  }
  const logger = { warn() {}, debug() {} }
  return { backend, locks: connect(backend, { runtime, logger }), runtime, counts }
}

/** Starts callers that take the lock again and again. */
export function compete(
  { locks, runtime, counts }: Client,
  permits: number,
  holdMs: number,
  callerCount = 3,
): void {
  const lock = permits === 1 ? locks.mutex('a') : locks.semaphore('a', permits)
  const call = async (): Promise<void> => {
    for (;;) {
      await lock.run(() => sleepFor(runtime, holdMs))
      counts.grants += 1
    }
  }
  for (let caller = 0; caller < callerCount; caller += 1) void call()
}

/** Queues a waiter of a client that then crashes, and returns the function that promotes it. */
export async function addDeadWaiter(fixture: StoreFixture): Promise<() => Promise<unknown>> {
  const lease = await fixture.runUntilSettled(addClient(fixture, 2).locks.acquire('a'))
  const dead = addClient(fixture, 2)
  void dead.locks.acquire('a')
  await fixture.time.advance(100)
  dead.runtime.kill()
  return () => fixture.runUntilSettled(lease.release())
}

/** Expects that a distant client and its nearby rivals all get the lock repeatedly. */
export async function expectTurnsForAll({
  rivalCount,
  permits,
}: {
  readonly rivalCount: number
  readonly permits: number
}): Promise<void> {
  const fixture = new StoreFixture()
  const rivals = Array.from({ length: rivalCount }, () => addClient(fixture, 2))
  for (const rival of rivals) compete(rival, permits, 60)
  await fixture.time.advance(500)
  const distant = addClient(fixture, DISTANT_MS)
  compete(distant, permits, 0)
  await fixture.time.advance(10_000)
  for (const { counts } of [distant, ...rivals]) {
    expect(counts.grants).toBeGreaterThanOrEqual(4)
    expect(counts.lostPlaces).toBe(0)
  }
}

/** Expects that no client loses its place in the queue when a crashed waiter is promoted. */
export async function expectPlacesKept({
  clientCount,
  roundTripMs,
}: {
  readonly clientCount: number
  readonly roundTripMs: number
}): Promise<void> {
  const fixture = new StoreFixture()
  const promoteDeadWaiter = await addDeadWaiter(fixture)
  const clients = Array.from({ length: clientCount }, () => addClient(fixture, roundTripMs))
  clients.push(addClient(fixture, DISTANT_MS))
  const outcomes = []
  for (const { locks } of clients) {
    outcomes.push(trackOutcome(locks.acquire('a')))
    await fixture.time.advance(37)
  }
  await fixture.time.advance(2000)
  await promoteDeadWaiter()
  await fixture.time.advance(5000)
  expect(outcomes[0]?.value?.state).toBe('held')
  await fixture.time.advance(1000)
  expect(clients.filter(({ counts }) => counts.lostPlaces > 0)).toHaveLength(0)
}
