/** Conformance tests for `inspect`, `list`, `forceRelease`, `diagnose` and `close`. */

import assert from 'node:assert/strict'
import type { QueueSnapshot } from '../../contract.ts'
import {
  type AcceptedRequest,
  assertDurationInRange,
  type Harness,
  READ_LOCK_OVERRIDES,
  type TestCases,
} from './harness.ts'

/** Names with characters that are special in paths, glob patterns, SQL and shell scripts. */
const NAMES_WITH_SPECIAL_CHARS = [
  '../../etc/passwd',
  '/',
  '.',
  'a*?[b]{c}',
  "'; DROP TABLE x; --",
  '%_\\',
  'ü 漢 🔒',
  '{a}:{b}',
  '"$(x)`',
]

export const inspectTests: TestCases = {
  'inspect reflects every completed command of another backend': async (harness) => {
    const on = await harness.createBackend()
    const shared = { ...READ_LOCK_OVERRIDES, ttlMs: harness.longTtlMs }
    for (const linearizable of [false, true]) {
      const countHolders = async (): Promise<number> => {
        const command = { op: 'inspect', name: harness.lockName, linearizable } as const
        return (await harness.execute(command))?.holders.length ?? 0
      }
      assert.equal(await countHolders(), 0)
      // A backend may cache a queue that it has written.
      const own = await harness.acquireExpectingHeld(shared)
      assert.equal(await countHolders(), 1)
      const { request } = await harness.acquire({ ...shared, on })
      assert.equal(await countHolders(), 2)
      await harness.forceRelease(own, on)
      assert.equal(await countHolders(), 1)
      await harness.execute({ op: 'release', ref: request, retainMs: 0 }, on)
      assert.equal(await countHolders(), 0)
    }
  },
  'inspect returns holders and waiters in queue order, with their metadata': async (harness) => {
    const first = await harness.acquireExpectingHeld({
      ...READ_LOCK_OVERRIDES,
      metadata: '{"host":"a \\"b\\" ü"}',
    })
    const second = await harness.acquireExpectingHeld(READ_LOCK_OVERRIDES)
    const writer = await harness.acquireExpectingWaiting({ metadata: 'plain text' })
    const last = await harness.acquireExpectingWaiting(READ_LOCK_OVERRIDES)
    const snapshot = await harness.inspect()
    assert.ok(snapshot)
    assert.equal(snapshot.capacity, writer.capacity)
    const shown = (entries: typeof snapshot.holders): unknown =>
      entries.map(({ fencingToken, weight, metadata }) => [fencingToken, weight, metadata])
    assert.deepEqual(shown(snapshot.holders), [
      [first.fencingToken, 1, first.metadata],
      [second.fencingToken, 1, undefined],
    ])
    assert.deepEqual(shown(snapshot.waiters), [
      [writer.fencingToken, writer.weight, 'plain text'],
      [last.fencingToken, 1, undefined],
    ])
    assert.ok(snapshot.waiters.every(({ heldMs }) => heldMs === undefined))
  },
  'inspect of one holder returns only that holder, for as long as it exists': async (harness) => {
    const shared = { ...READ_LOCK_OVERRIDES, ttlMs: harness.longTtlMs }
    const listTokens = async ({ name, ownerToken, fencingToken }: AcceptedRequest) => {
      const holder = { name, ownerToken, fencingToken }
      const snapshot = await harness.execute({ op: 'inspect', name, maxWaiters: 0, holder })
      return snapshot?.holders.map((each) => each.fencingToken)
    }
    const first = await harness.acquireExpectingHeld(shared)
    assert.deepEqual(await listTokens(first), [first.fencingToken])
    const second = await harness.acquireExpectingHeld(shared)
    await harness.acquireExpectingWaiting()
    assert.deepEqual(await listTokens(first), [first.fencingToken])
    await harness.forceRelease(first, await harness.createBackend())
    assert.equal(await listTokens(first), undefined)
    assert.deepEqual(await listTokens(second), [second.fencingToken])
  },
  'inspect returns the age and the remaining TTL of a request': async (harness) => {
    const { ttlMs, skewMs } = harness
    await harness.acquireExpectingHeld({ ttlMs: 2 * ttlMs + skewMs })
    await harness.advanceByTtls(0.5, skewMs)
    const [holder] = (await harness.inspect())?.holders ?? []
    assert.ok(holder)
    assertDurationInRange(holder.ageMs, 0.4 * ttlMs, ttlMs + 2 * skewMs, 'ageMs')
    assertDurationInRange(holder.heldMs ?? 0, 0.4 * ttlMs, ttlMs + 2 * skewMs, 'heldMs')
    assertDurationInRange(holder.remainingMs, ttlMs, 1.6 * ttlMs + 2 * skewMs, 'the remaining TTL')
    assert.equal(holder.retained, false)
  },
  'the time in a snapshot is absent, or Unix milliseconds that advance': async (harness) => {
    const canList = await harness.canList()
    await harness.acquireExpectingHeld({ ttlMs: harness.longTtlMs })
    const beforeMs = (await harness.inspect())?.nowMs
    await harness.advanceByTtls(0.5, harness.skewMs)
    const listed = canList ? await harness.list(harness.lockName) : []
    for (const snapshot of [await harness.inspect(), ...listed]) {
      const nowMs = snapshot?.nowMs
      assert.equal(typeof nowMs, typeof beforeMs, 'nowMs must be in all snapshots, or in none')
      if (nowMs === undefined || beforeMs === undefined) continue
      assert.ok(
        nowMs > Date.UTC(2020, 0) && nowMs < Date.UTC(2200, 0),
        `nowMs must be in Unix milliseconds, but is ${nowMs}`,
      )
      assertDurationInRange(
        nowMs - beforeMs,
        0.4 * harness.ttlMs,
        harness.ttlMs + 2 * harness.skewMs,
        'the advance of nowMs',
      )
    }
  },
  'list never exposes owner tokens': needsListing(async (harness) => {
    const holder = await harness.acquireExpectingHeld({ metadata: 'holder' })
    const { request } = await harness.acquire({ metadata: 'other' })
    const text = JSON.stringify(await harness.list(harness.lockName))
    assert.ok(text.includes('holder'))
    assert.ok(!text.includes(holder.ownerToken) && !text.includes(request.ownerToken))
  }),
  'list includes a lease that is close to expiry, whenever it started': needsListing(
    async (harness) => {
      const countListed = async (): Promise<number> => (await harness.list(harness.lockName)).length
      // Two rounds let the backend switch to its uncontended fast path.
      await harness.release(await harness.acquireExpectingHeld())
      await harness.release(await harness.acquireExpectingHeld())
      // The leases are staggered, so that one is listed in the second in which it expires.
      const remainingMs = Math.min(400, 0.4 * harness.ttlMs)
      for (let round = 0; round < 4; round += 1) {
        const holder = await harness.acquireExpectingHeld()
        await harness.advanceByTtls(0.6)
        assert.equal(await countListed(), 1)
        await harness.advanceByTtls(0.4, -remainingMs)
        const listedCount = await countListed()
        // Any lag can end this lease. If it still exists now, it also existed during the listing.
        if (await harness.inspect()) assert.equal(listedCount, 1)
        await harness.release(holder)
        await harness.advanceByTtls(0, 1.5 * remainingMs)
      }
    },
  ),
  'list returns only the names that start with the literal prefix': needsListing(
    async (harness) => {
      const names = ['%', '*', 'a', 'ab'].map((end) => `${harness.lockName}:${end}`)
      await holdEach(harness, names)
      const shown = async (prefix: string): Promise<string[]> =>
        (await harness.list(harness.lockName + prefix)).map(({ name }) => name).sort()
      assert.deepEqual(await shown(':'), names)
      assert.deepEqual(await shown(':a'), names.slice(2))
      assert.deepEqual(await shown(':%'), names.slice(0, 1), '% must not be a wildcard')
      assert.deepEqual(await shown(':*'), names.slice(1, 2), '* must not be a wildcard')
      assert.deepEqual(await shown(':_'), [])
    },
  ),
  'list accepts several prefixes': needsListing(async (harness) => {
    const names = ['lock:shop:a', 'semaphore:shop:a', 'semaphore:shop:b', 'semaphore:bank:a'].map(
      (end) => `${harness.lockName}:${end}`,
    )
    await holdEach(harness, names)
    const snapshots = await harness.list(
      ...['lock', 'semaphore', 'election'].map((kind) => `${harness.lockName}:${kind}:shop:`),
    )
    assert.deepEqual(snapshots.map(({ name }) => name).sort(), names.slice(0, 3))
  }),
  'a truncated snapshot has the first waiters and the number of omitted ones': async (harness) => {
    const { fencingToken } = await harness.acquireExpectingHeld()
    const { fencingToken: next } = await harness.acquireExpectingWaiting()
    for (let more = 0; more < 2; more += 1) await harness.acquireExpectingWaiting()
    const shown = (snapshot: QueueSnapshot | null | undefined): unknown =>
      snapshot && [
        snapshot.holders.map((each) => each.fencingToken),
        snapshot.waiters.map((each) => each.fencingToken),
        snapshot.omittedWaiters,
      ]
    const inspect = (waiters: number): Promise<QueueSnapshot | null> =>
      harness.execute({ op: 'inspect', name: harness.lockName, maxWaiters: waiters })
    assert.deepEqual(shown(await inspect(0)), [[fencingToken], [], 3])
    assert.deepEqual(shown(await inspect(1)), [[fencingToken], [next], 2])
    assert.equal((await inspect(3))?.omittedWaiters, undefined)
    if (!(await harness.canList())) return
    assert.deepEqual(shown((await harness.list(harness.lockName))[0]), [[fencingToken], [next], 2])
  },
  'inspect omits expired requests and marks retained ones': async (harness) => {
    await harness.acquireExpectingHeld({ ttlMs: harness.ttlMs / 2 })
    await harness.advancePastExpiry(0.75)
    assert.equal(await harness.inspect(), null)
    const holder = await harness.acquireExpectingHeld()
    await harness.release(holder, harness.ttlMs)
    const snapshot = await harness.inspect()
    assert.deepEqual(
      snapshot?.holders.map(({ fencingToken, retained }) => [fencingToken, retained]),
      [[holder.fencingToken, true]],
    )
  },
  'a name may have 512 bytes and any character except control characters': async (harness) => {
    const names = [...NAMES_WITH_SPECIAL_CHARS, 'é'.repeat(200)].map(
      (end) => `${harness.lockName}:${end}`,
    )
    names.push(harness.lockName.padEnd(512, 'x'))
    const holders = []
    for (const name of names)
      holders.push(await harness.acquireExpectingHeld({ name, ttlMs: harness.longTtlMs }))
    for (const holder of holders) {
      await harness.renewExpectingStatus(holder, 'held')
      await harness.acquireExpectingRejected({ name: holder.name })
      assert.equal((await harness.inspect(holder.name))?.holders.length, 1)
    }
    for (const holder of holders) assert.equal(await harness.release(holder), true)
    if (await harness.canList()) assert.deepEqual(await harness.list(harness.lockName), [])
  },
  'forceRelease removes a holder, a waiter or a retained request, and renew reports it': async (
    harness,
  ) => {
    const holder = await harness.acquireExpectingHeld()
    const [first, second] = [
      await harness.acquireExpectingWaiting(),
      await harness.acquireExpectingWaiting(),
    ]
    for (const each of [first, holder]) {
      assert.equal(await harness.forceRelease(each), true)
      assert.deepEqual(await harness.renew(each), { status: 'not-found', forceReleased: true })
      assert.equal(
        await harness.forceRelease(each),
        false,
        'a second forceRelease must find nothing',
      )
    }
    await harness.renewExpectingStatus(second, 'held')
    await harness.release(second, harness.longTtlMs)
    assert.equal(await harness.forceRelease(second), true)
    await harness.acquireExpectingHeld()
    assert.deepEqual(await harness.renew(harness.createRequest()), { status: 'not-found' })
  },
  'a force-released request cannot be acquired again, and acquire reports why': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    const waiter = await harness.acquireExpectingWaiting()
    for (const each of [waiter, holder]) {
      await harness.forceRelease(each)
      assert.deepEqual(await harness.execute({ op: 'acquire', request: each }), {
        status: 'not-found',
        forceReleased: true,
      })
    }
    await harness.release(await harness.acquireExpectingHeld())
    for (const each of [waiter, holder])
      assert.deepEqual(await harness.execute({ op: 'acquire', request: each }), {
        status: 'not-found',
        forceReleased: true,
      })
  },
  'forceRelease with a different fencing token or name removes nothing': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    const other = await harness.acquireExpectingHeld({ name: `${harness.lockName}:2` })
    for (const [name, fencingToken] of [
      [harness.lockName, holder.fencingToken + 1],
      [harness.lockName, holder.fencingToken - 1],
      [`${harness.lockName}:3`, holder.fencingToken],
    ] as const)
      assert.equal(await harness.forceRelease({ name, fencingToken }), false)
    await harness.renewExpectingStatus(holder, 'held')
    await harness.renewExpectingStatus(other, 'held')
  },
  'diagnose reports no error for a healthy server': async (harness) => {
    const diagnostics = await harness.runUntilSettled(harness.backend.diagnose())
    assert.ok(diagnostics.length > 0)
    for (const { severity, check, message } of diagnostics)
      assert.ok(severity !== 'error' && check && message, message)
  },
  'a closed backend rejects with CLOSED, and close is idempotent': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    await harness.runUntilSettled(harness.backend.close())
    await assert.doesNotReject(harness.runUntilSettled(harness.backend.close()))
    await assert.rejects(harness.acquire(), { code: 'CLOSED' })
    await assert.rejects(harness.renew(holder), { code: 'CLOSED' })
    await assert.rejects(harness.release(holder), { code: 'CLOSED' })
    await assert.rejects(harness.list(''), { code: 'CLOSED' })
    harness.backend.subscribe(() => {})()
  },
  'backends on the same server share its queues': async (harness) => {
    const on = await harness.createBackend()
    const holder = await harness.acquireExpectingHeld({ on })
    await harness.acquireExpectingRejected()
    await harness.release(holder)
    const forceReleased = await harness.acquireExpectingHeld()
    assert.equal(await harness.forceRelease(forceReleased, on), true)
    await harness.acquireExpectingHeld({ on })
    assert.equal(
      await harness.release(forceReleased),
      false,
      'release must not find a force-released request',
    )
  },
  'closing a backend does not release its requests': async (harness) => {
    const on = await harness.createBackend()
    const holder = await harness.acquireExpectingHeld({ on })
    await harness.runUntilSettled(on.close())
    await harness.acquireExpectingRejected()
    await harness.renewExpectingStatus(holder, 'held')
  },
}

/** Skips a test on a backend that cannot list. */
function needsListing(test: TestCases[string]): TestCases[string] {
  return async (harness) => ((await harness.canList()) ? test(harness) : harness.skip())
}

async function holdEach(harness: Harness, names: readonly string[]): Promise<void> {
  for (const name of names) await harness.acquireExpectingHeld({ name, ttlMs: harness.longTtlMs })
}
