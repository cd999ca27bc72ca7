/** The conformance suite on an in-memory store: healthy, slow, with conflicts and with clock skew. */

import { expect, test } from 'vitest'
import type { Store } from '../../src/entry-points/store.ts'
import { type BackendFixture, conformance } from '../../src/testing/index.ts'
import { describeConformance } from '../harness/helpers/conformance/suite.ts'
import { StoreFixture, type StoreOptions } from '../harness/helpers/store-fixture.ts'

let seed = 0

async function createFixture(
  options: StoreOptions,
  override?: (store: Store) => Partial<Store>,
): Promise<BackendFixture> {
  const fixture = new StoreFixture((seed += 1))
  // A clock of whole seconds ticks at another point of each test.
  if (options.hasCoarseClock) await fixture.time.advance((seed * 383) % 1000)
  return {
    createBackend: () => fixture.createBackend(options, override),
    advance: (ms) => fixture.time.advance(ms),
    runUntilSettled: (work) => fixture.runUntilSettled(work),
  }
}

for (const [name, faults] of Object.entries({
  'no latency': {},
  'with a watch': { hasWatch: true },
  slow: { latencyMs: 3 },
  'slow, with a watch, rejects a third of the writes': {
    latencyMs: 3,
    hasWatch: true,
    conflictRate: 1 / 3,
  },
  'slow, rejects a third of the writes': { latencyMs: 3, conflictRate: 1 / 3 },
  'slow, in batches, rejects a third of the writes': {
    latencyMs: 3,
    hasBatches: true,
    conflictRate: 1 / 3,
  },
  'a clock of whole seconds, no list': { latencyMs: 3, hasCoarseClock: true, hasList: false },
  'a minute of clock skew': { latencyMs: 3, maxClockSkewMs: 60_000, minPollIntervalMs: 250 },
  'whole seconds, 5 s of skew, polls every 30 s': {
    hasCoarseClock: true,
    maxClockSkewMs: 5000,
    minPollIntervalMs: 30_000,
  },
}))
  describeConformance(`cas: ${name}`, () => createFixture(faults), {
    concurrent: false,
    canList: faults.hasList ?? true,
  })

const EXPIRY_TEST = 'a holder that is not renewed expires after its TTL, and not before'
const AGE_TEST = 'inspect returns the age and the remaining TTL of a request'

// A lease outlasts a fast clock of the store by the client's clock, so only its age shows that.
test.each([
  ['is frozen', 0, EXPIRY_TEST],
  ['runs at half speed', 1 / 2, EXPIRY_TEST],
  ['runs three times too fast', 3, AGE_TEST],
])('the suite fails for a store with skew whose clock %s', async (_, rate, name) => {
  const distortClock = (store: Store): Partial<Store> => {
    let startedAt: number | undefined
    return {
      checksDeadline: false,
      async read(key) {
        const result = await store.read(key)
        startedAt ??= result.nowMs
        return { ...result, nowMs: startedAt + rate * (result.nowMs - startedAt) }
      },
    }
  }
  const suite = conformance(() => createFixture({ maxClockSkewMs: 1000 }, distortClock))
  const run = suite.find((testCase) => testCase.name === name)?.run()
  await expect(run).rejects.toMatchObject({ code: 'ERR_ASSERTION' })
})
