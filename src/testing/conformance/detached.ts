/** Conformance tests for detached requests, which any backend instance can renew or release. */

import assert from 'node:assert/strict'
import type { Backend, LockRequest } from '../../contract.ts'
import {
  assertHeld,
  type Harness,
  READ_LOCK_OVERRIDES,
  type TestCases,
  toRequestRef,
} from './harness.ts'

export const detachedTests: TestCases = {
  'a detached holder outlives its backend, and expires after its TTL': async (harness) => {
    const on = await harness.createBackend()
    const holder = await harness.acquireExpectingHeld({ detached: true, on })
    await harness.closeBackend(on)
    await harness.advanceByTtls(0.7)
    await harness.acquireExpectingRejected()
    await harness.advancePastExpiry(0.6)
    await harness.renewExpectingStatus(holder, 'not-found')
    await harness.acquireExpectingHeld()
  },
  'a detached holder that had to wait outlives its backend': async (harness) => {
    const on = await harness.createBackend()
    const first = await harness.acquireExpectingHeld()
    const ttlMs = harness.longTtlMs
    const waiter = await harness.acquireExpectingWaiting({ detached: true, ttlMs, on })
    await harness.release(first)
    assertHeld(await harness.renew(waiter, ttlMs, on))
    await harness.closeBackend(on)
    await harness.advancePastExpiry(1.3)
    await harness.renewExpectingStatus(waiter, 'held')
    assert.equal(await harness.release(waiter), true)
    await harness.acquireExpectingHeld()
  },
  'a detached waiter that never learns of its grant expires like a waiter': async (harness) => {
    const on = await harness.createBackend()
    const first = await harness.acquireExpectingHeld()
    await harness.acquireExpectingWaiting({ detached: true, ttlMs: harness.longTtlMs, on })
    await harness.release(first)
    await harness.closeBackend(on)
    await harness.advancePastExpiry(1.3)
    await harness.acquireExpectingHeld()
  },
  'a detached holder gets its full TTL': async (harness) => {
    const ttlMs = harness.longTtlMs
    // A backend may reuse the server-side lease of this request, part of which has then elapsed.
    await harness.release(await harness.acquireExpectingHeld({ ttlMs }))
    await harness.advanceByTtls(0.6)
    const { result } = await harness.acquire({ detached: true, ttlMs })
    assert.ok(assertHeld(result).ttlMs > 0.95 * ttlMs, 'the result must cover the requested TTL')
  },
  'repeating the acquire of a detached holder changes nothing': async (harness) => {
    const { request, result } = await harness.acquire({ detached: true })
    const repeated = await harness.execute({ op: 'acquire', request })
    assert.equal(assertHeld(repeated).fencingToken, assertHeld(result).fencingToken)
    assert.deepEqual((await harness.inspect())?.waiters, [])
  },
  'a backend sees that another one has renewed or released its detached holder': async (
    harness,
  ) => {
    const other = await harness.createBackend()
    const holder = await harness.acquireExpectingHeld({ detached: true })
    assertHeld(await harness.renew(holder, harness.longTtlMs, other))
    await harness.advanceByTtls(1.3)
    await harness.acquireExpectingRejected()
    await harness.renewExpectingStatus(holder, 'held')
    assert.equal(await releaseOn(harness, other, holder), true)
    await harness.renewExpectingStatus(holder, 'not-found')
    await harness.acquireExpectingHeld()
  },
  'renewing a detached holder does not restart its original TTL': async (harness) => {
    const holder = await harness.acquireExpectingHeld({ detached: true, ttlMs: 2 * harness.ttlMs })
    await harness.advanceByTtls(1.4)
    assertHeld(await harness.renew(holder, harness.ttlMs, await harness.createBackend()))
    await harness.advancePastExpiry(1.3)
    await harness.acquireExpectingHeld()
  },
  'the longest of racing renewals of a detached holder wins': async (harness) => {
    const racers = await harness.createRacers()
    const holder = await harness.acquireExpectingHeld({ detached: true })
    const ref = toRequestRef(holder)
    const renewals = racers.flatMap((racer, index) =>
      racer.execute([{ op: 'renew', ref, ttlMs: (index === 1 ? 10 : 1) * harness.ttlMs }]),
    )
    const renewing = harness.awaitAll(renewals, (replies) => {
      const isSameHolder = replies.every(
        (each) => assertHeld(each).fencingToken === holder.fencingToken,
      )
      assert.ok(isSameHolder, 'the fencing token of a request must not change')
    })
    await harness.runUntilSettled(renewing)
    assertHeld(await harness.renew(holder, harness.ttlMs / 2))
    await harness.advanceByTtls(1.5)
    await harness.acquireExpectingRejected()
  },
  'one of racing releases of a detached holder succeeds, and no renewal undoes it': async (
    harness,
  ) => {
    const racers = await harness.createRacers()
    const ttlMs = harness.longTtlMs
    for (let round = 0; round < 3; round += 1) {
      const ref = toRequestRef(await harness.acquireExpectingHeld({ detached: true, ttlMs }))
      const renewals = racers
        .slice(round)
        .flatMap((racer) => racer.execute([{ op: 'renew', ref, ttlMs: 2 * ttlMs }]))
      const releases = racers.flatMap((racer) =>
        racer.execute([{ op: 'release', ref, retainMs: 0 }]),
      )
      const racing = harness.awaitAll<unknown>([...releases, ...renewals], (replies) => {
        const releasedCount = replies.filter((reply) => reply === true).length
        assert.ok(releasedCount <= 1, 'at most one release may succeed')
      })
      const results = await harness.runUntilSettled(racing)
      assert.ok(results.includes(true), 'one release must succeed')
      assert.equal(await harness.inspect(), null, 'the lock must be free')
    }
  },
  'racing detached acquires with the same owner token queue one request': async (harness) => {
    // Four pairs, so that a racer has several write conflicts before it sees its partner's request.
    const racers = await harness.createRacers(8)
    const shared = { ...READ_LOCK_OVERRIDES, detached: true, blocking: false } as const
    for (let round = 0; round < 3; round += 1) {
      const requests = Array.from({ length: racers.length / 2 }, () =>
        harness.createRequest({ ...shared, ttlMs: 60 * harness.ttlMs }),
      )
      const acquires = racers.flatMap((racer, index) =>
        racer.execute([{ op: 'acquire', request: requests[index % requests.length]! }]),
      )
      await harness.runUntilSettled(
        harness.awaitAll(acquires, (replies) => replies.map(assertHeld)),
      )
      assert.equal((await harness.inspect())?.holders.length, requests.length)
      for (const request of requests) assert.equal(await harness.release(request), true)
    }
  },
  'a batch can repeat the detached acquire of another backend after a new one': async (harness) => {
    const shared = { ...READ_LOCK_OVERRIDES, detached: true, blocking: false } as const
    const on = await harness.createBackend()
    const { request, result } = await harness.acquire({ ...shared, on })
    const [, repeated] = await harness.executeBatch([
      { op: 'acquire', request: harness.createRequest(shared) },
      { op: 'acquire', request },
    ])
    assert.equal(assertHeld(repeated!).fencingToken, assertHeld(result).fencingToken)
    assert.equal((await harness.inspect())?.holders.length, 2)
  },
  'the owner token of a released detached holder can acquire again': async (harness) => {
    const backends = [harness.backend, await harness.createBackend()] as const
    const shared = { ...READ_LOCK_OVERRIDES, detached: true, blocking: false } as const
    const request = harness.createRequest(shared)
    let lastFencingToken = 0
    for (const acquirer of backends)
      for (const releaser of backends) {
        const { fencingToken } = assertHeld(
          await harness.execute({ op: 'acquire', request }, acquirer),
        )
        assert.ok(fencingToken > lastFencingToken, 'the request must get a new fencing token')
        lastFencingToken = fencingToken
        assert.equal((await harness.inspect())?.holders.length, 1)
        assert.equal(await releaseOn(harness, releaser, request), true)
        assert.equal(await harness.inspect(), null, 'the lock must be free')
      }
  },
  'the token of an earlier detached holder does not affect the next one': async (harness) => {
    const other = await harness.createBackend()
    const earlier = await harness.acquireExpectingHeld({ detached: true })
    assert.equal(await releaseOn(harness, other, earlier), true)
    const next = await harness.acquireExpectingHeld({ detached: true })
    // Fencing tokens are public, so knowing the holder's must not be enough.
    const ref = { ...toRequestRef(earlier), fencingToken: next.fencingToken }
    for (const on of [harness.backend, other]) {
      const renewal = await harness.execute({ op: 'renew', ref, ttlMs: harness.ttlMs }, on)
      assert.equal(renewal.status, 'not-found')
      assert.equal(await harness.execute({ op: 'release', ref, retainMs: 0 }, on), false)
    }
    await harness.renewExpectingStatus(next, 'held')
  },
  'a force release of a detached holder is reported to its next renewal': async (harness) => {
    const holder = await harness.acquireExpectingHeld({ detached: true })
    assert.equal(await harness.forceRelease(holder, await harness.createBackend()), true)
    assert.deepEqual(await harness.renew(holder), { status: 'not-found', forceReleased: true })
  },
  'detached holders can share a lock': async (harness) => {
    const on = await harness.createBackend()
    const shared = { ...READ_LOCK_OVERRIDES, detached: true, blocking: false, on } as const
    const first = await harness.acquireExpectingHeld(shared)
    const second = await harness.acquireExpectingHeld(shared)
    await harness.closeBackend(on)
    assert.equal(await harness.release(first), true)
    const holders = (await harness.inspect())?.holders.map(({ fencingToken }) => fencingToken)
    assert.deepEqual(holders, [second.fencingToken])
  },
}

function releaseOn(harness: Harness, on: Backend, request: LockRequest): Promise<boolean> {
  return harness.execute({ op: 'release', ref: toRequestRef(request), retainMs: 0 }, on)
}
