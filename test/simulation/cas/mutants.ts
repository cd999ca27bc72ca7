/** Mutants of the CAS backend: deliberate bugs that the checkers must detect. */

import type { Mutant } from '../mutant.ts'

const file = 'store/queue-document.ts'
const batch = 'store/batch.ts'

export const casMutants: readonly Mutant[] = [
  {
    name: 'lost-race-is-won',
    description:
      'a command counts as executed, although another client has written the document meanwhile',
    patches: [
      {
        file,
        find: 'await this.#cache.write(next, schedule).catch(',
        replace: 'await this.#cache.write(next, schedule).then(() => true, ',
      },
    ],
    maxSeeds: 400,
  },
  {
    name: 'renewal-without-write',
    description: 'a renewal is confirmed without a write',
    patches: [
      {
        file,
        find: 'if (batch.some(mustBeDurable)',
        replace:
          "if (commands.every(({ op }) => op === 'renew')) return false; if (batch.some(mustBeDurable)",
      },
    ],
    maxSeeds: 400,
  },
  {
    name: 'clocks-are-one',
    description:
      'processes read different clocks of the store, and their leases do not allow for the skew',
    patches: [{ file, find: 'this.#options.store.maxClockSkewMs ?? 0', replace: '0' }],
    maxSeeds: 5000,
  },
  {
    name: 'one-clock-decides',
    description: 'a lease ends when the clock of the store says so',
    patches: [
      {
        file: 'queue/expiry.ts',
        find: 'return Math.max(remainingMs, ',
        replace: 'return Math.min(remainingMs, ',
      },
    ],
    maxSeeds: 100,
  },
  {
    name: 'partial-batch-is-complete',
    description: 'all writes of a batch count as applied if any of them was',
    patches: [{ file: batch, find: 'results[index] === true', replace: 'results.includes(true)' }],
    maxSeeds: 600,
  },
  {
    name: 'partial-batch-is-conflict',
    description: 'all writes of a batch count as rejected if any of them was',
    patches: [
      { file: batch, find: 'results[index] === true', replace: '!results.includes(false)' },
    ],
    maxSeeds: 600,
  },
  {
    name: 'failed-batch-is-resent',
    description: 'the writes of a batch with an unknown outcome are resent as if none was applied',
    patches: [
      {
        file: batch,
        find: 'for (const { name } of writes) this.#isolate(name)',
        replace: 'if (error) return undefined',
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'interrupted-batch-is-complete',
    description: 'the writes of a batch with an unknown outcome count as applied',
    patches: [
      {
        file: batch,
        find: 'for (const { name } of writes) this.#isolate(name)',
        replace: 'if (error instanceof InterruptedBatchError) return writes.map(() => true)',
      },
    ],
    maxSeeds: 600,
  },
]
