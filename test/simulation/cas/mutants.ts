/** Mutants of the CAS backend: deliberate bugs that the checkers must detect. */
import type { Mutant } from '../mutant.ts'

const file = 'backends/cas/queue-document.ts'
const batch = 'backends/cas/batch.ts'
const table = 'backends/engine/lock-table.ts'

export const registerMutants: readonly Mutant[] = [
  {
    name: 'lost-race-is-won',
    mistake:
      'a command counts as carried out, although somebody else has written the document meanwhile',
    patches: [
      {
        file,
        find: ': !(await this.#write(next, copy).catch(markUnconfirmed))',
        replace: ': !(await this.#write(next, copy).catch(markUnconfirmed)) && false',
      },
    ],
    seedsMax: 400,
  },
  {
    name: 'renewal-without-write',
    mistake: 'a renewal is answered without a write',
    patches: [
      {
        file,
        find: '(isRedundant || next.tableJson === copy.tableJson) &&',
        replace:
          "batch.every(({ command }) => command.op === 'renew') || next.tableJson === copy.tableJson &&",
      },
    ],
    seedsMax: 400,
  },
  {
    name: 'clocks-are-one',
    mistake:
      'processes read different clocks of the store, and their leases are no longer for that',
    patches: [{ file, find: 'this.#options.store.maxClockSkewMs ?? 0', replace: '0' }],
    seedsMax: 5000,
  },
  {
    name: 'one-clock-decides',
    mistake: 'a lease ends when the clock of the store says so',
    patches: [
      {
        file: table,
        find: 'return Math.max(remainingMs, ',
        replace: 'return Math.min(remainingMs, ',
      },
    ],
    seedsMax: 100,
  },
  {
    name: 'partial-batch-is-complete',
    mistake: 'all writes of a batch count as applied if any of them was',
    patches: [{ file: batch, find: 'results[index] === true', replace: 'results.includes(true)' }],
    seedsMax: 600,
  },
  {
    name: 'partial-batch-is-conflict',
    mistake: 'all writes of a batch count as rejected if any of them was',
    patches: [
      { file: batch, find: 'results[index] === true', replace: '!results.includes(false)' },
    ],
    seedsMax: 600,
  },
  {
    name: 'failed-batch-is-resent',
    mistake: 'the writes of a batch with an unknown outcome are resent as if none was applied',
    patches: [
      {
        file: batch,
        find: 'for (const { name } of writes) this.#isolate(name)',
        replace: 'if (error) return undefined',
      },
    ],
    seedsMax: 600,
  },
  {
    name: 'interrupted-batch-is-complete',
    mistake: 'the writes of a batch with an unknown outcome count as applied',
    patches: [
      {
        file: batch,
        find: 'for (const { name } of writes) this.#isolate(name)',
        replace: 'if (error instanceof InterruptedBatchError) return writes.map(() => true)',
      },
    ],
    seedsMax: 600,
  },
]
