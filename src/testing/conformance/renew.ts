/** Conformance tests for `renew` and for expiry. */

import assert from 'node:assert/strict'
import { assertDurationInRange, assertHeld, assertWaiting, type TestCases } from './harness.ts'

export const renewTests: TestCases = {
  'a holder that is not renewed expires after its TTL, and not before': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    await harness.advanceByTtls(0.7)
    await harness.acquireExpectingRejected()
    await harness.advancePastExpiry(0.6)
    await harness.acquireExpectingHeld()
    await harness.renewExpectingStatus(holder, 'not-found')
  },
  'a renewed holder keeps the lock': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    for (let n = 0; n < 3; n += 1) {
      await harness.advanceByTtls(0.6)
      await harness.renewExpectingStatus(holder, 'held')
    }
    await harness.acquireExpectingRejected()
  },
  'a request lives for the TTL that its result reports': async (harness) => {
    const { result } = await harness.acquire({ ttlMs: 2 * harness.ttlMs })
    await harness.advanceByTtls((0.8 * assertHeld(result).ttlMs) / harness.ttlMs)
    await harness.acquireExpectingRejected()
  },
  'a renewal never shortens a lease': async (harness) => {
    const holder = await harness.acquireExpectingHeld({ ttlMs: 2 * harness.ttlMs })
    await harness.renew(holder, harness.ttlMs / 4)
    await harness.advanceByTtls(1)
    await harness.acquireExpectingRejected()
    await harness.renewExpectingStatus(holder, 'held')
  },
  'a renewal can extend a lease beyond its original TTL': async (harness) => {
    const holder = await harness.acquireExpectingHeld({ ttlMs: harness.ttlMs / 2 })
    assert.equal((await harness.renew(holder, 2 * harness.ttlMs)).status, 'held')
    await harness.advanceByTtls(1.2)
    await harness.acquireExpectingRejected()
  },
  'renewals are not cumulative': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    for (let n = 0; n < 3; n += 1)
      assertDurationInRange(
        assertHeld(await harness.renew(holder)).ttlMs,
        0,
        harness.ttlMs,
        'the remaining TTL',
      )
    await harness.advancePastExpiry(1.3)
    await harness.acquireExpectingHeld()
  },
  'each renewal keeps the position of a waiter for another waiterTtlMs': async (harness) => {
    await harness.acquireExpectingHeld({ ttlMs: harness.longTtlMs })
    const waiter = await harness.acquireExpectingWaiting()
    await harness.acquireExpectingWaiting({ waiterTtlMs: harness.longTtlMs })
    for (let n = 0; n < 3; n += 1) {
      await harness.advanceByTtls(0.6)
      assert.equal(assertWaiting(await harness.renew(waiter)).ahead, 1)
    }
  },
  'a waiter expires after waiterTtlMs, even if it requests a longer TTL': async (harness) => {
    await harness.acquireExpectingHeld({ ttlMs: harness.longTtlMs })
    const waiter = await harness.acquireExpectingWaiting({
      ttlMs: harness.longTtlMs,
      waiterTtlMs: harness.ttlMs / 2,
    })
    const { ttlMs } = assertWaiting(await harness.renew(waiter, 20 * harness.ttlMs))
    assertDurationInRange(ttlMs, 0, harness.ttlMs / 2, 'the TTL of a waiter')
    await harness.advancePastExpiry(0.75)
    await harness.renewExpectingStatus(waiter, 'not-found')
  },
  'a waiter lives for waiterTtlMs, even if it requests a shorter TTL': async (harness) => {
    await harness.acquireExpectingHeld({ ttlMs: harness.longTtlMs })
    const waiter = await harness.acquireExpectingWaiting({
      ttlMs: harness.ttlMs / 4,
      waiterTtlMs: 1.5 * harness.ttlMs,
    })
    await harness.advanceByTtls(1)
    await harness.renewExpectingStatus(waiter, 'waiting')
    await harness.advanceByTtls(1)
    await harness.renewExpectingStatus(waiter, 'waiting')
  },
  'a waiter that is not renewed expires, and those behind it advance': async (harness) => {
    const holder = await harness.acquireExpectingHeld({ ttlMs: harness.longTtlMs })
    const dead = await harness.acquireExpectingWaiting({ waiterTtlMs: harness.ttlMs / 2 })
    const behind = await harness.acquireExpectingWaiting({ waiterTtlMs: harness.longTtlMs })
    await harness.advancePastExpiry(0.75)
    assert.equal(assertWaiting(await harness.renew(behind)).ahead, 1)
    await harness.release(holder)
    await harness.renewExpectingStatus(behind, 'held')
    await harness.renewExpectingStatus(dead, 'not-found')
  },
  'the first waiter is granted after retryAfterMs if the holder expires': async (harness) => {
    await harness.acquireExpectingHeld()
    const { request, result } = await harness.acquire({ waiterTtlMs: harness.longTtlMs })
    const { retryAfterMs } = assertWaiting(result)
    assertDurationInRange(retryAfterMs, 0, harness.ttlMs + harness.skewMs, 'retryAfterMs')
    // etcd looks for expired leases only every 500 ms.
    const expiryDelayMs = harness.backend.kind === 'etcd' ? 500 : 0
    await harness.advanceByTtls(0.05, retryAfterMs + harness.skewMs + expiryDelayMs)
    assertHeld(await harness.renew(request))
  },
  'a promoted waiter can be renewed for its full TTL': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    const waiter = await harness.acquireExpectingWaiting({ ttlMs: 3 * harness.ttlMs })
    await harness.release(holder)
    assertDurationInRange(
      assertHeld(await harness.renew(waiter)).ttlMs,
      harness.ttlMs,
      3 * harness.ttlMs,
      'the remaining TTL',
    )
    await harness.advanceByTtls(2)
    await harness.acquireExpectingRejected()
  },
  'a promoted waiter that is never renewed expires like a waiter': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    await harness.acquireExpectingWaiting({ ttlMs: harness.longTtlMs })
    await harness.release(holder)
    await harness.advancePastExpiry(1.3)
    await harness.acquireExpectingHeld()
  },
}
