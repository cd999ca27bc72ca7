/** The conformance suite on a store in memory: healthy, slow, and with writers that are faster. */
import { conforms } from '../../conformance/helpers/suite.ts'
import { Scene } from './helpers.ts'

let seed = 0
for (const [name, faults] of Object.entries({
  'at once': {},
  'with a watch': { watches: true },
  slow: { latencyMs: 3 },
  'slow, with a watch, refuses a third of the writes': {
    latencyMs: 3,
    watches: true,
    refuses: 1 / 3,
  },
  'slow, refuses a third of the writes': { latencyMs: 3, refuses: 1 / 3 },
  'slow, in batches, refuses a third of the writes': {
    latencyMs: 3,
    batches: true,
    refuses: 1 / 3,
  },
}))
  conforms(
    `register: ${name}`,
    () => {
      const scene = new Scene((seed += 1))
      return {
        createBackend: () => scene.process(faults),
        advance: (ms) => scene.time.advance(ms),
        runUntilSettled: (work) => scene.during(work),
      }
    },
    { concurrent: false },
  )
