/** Bugs that the library once had, and that the other models took thousands of seeds to find. */
import type { Mutant } from '../mutant.ts'

const APPENDER = 'backends/etcd/requests/appender.ts'
const COORDINATOR = 'primitives/job/coordinator.ts'

export const swarmMemoryMutants: readonly Mutant[] = []

export const swarmCasMutants: readonly Mutant[] = [
  {
    name: 'contention-is-outage',
    description: 'a short wait that ends during contention reports an outage',
    // Reverts 82b6afb7.
    patches: [
      {
        file: 'core/transport/server-health.ts',
        find: 'latest(this.#getProgressWithin(call, limitMs), contendedAt)',
        replace: 'this.#getProgressWithin(call, limitMs)',
      },
      ...['  return this.#settle', 'if (outcome.type', 'this.#lastRead'].map((nextLine) => ({
        file: APPENDER,
        find: `notifications.reportContention(this.#name)\n    ${nextLine}`,
        replace: nextLine,
      })),
    ],
    maxSeeds: 8000,
  },
  {
    name: 'job-waits-without-try',
    description: "a job reports an outage if its reads have used up most of the caller's wait",
    // Reverts 53a13c4c.
    patches: [
      {
        file: COORDINATOR,
        find: 'await this.#acquireWithin(state, limit)',
        replace: `await this.#acquire(
          state, Math.max(0, limit.deadline - this.#client.timing.timeouts.now()), limit.signal)`,
      },
      { file: COORDINATOR, find: 'hasProgress: waitMs > 0', replace: 'hasProgress: false' },
    ],
    maxSeeds: 8000,
  },
]

export const swarmEtcdMutants: readonly Mutant[] = [
  {
    name: 'recreated-key-renewed',
    description: 'a holder renews its deleted key, which a late append has created again',
    // Reverts 646a7222.
    patches: [
      {
        file: 'backends/etcd/queue/records.ts',
        find: '(!owner.createRevision || createRevision === owner.createRevision)',
        replace: 'true',
      },
    ],
    maxSeeds: 8000,
  },
]
