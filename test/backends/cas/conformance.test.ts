/** The conformance suite on an in-memory store: healthy, slow, and with write conflicts. */
import { describeConformance } from '../../conformance/helpers/suite.ts'
import { StoreFixture } from './helpers.ts'

let seed = 0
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
}))
  describeConformance(
    `cas: ${name}`,
    () => {
      const fixture = new StoreFixture((seed += 1))
      return {
        createBackend: () => fixture.createBackend(faults),
        advance: (ms) => fixture.time.advance(ms),
        runUntilSettled: (work) => fixture.runUntilSettled(work),
      }
    },
    { concurrent: false },
  )
