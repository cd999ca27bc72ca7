/**
 * Conformance tests for backend events. Delivery is best effort, so these tests expect only the
 * events that a healthy server must deliver.
 */
import assert from 'node:assert/strict'
import type { TestCases } from './harness.ts'

export const eventTests: TestCases = {
  'a waiter is notified of its grant when the holder releases': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    await harness.expectNotifiedAndGranted([await harness.acquireExpectingWaiting()], () =>
      harness.release(holder),
    )
  },
  'a waiter is notified of a release by another backend on the same server': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    const on = await harness.createBackend()
    await harness.expectNotifiedAndGranted(
      [await harness.acquireExpectingWaiting({ on })],
      () => harness.release(holder),
      on,
    )
  },
  'a waiter is notified when a heavier waiter ahead of it cancels': async (harness) => {
    await harness.acquireExpectingHeld({ capacity: 3, weight: 2 })
    const heavy = await harness.acquireExpectingWaiting({ capacity: 3, weight: 2 })
    await harness.expectNotifiedAndGranted(
      [await harness.acquireExpectingWaiting({ capacity: 3, weight: 1 })],
      () => harness.release(heavy),
    )
  },
  'a waiter is notified when the holder is force-released': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    await harness.expectNotifiedAndGranted([await harness.acquireExpectingWaiting()], () =>
      harness.forceRelease(holder),
    )
  },
  'an unsubscribed listener receives no events': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    const waiter = await harness.acquireExpectingWaiting()
    const ended = harness.recordEvents()
    ended.stop()
    ended.stop()
    await harness.expectNotifiedAndGranted([waiter], () => harness.release(holder))
    assert.deepEqual(ended.events, [])
  },
}
