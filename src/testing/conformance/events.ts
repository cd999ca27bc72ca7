/**
 * Conformance tests for backend events. Delivery is best effort, so these tests expect only the
 * events that a healthy server must deliver.
 */

import assert from 'node:assert/strict'
import type { Backend, QueueSnapshot } from '../../contract.ts'
import type { AcceptedRequest, Harness, RequestOverrides, TestCases } from './harness.ts'

export const eventTests: TestCases = {
  'a waiter is notified when another backend releases a detached holder': async (harness) => {
    const other = await harness.createBackend()
    const holder = await addHolder(harness, { detached: true })
    const waiter = await addWaiter(harness)
    const ref = { name: holder.name, ownerToken: holder.ownerToken }
    await harness.expectNotifiedAndGranted([waiter], () =>
      harness.execute({ op: 'release', ref, retainMs: 0 }, other),
    )
  },
  'a waiter is notified of its grant when the holder releases': async (harness) => {
    const holder = await addHolder(harness)
    await harness.expectNotifiedAndGranted([await addWaiter(harness)], () =>
      harness.release(holder),
    )
  },
  'a waiter is notified of a release by another backend on the same server': async (harness) => {
    const holder = await addHolder(harness)
    const on = await harness.createBackend()
    await harness.expectNotifiedAndGranted(
      [await addWaiter(harness, { on })],
      () => harness.release(holder),
      on,
    )
  },
  'a waiter is notified when a heavier waiter ahead of it cancels': async (harness) => {
    await addHolder(harness, { capacity: 3, weight: 2 })
    const heavy = await addWaiter(harness, { capacity: 3, weight: 2 })
    await harness.expectNotifiedAndGranted(
      [await addWaiter(harness, { capacity: 3, weight: 1 })],
      () => harness.release(heavy),
    )
  },
  'a waiter is notified when the holder is force-released': async (harness) => {
    const holder = await addHolder(harness)
    await harness.expectNotifiedAndGranted([await addWaiter(harness)], () =>
      harness.forceRelease(holder),
    )
  },
  'an unsubscribed listener receives no events': async (harness) => {
    const holder = await addHolder(harness)
    const waiter = await addWaiter(harness)
    const ended = harness.recordEvents()
    ended.stop()
    ended.stop()
    await harness.expectNotifiedAndGranted([waiter], () => harness.release(holder))
    assert.deepEqual(ended.events, [])
  },
  'a watcher is notified of an announced grant and release, and is not queued': async (harness) => {
    const watching = await harness.createBackend()
    if (!watching.watch) return
    // Some backends create their store with the first request.
    await harness.release(await harness.acquireExpectingHeld())
    const watcher = await startWatcher(harness, watching)
    const isLeading = (request?: AcceptedRequest) => (): boolean =>
      watcher.snapshot?.holders[0]?.fencingToken === request?.fencingToken

    const holder = await harness.acquireExpectingHeld({ ttlMs: 60 * harness.ttlMs })
    harness.backend.announce?.(harness.lockName)
    await harness.eventually('the watcher must be notified of the grant', isLeading(holder))
    assert.deepEqual(watcher.snapshot?.waiters, [])
    await harness.release(holder)
    harness.backend.announce?.(harness.lockName)
    await harness.eventually('the watcher must be notified of the release', isLeading(undefined))
  },
  'a watcher is notified again after its connections were reset': async (harness) => {
    const watching = await harness.createBackend()
    if (!watching.watch || !watching.resetConnections) return
    const watcher = await startWatcher(harness, watching)
    watching.resetConnections(false)
    await harness.waitForSubscription()
    await harness.execute({ op: 'inspect', name: harness.lockName }, watching)
    await harness.waitForSubscription()
    await harness.acquireExpectingHeld({ ttlMs: 60 * harness.ttlMs })
    harness.backend.announce?.(harness.lockName)
    await harness.eventually('the watcher must be notified', () => watcher.snapshot !== null)
  },
  'a removed watcher is not notified, and does not affect another one': async (harness) => {
    const watching = await harness.createBackend()
    if (!watching.watch) return
    await harness.release(await harness.acquireExpectingHeld())
    let callCount = 0
    const unwatch = watching.watch(harness.lockName, () => (callCount += 1))
    const watcher = await startWatcher(harness, watching)
    unwatch()
    unwatch()
    callCount = 0
    await harness.acquireExpectingHeld({ ttlMs: 60 * harness.ttlMs })
    harness.backend.announce?.(harness.lockName)
    await harness.eventually('the other watcher must be notified', () => watcher.snapshot !== null)
    assert.equal(callCount, 0)
  },
}

/** Acquires a lease that outlasts the test, so that no expiry causes the expected event. */
function addHolder(harness: Harness, overrides: RequestOverrides = {}): Promise<AcceptedRequest> {
  return harness.acquireExpectingHeld({ ttlMs: harness.longTtlMs, ...overrides })
}

/** Queues a request that outlasts the wait for its event. */
function addWaiter(harness: Harness, overrides: RequestOverrides = {}): Promise<AcceptedRequest> {
  return harness.acquireExpectingWaiting({ waiterTtlMs: harness.longTtlMs, ...overrides })
}

/** Watches the test's lock like a client that never polls: it inspects once, and after each hint. */
async function startWatcher(
  harness: Harness,
  backend: Backend,
): Promise<{ readonly snapshot: QueueSnapshot | null }> {
  const name = harness.lockName
  const watcher: { snapshot: QueueSnapshot | null } = { snapshot: null }
  // Reads run one after the other, so that an old reply cannot overwrite a newer one.
  let reading = Promise.resolve()
  const read = (): void => {
    reading = reading
      .then(async () => {
        watcher.snapshot = (await backend.execute([{ op: 'inspect', name }])[0]) ?? null
      })
      // A hint can arrive while the test closes its backends.
      .catch(() => {})
  }
  backend.watch?.(name, read)
  read()
  await harness.runUntilSettled(reading)
  // Let the subscription start, or its first hint would be mistaken for the expected one.
  await harness.waitForSubscription()
  return watcher
}
