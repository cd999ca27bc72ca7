/** Conformance tests for `claimTimeoutMs`: what crashed waiters cost, and what live ones keep. */

import assert from 'node:assert/strict'
import type { AcceptedRequest, Harness, RequestOverrides, TestCases } from './harness.ts'

export const claimTimeoutTests: TestCases = {
  'a promoted waiter expires after its claim timeout, and not before': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    await harness.acquireExpectingWaiting(getWaiterOverrides(harness))
    await harness.release(holder)
    await harness.advanceByTtls(0.6)
    await harness.acquireExpectingRejected()
    await harness.advancePastExpiry(0.85)
    await harness.acquireExpectingHeld()
  },
  'silent waiters block the queue for two claim timeouts in total': (harness) =>
    checkSilentWaiters(harness, 2),
  'waiters that renew within their claim timeout keep their order': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    await addWaiters(harness, 1)
    const live = await addWaiters(harness, 3)
    await harness.release(holder)
    await renewPastExpiry(harness, live, 3, 0.6)
    assert.deepEqual(
      (await harness.inspect())?.waiters.map(({ fencingToken }) => fencingToken),
      live.slice(1).map(({ fencingToken }) => fencingToken),
      'the waiters that have renewed must stay in the queue',
    )
  },
  'a try is not refused for long because of waiters that crashed with the holder': (harness) =>
    checkTryAfterCrash(harness, 2),
  'inspect omits the waiters that crashed with the holder': async (harness) => {
    await harness.acquireExpectingHeld()
    await addWaiters(harness, 2)
    const { longTtlMs } = harness
    const patient = await harness.acquireExpectingWaiting({
      claimTimeoutMs: 2 * longTtlMs,
      waiterTtlMs: 2 * longTtlMs,
    })
    await harness.advanceByTtls(2.45, 2 * harness.maxExpiryDelayMs)
    const snapshot = await harness.execute({ op: 'inspect', name: harness.lockName, maxWaiters: 0 })
    assert.deepEqual(
      snapshot?.holders.map(({ fencingToken }) => fencingToken),
      [patient.fencingToken],
      'the next holder must be the first waiter that is still within its claim timeout',
    )
    assert.equal(snapshot?.omittedWaiters, undefined)
  },
}

/** @param stallCount - For how many claim timeouts the silent waiters may block the queue. */
export async function checkSilentWaiters(harness: Harness, stallCount: number): Promise<void> {
  const holder = await harness.acquireExpectingHeld()
  const [silent] = await addWaiters(harness, 4 * stallCount)
  const [live] = await addWaiters(harness, 1)
  await harness.release(holder)
  // A backend may rely on a renewal soon after the holder's expiry, as `retryAfterMs` requests.
  for (let stall = 0; stall < stallCount; stall += 1)
    await renewPastExpiry(harness, [live!], 7, 0.2)
  await harness.renewExpectingStatus(live!, 'held')
  await harness.renewExpectingStatus(silent!, 'not-found')
}

/** @param stallCount - 1 if the waiters must be gone with the holder, or 2 for a claim timeout more. */
export async function checkTryAfterCrash(harness: Harness, stallCount: number): Promise<void> {
  await harness.acquireExpectingHeld()
  await addWaiters(harness, 3)
  await harness.advanceByTtls(stallCount + 0.45, stallCount * harness.maxExpiryDelayMs)
  assert.equal(await harness.inspect(), null, 'the lock must appear as free as a try finds it')
  await harness.acquireExpectingHeld({ blocking: false })
}

/** The claim timeout is one TTL of the harness, and much shorter than the request's other times. */
function getWaiterOverrides({ ttlMs, longTtlMs }: Harness): RequestOverrides {
  return { claimTimeoutMs: ttlMs, waiterTtlMs: 2 * longTtlMs }
}

async function addWaiters(harness: Harness, count: number): Promise<AcceptedRequest[]> {
  const waiters: AcceptedRequest[] = []
  while (waiters.length < count)
    waiters.push(await harness.acquireExpectingWaiting(getWaiterOverrides(harness)))
  return waiters
}

/** Renews `count` times, and then for as long as clock skew may delay an expiry. */
async function renewPastExpiry(
  harness: Harness,
  requests: readonly AcceptedRequest[],
  count: number,
  intervalTtls: number,
): Promise<void> {
  const extraCount = Math.ceil(harness.maxExpiryDelayMs / (intervalTtls * harness.ttlMs))
  for (let round = 0; round < count + extraCount; round += 1) {
    await harness.advanceByTtls(intervalTtls)
    for (const request of requests) await harness.renew(request)
  }
}
