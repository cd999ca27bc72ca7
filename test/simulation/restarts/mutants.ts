/** Bugs in graceful shutdowns of jobs, and in what a replica writes again after a loss of data. */

import type { Mutant } from '../mutant.ts'

const KNOWN_RECORDS = 'jobs/known-records.ts'
const RETRIES = 'jobs/retries.ts'
const WAKE_UPS = 'jobs/wake-ups.ts'

/** The tests run the same seeds without a mutant. */
export const SEED_COUNT = 140

export const restartMutants: readonly Mutant[] = [
  {
    name: 'shutdown-counts',
    description: 'a graceful shutdown uses up an attempt',
    patches: [
      {
        file: RETRIES,
        find: 'limits.maxAttempts + countFreeShutdowns(attempt, limits)',
        replace: 'limits.maxAttempts',
      },
    ],
    maxSeeds: SEED_COUNT,
  },
  {
    name: 'shutdown-has-backoff',
    description: 'the attempt after a graceful shutdown waits for a backoff',
    patches: [{ file: RETRIES, find: 'isFreeShutdown(failure, limits)', replace: 'false' }],
    maxSeeds: SEED_COUNT,
  },
  {
    name: 'shutdown-doubles-backoff',
    description: 'a graceful shutdown doubles the backoff after a later failure',
    patches: [{ file: RETRIES, find: ' - countFreeShutdowns(failure, limits)', replace: '' }],
    maxSeeds: SEED_COUNT,
  },
  {
    name: 'shutdown-repeats-single-attempt',
    description: 'a job with `attempts: 1` runs again after a graceful shutdown',
    patches: [
      { file: RETRIES, find: ' && limits?.maxAttempts !== 1', replace: '' },
      { file: RETRIES, find: 'if (limits?.maxAttempts === 1) return 0', replace: '' },
    ],
    maxSeeds: SEED_COUNT,
  },
  {
    name: 'shutdowns-are-unlimited',
    description: 'a job that causes its own shutdown loops without end',
    patches: [{ file: RETRIES, find: '< MAX_FREE_SHUTDOWNS', replace: '< Infinity' }],
    maxSeeds: SEED_COUNT,
  },
  {
    name: 'crash-is-free',
    description: 'a crash costs no attempt',
    patches: [
      { file: RETRIES, find: 'const isShutdown = ', replace: 'const isShutdown = !error || ' },
    ],
    maxSeeds: SEED_COUNT,
  },
  {
    name: 'shutdown-wakes-no-replica',
    description: 'after a graceful shutdown, the other replicas take over only at their next poll',
    patches: [{ file: 'jobs/index.ts', find: 'await attempt.handOver()', replace: '' }],
    maxSeeds: SEED_COUNT,
  },
  {
    name: 'slow-shutdown-is-a-crash',
    description: 'a shutdown is recorded only if the function ends within the grace period',
    patches: [{ file: 'jobs/index.ts', find: 'reason instanceof ClosedError', replace: 'false' }],
    maxSeeds: SEED_COUNT,
  },
  {
    name: 'pause-is-not-restored',
    description: 'a paused job runs again after a loss of data',
    patches: [{ file: KNOWN_RECORDS, find: 'keep(before.pause), ', replace: '' }],
    maxSeeds: SEED_COUNT,
  },
  {
    name: 'success-is-not-restored',
    description: 'a new replica repeats a success after a loss of data',
    patches: [{ file: KNOWN_RECORDS, find: ', keep(before.success)', replace: '' }],
    maxSeeds: SEED_COUNT,
  },
  {
    name: 'pause-is-restored-over-resume',
    description: 'a replica takes a resume for a loss of the pause',
    patches: [{ file: KNOWN_RECORDS, find: "record.type === 'resumed' && ", replace: 'false && ' }],
    maxSeeds: SEED_COUNT,
  },
  {
    name: 'record-is-restored-over-removal',
    description: 'a replica takes a removal for a loss of data',
    patches: [{ file: KNOWN_RECORDS, find: "record.type === 'removed' || ", replace: '' }],
    maxSeeds: SEED_COUNT,
  },
  {
    name: 'restart-wakes-no-job',
    description: 'after a restart of the server, a replica restores nothing until its next poll',
    patches: [{ file: WAKE_UPS, find: 'wakesAll || keys', replace: 'keys' }],
    maxSeeds: SEED_COUNT,
  },
]
