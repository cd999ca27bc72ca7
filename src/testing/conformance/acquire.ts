/** Conformance tests for `acquire`: which requests are granted, queued or rejected. */

import assert from 'node:assert/strict'
import type { AcquireResult } from '../../contract.ts'
import {
  assertDurationInRange,
  assertHeld,
  assertWaiting,
  READ_LOCK_OVERRIDES,
  type TestCases,
  toRequestRef,
} from './harness.ts'

const SEMAPHORE_OVERRIDES = { capacity: 4 } as const

export const acquireTests: TestCases = {
  'acquire grants a free lock immediately': async (harness) => {
    const { result } = await harness.acquire()
    const { fencingToken, ttlMs } = assertHeld(result)
    assert.ok(fencingToken > 0, 'the fencing token must be positive')
    assertDurationInRange(ttlMs, 0, harness.ttlMs, 'the remaining TTL')
  },
  'a non-blocking acquire of a held lock is rejected with the metadata of the holder': async (
    harness,
  ) => {
    await harness.acquireExpectingHeld({ metadata: '{"host":"first"}' })
    const { reason, holderMetadata, retryAfterMs } = await harness.acquireExpectingRejected()
    assert.deepEqual(
      { reason, holderMetadata },
      { reason: 'busy', holderMetadata: '{"host":"first"}' },
    )
    assertDurationInRange(retryAfterMs, 0, harness.ttlMs + harness.skewMs, 'retryAfterMs')
  },
  'a rejected acquire leaves no request in the queue': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    await harness.acquireExpectingRejected()
    await harness.acquireExpectingRejected()
    assert.deepEqual((await harness.inspect())?.waiters, [])
    await harness.release(holder)
    assert.equal(await harness.inspect(), null)
    await harness.acquireExpectingHeld()
  },
  'acquire is idempotent for a holder': async (harness) => {
    const { request, result } = await harness.acquire()
    const again = await harness.execute({ op: 'acquire', request })
    assert.equal(assertHeld(again).fencingToken, assertHeld(result).fencingToken)
    assert.equal(await harness.release(request), true)
    // A single release undoes both acquires.
    await harness.acquireExpectingHeld()
  },
  'acquire is idempotent for a waiter, which keeps its position': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    const first = await harness.acquireExpectingWaiting()
    const second = await harness.acquireExpectingWaiting()
    const again = assertWaiting(await harness.execute({ op: 'acquire', request: first }))
    assert.deepEqual([again.fencingToken, again.ahead], [first.fencingToken, 1])
    assert.equal((await harness.inspect())?.waiters.length, 2)
    await harness.release(holder)
    await harness.renewExpectingStatus(first, 'held')
    await harness.renewExpectingStatus(second, 'waiting')
  },
  'a repeated acquire does not restore an expired request with its old fencing token': async (
    harness,
  ) => {
    const expired = await harness.acquireExpectingHeld({ ttlMs: harness.ttlMs / 2 })
    await harness.advancePastExpiry(0.75)
    const holder = await harness.acquireExpectingHeld({ ttlMs: harness.longTtlMs })
    const again = await harness.execute({ op: 'acquire', request: expired })
    assert.notEqual(again.status, 'held', 'the expired request must not displace the new holder')
    if (again.status === 'waiting')
      assert.ok(
        again.fencingToken > holder.fencingToken,
        'the request must be queued behind the holder, with a new fencing token',
      )
    await harness.renewExpectingStatus(holder, 'held')
  },
  'a request that was removed and queued again is not renewed with its old fencing token': async (
    harness,
  ) => {
    const request = await harness.acquireExpectingHeld()
    // The holder's backend sees neither the removal nor the late copy of its acquire.
    const other = await harness.createBackend()
    await harness.execute({ op: 'release', ref: toRequestRef(request), retainMs: 0 }, other)
    await harness.execute({ op: 'acquire', request }, other)
    const renewal = await harness.renew(request)
    if (renewal.status !== 'not-found')
      assert.ok(renewal.fencingToken > request.fencingToken, 'the fencing token must be a new one')
  },
  'a non-blocking acquire does not overtake waiters': async (harness) => {
    await harness.acquireExpectingHeld({ ...SEMAPHORE_OVERRIDES, weight: 3 })
    await harness.acquireExpectingWaiting({ ...SEMAPHORE_OVERRIDES, weight: 2 })
    await harness.acquireExpectingRejected({ ...SEMAPHORE_OVERRIDES, weight: 1 })
  },
  'concurrent acquires yield one holder and distinct fencing tokens': async (harness) => {
    const calls = Array.from({ length: 10 }, async () => (await harness.acquire()).result)
    const results = await harness.awaitAll(calls, (replies) => {
      assertAtMostOneHolder(replies)
      const fencingTokens = replies.map((each) => ('fencingToken' in each ? each.fencingToken : 0))
      assert.equal(new Set(fencingTokens).size, replies.length, 'fencing tokens must be distinct')
    })
    assert.equal(countHolders(results), 1, 'one request must be granted')
  },
  'concurrent non-blocking acquires yield at most one holder': async (harness) => {
    const calls = Array.from({ length: 10 }, () => harness.acquire({ blocking: false }))
    await harness.awaitAll(calls, (replies) =>
      assertAtMostOneHolder(replies.map(({ result }) => result)),
    )
  },
  'racing backends yield at most one holder': async (harness) => {
    const racers = await harness.createRacers()
    const race = async (): Promise<void> => {
      const calls = racers.map((on) => harness.acquire({ blocking: false, on }))
      const acquisitions = await harness.awaitAll(calls, (replies) =>
        assertAtMostOneHolder(replies.map(({ result }) => result)),
      )
      await harness.executeBatch(
        acquisitions.map(({ request }) => ({
          op: 'release',
          ref: toRequestRef(request),
          retainMs: 0,
        })),
      )
    }
    // A store inserts the lock's document in the first race, and updates it in the second.
    await race()
    await race()
  },
  'a waiter reports the number of requests ahead of it, which never increases': async (harness) => {
    const holder = await harness.acquireExpectingHeld({ capacity: 2, weight: 2 })
    const first = await harness.acquireExpectingWaiting({ capacity: 2, weight: 1 })
    const second = await harness.acquireExpectingWaiting({ capacity: 2, weight: 2 })
    const third = await harness.acquireExpectingWaiting({ capacity: 2, weight: 1 })
    const ahead = async (): Promise<number> => assertWaiting(await harness.renew(third)).ahead
    const seen = [await ahead()]
    await harness.acquireExpectingWaiting({ capacity: 2, weight: 1 })
    seen.push(await ahead())
    await harness.release(holder)
    seen.push(await ahead())
    await harness.acquireExpectingHeld({ name: `${harness.lockName}:other` })
    await harness.release(second)
    await harness.renewExpectingStatus(third, 'held')
    assert.deepEqual(seen, [3, 3, 2])
    await harness.renewExpectingStatus(first, 'held')
  },
  'a request is granted only when its weight and all weights ahead of it fit the capacity': async (
    harness,
  ) => {
    const two = await harness.acquireExpectingHeld({ ...SEMAPHORE_OVERRIDES, weight: 2 })
    const one = await harness.acquireExpectingHeld({ ...SEMAPHORE_OVERRIDES, weight: 1 })
    const heavy = await harness.acquireExpectingWaiting({ ...SEMAPHORE_OVERRIDES, weight: 2 })
    const light = await harness.acquireExpectingWaiting({ ...SEMAPHORE_OVERRIDES, weight: 1 })
    await harness.release(one)
    await harness.renewExpectingStatus(heavy, 'held')
    await harness.renewExpectingStatus(light, 'waiting')
    await harness.release(two)
    await harness.renewExpectingStatus(light, 'held')
    await harness.renewExpectingStatus(heavy, 'held')
  },
  'readers share the lock, and a non-blocking writer is rejected': async (harness) => {
    const first = await harness.acquireExpectingHeld(READ_LOCK_OVERRIDES)
    const second = await harness.acquireExpectingHeld(READ_LOCK_OVERRIDES)
    await harness.acquireExpectingRejected()
    await harness.release(first)
    await harness.acquireExpectingRejected()
    await harness.release(second)
    await harness.acquireExpectingHeld()
    await harness.acquireExpectingRejected(READ_LOCK_OVERRIDES)
  },
  'a waiting writer blocks later readers, and is granted after the earlier ones release': async (
    harness,
  ) => {
    const readers = [
      await harness.acquireExpectingHeld(READ_LOCK_OVERRIDES),
      await harness.acquireExpectingHeld(READ_LOCK_OVERRIDES),
    ] as const
    const writer = await harness.acquireExpectingWaiting()
    const late = [
      await harness.acquireExpectingWaiting(READ_LOCK_OVERRIDES),
      await harness.acquireExpectingWaiting(READ_LOCK_OVERRIDES),
    ] as const
    await harness.release(readers[0])
    await harness.renewExpectingStatus(writer, 'waiting')
    await harness.release(readers[1])
    await harness.renewExpectingStatus(writer, 'held')
    await harness.renewExpectingStatus(late[0], 'waiting')
    await harness.release(writer)
    for (const each of late) await harness.renewExpectingStatus(each, 'held')
  },
  'a request with a different capacity is rejected': async (harness) => {
    await harness.acquireExpectingHeld({ capacity: 3, weight: 1 })
    const { reason } = await harness.acquireExpectingRejected({
      capacity: 5,
      weight: 1,
      blocking: true,
    })
    assert.equal(reason, 'capacity-mismatch')
  },
  'released and expired requests do not cause a capacity mismatch': async (harness) => {
    const first = await harness.acquireExpectingHeld({ capacity: 3, weight: 1 })
    await harness.release(first)
    await harness.acquireExpectingHeld({ capacity: 5, weight: 1, ttlMs: harness.ttlMs / 2 })
    await harness.advancePastExpiry(0.75)
    await harness.acquireExpectingHeld({ capacity: 2, weight: 1 })
  },
  'fencing tokens increase with every holder, and stay below 2^53': async (harness) => {
    let last = 0
    for (let n = 0; n < 5; n += 1) {
      const holder = await harness.acquireExpectingHeld({
        ttlMs: n === 3 ? harness.ttlMs / 4 : harness.ttlMs,
      })
      assert.ok(holder.fencingToken > last, `${holder.fencingToken} must be larger than ${last}`)
      assert.ok(holder.fencingToken < 2 ** 53, `${holder.fencingToken} must be below 2^53`)
      last = holder.fencingToken
      if (n === 3) await harness.advancePastExpiry(0.5)
      else await harness.release(holder)
    }
  },
  'fencing tokens keep increasing after all backends have closed': async (harness) => {
    const before = await harness.acquireExpectingHeld()
    await harness.release(before)
    await harness.runUntilSettled(harness.backend.close())
    const after = await harness.acquireExpectingHeld({ on: await harness.createBackend() })
    assert.ok(after.fencingToken > before.fencingToken)
  },
  'an owner token is valid only for the name that it acquired': async (harness) => {
    // One lock name is a prefix of the other, to catch a backend that matches names by prefix.
    const other = await harness.acquireExpectingHeld({ name: `${harness.lockName}:2` })
    const one = await harness.acquireExpectingHeld()
    const mixed = { ...one, name: other.name }
    await harness.renewExpectingStatus(mixed, 'not-found')
    assert.equal(await harness.release(mixed), false)
    await harness.renewExpectingStatus(one, 'held')
    await harness.release(one)
    await harness.renewExpectingStatus(other, 'held')
  },
  'waiters are granted in FIFO order': async (harness) => {
    const longTtls = { ttlMs: 60 * harness.ttlMs, waiterTtlMs: 60 * harness.ttlMs }
    const queue = [await harness.acquireExpectingHeld(longTtls)]
    for (let n = 0; n < 5; n += 1) queue.push(await harness.acquireExpectingWaiting(longTtls))
    const acquisitions = await harness.awaitAll(
      Array.from({ length: 100 }, () => harness.acquire(longTtls)),
      (replies) => replies.map(({ result }) => assertWaiting(result)),
    )
    const together = acquisitions.map(({ request, result }) => ({
      ...request,
      fencingToken: assertWaiting(result).fencingToken,
    }))
    queue.push(...together.sort((a, b) => a.fencingToken - b.fencingToken))
    for (const [position, request] of queue.entries()) {
      await harness.renewExpectingStatus(request, 'held')
      const next = queue[position + 1]
      if (next) {
        assert.ok(
          next.fencingToken > request.fencingToken,
          'fencing tokens must increase in queue order',
        )
        await harness.renewExpectingStatus(next, 'waiting')
      }
      assert.equal(await harness.release(request), true)
    }
  },
}

function countHolders(results: readonly AcquireResult[]): number {
  return results.filter(({ status }) => status === 'held').length
}

function assertAtMostOneHolder(results: readonly AcquireResult[]): void {
  assert.ok(
    countHolders(results) <= 1,
    "at most one request may be granted. Is the store's compareAndSet atomic?",
  )
}
