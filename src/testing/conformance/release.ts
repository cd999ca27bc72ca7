/** Conformance tests for `release`, including retention and tombstones. */

import assert from 'node:assert/strict'
import { assertWaiting, READ_LOCK_OVERRIDES, type TestCases } from './harness.ts'

export const releaseTests: TestCases = {
  'a released, expired, retained or unknown request cannot be renewed or released': async (
    harness,
  ) => {
    const released = await harness.acquireExpectingHeld()
    assert.equal(await harness.release(released), true)
    const expired = await harness.acquireExpectingHeld({ ttlMs: harness.ttlMs / 2 })
    await harness.advancePastExpiry(0.75)
    const retained = await harness.acquireExpectingHeld({ ttlMs: 4 * harness.ttlMs })
    await harness.release(retained, harness.ttlMs)
    for (const [label, request] of Object.entries({
      released,
      expired,
      retained,
      stranger: harness.createRequest(),
    })) {
      assert.equal((await harness.renew(request, harness.longTtlMs)).status, 'not-found', label)
      assert.equal(await harness.release(request), false, label)
    }
    await harness.acquireExpectingRejected(READ_LOCK_OVERRIDES)
    await harness.advancePastExpiry(1.3)
    await harness.acquireExpectingHeld()
  },
  'release with a different owner token has no effect': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    assert.equal(await harness.release(harness.createRequest()), false)
    await harness.renewExpectingStatus(holder, 'held')
    await harness.acquireExpectingRejected()
  },
  'releasing a waiter advances those behind it and affects no other request': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    const first = await harness.acquireExpectingWaiting()
    const second = await harness.acquireExpectingWaiting()
    assert.equal(
      await harness.release(first, harness.longTtlMs),
      true,
      'a waiter must be released, ignoring retainMs',
    )
    assert.equal(assertWaiting(await harness.renew(second)).ahead, 1)
    await harness.renewExpectingStatus(holder, 'held')
    await harness.release(holder)
    await harness.renewExpectingStatus(second, 'held')
  },
  'releasing a heavy waiter promotes a lighter one behind it': async (harness) => {
    await harness.acquireExpectingHeld({ capacity: 3, weight: 2 })
    const heavy = await harness.acquireExpectingWaiting({ capacity: 3, weight: 2 })
    const light = await harness.acquireExpectingWaiting({ capacity: 3, weight: 1 })
    await harness.release(heavy)
    await harness.renewExpectingStatus(light, 'held')
  },
  'a retained request blocks others for exactly retainMs': async (harness) => {
    const holder = await harness.acquireExpectingHeld({ ttlMs: 4 * harness.ttlMs })
    assert.equal(await harness.release(holder, harness.ttlMs), true)
    await harness.advanceByTtls(0.7)
    await harness.acquireExpectingRejected()
    await harness.advancePastExpiry(0.6)
    await harness.acquireExpectingHeld()
  },
  'retainMs may exceed the TTL': async (harness) => {
    const holder = await harness.acquireExpectingHeld({ ttlMs: harness.ttlMs / 2 })
    await harness.release(holder, 1.5 * harness.ttlMs)
    await harness.advanceByTtls(1.2)
    await harness.acquireExpectingRejected()
    await harness.advancePastExpiry(0.6)
    await harness.acquireExpectingHeld()
  },
  'the first waiter is promoted when the retention ends': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    const waiter = await harness.acquireExpectingWaiting({ waiterTtlMs: harness.longTtlMs })
    await harness.release(holder, harness.ttlMs / 2)
    await harness.renewExpectingStatus(waiter, 'waiting')
    await harness.advancePastExpiry(0.75)
    await harness.renewExpectingStatus(waiter, 'held')
  },
  'a tombstone blocks a later acquire, even if the request never existed': async (harness) => {
    const [released, late] = [await harness.acquireExpectingHeld(), harness.createRequest()]
    assert.equal(await harness.release(released, 0, true), true)
    assert.equal(await harness.release(late, 0, true), false)
    for (const request of [released, late])
      assert.deepEqual(await harness.execute({ op: 'acquire', request }), {
        status: 'not-found',
      })
    const holder = await harness.acquireExpectingHeld()
    assert.deepEqual(await harness.execute({ op: 'acquire', request: late }), {
      status: 'not-found',
    })
    await harness.renewExpectingStatus(holder, 'held')
  },
}
