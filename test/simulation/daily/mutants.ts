/** Bugs in removals, changes of zone, reruns and `jobConcurrency`. */

import type { Mutant } from '../mutant.ts'

const COORDINATOR = 'jobs/coordinator.ts'
const HISTORY = 'jobs/history.ts'
const OPERATIONS = 'jobs/operations.ts'
const SCHEDULER = 'jobs/scheduler.ts'
const ZONES = 'jobs/zones.ts'

export const dailyMutants: readonly Mutant[] = [
  {
    name: 'removal-leaves-no-record',
    description: 'a removal empties the log, which a replica takes for a loss of data',
    patches: [
      { file: OPERATIONS, find: "await append(job, { type: 'removed',", replace: 'void ({' },
    ],
    maxSeeds: 300,
  },
  {
    name: 'removal-forgets-attempts',
    description: 'a removal covers only its own zone, though a replica further east was ahead',
    patches: [{ file: OPERATIONS, find: 'findDueAtAfterRemoval(job) }', replace: 'undefined }' }],
    maxSeeds: 300,
  },
  {
    name: 'removal-lasts-forever',
    description: 'a started job never comes back after a removal',
    patches: [{ file: HISTORY, find: 'period.start < removedUntil && ', replace: '' }],
    maxSeeds: 300,
  },
  {
    name: 'removal-keeps-triggers',
    description: 'a trigger from before a removal is served after it',
    patches: [
      {
        file: HISTORY,
        find: ".slice(records.findLastIndex(({ type }) => type === 'removed') + 1)",
        replace: '',
      },
      {
        file: OPERATIONS,
        find: 'of records) await log.removeDurably',
        replace: 'of records) if (!isTrigger(record)) await log.removeDurably',
      },
    ],
    maxSeeds: 300,
  },
  {
    name: 'second-removal-fails',
    description: 'only the first replica can remove a job',
    patches: [
      { file: OPERATIONS, find: 'findLatest(records) ?? removal', replace: 'findLatest(records)' },
    ],
    maxSeeds: 300,
  },
  {
    name: 'second-removal-is-skipped',
    description: 'a second removal does not cover the occurrence since the first one',
    patches: [
      {
        file: OPERATIONS,
        find: "await append(job, { type: 'removed'",
        replace:
          "if (records.every(({ type }) => type === 'removed')) return\n  await append(job, { type: 'removed'",
      },
    ],
    maxSeeds: 300,
  },
  {
    name: 'immediately-outlasts-removal',
    description: '`immediately` applies again after a removal, though the job was started before',
    patches: [
      {
        file: SCHEDULER,
        find: 'if (this.#expectedAt === undefined) this.#earl',
        replace: 'this.#earl',
      },
      { file: SCHEDULER, find: 'getOperationTime(removal, now) < startTime', replace: 'true' },
    ],
    maxSeeds: 300,
  },
  {
    name: 'zone-leaves-attempts',
    description: 'the attempts of another zone do not count for the same date',
    patches: [
      { file: HISTORY, find: '.map((attempt) => moveAttempt(attempt, schedule))', replace: '' },
    ],
    maxSeeds: 300,
  },
  {
    name: 'zone-forgets-due-date',
    description: 'a new zone starts afresh, and skips a date that is already due there',
    patches: [
      { file: COORDINATOR, find: "{ type: 'defined', dueAt }", replace: "{ type: 'defined' }" },
    ],
    maxSeeds: 300,
  },
  {
    name: 'zone-moves-scheduled-at',
    description: 'a retry in a new zone has another `scheduledAt`',
    patches: [
      {
        file: COORDINATOR,
        find: 'getOriginalAt(previous ?? named ?? { scheduledAt })',
        replace: 'scheduledAt',
      },
    ],
    maxSeeds: 300,
  },
  {
    name: 'zone-delays-retry',
    description: 'after a move west, a pending retry waits until its date is due again',
    patches: [{ file: HISTORY, find: 'Math.max(now, moved?.scheduledAt ?? 0)', replace: 'now' }],
    maxSeeds: 300,
  },
  {
    name: 'zone-ignores-summer-time',
    description: 'an occurrence near a change of summer time moves to the day before',
    patches: [
      { file: ZONES, find: 'estimate - start <= end - estimate ? start : end', replace: 'start' },
    ],
    maxSeeds: 300,
    firstSeed: 70,
  },
  {
    name: 'zone-skips-in-silence',
    description: 'a move east by more than a day skips a date without a warning',
    patches: [{ file: 'jobs/reporter.ts', find: 'outcome.startedAt < time && ', replace: '' }],
    maxSeeds: 300,
    firstSeed: 164,
  },
  {
    name: 'scheduler-ignores-zone',
    description: 'a job runs by UTC, whatever its zone',
    patches: [
      {
        file: 'jobs/cron.ts',
        find: 'parseCron(cron, timeZone)',
        replace: "parseCron(cron, 'UTC')",
      },
    ],
    maxSeeds: 300,
  },
  {
    name: 'retry-skips-backoff',
    description: 'a retry starts at once',
    patches: [{ file: 'jobs/retries.ts', find: 'at + limits.backoffMs * ', replace: 'at + 0 * ' }],
    maxSeeds: 300,
  },
  {
    name: 'rerun-runs-latest',
    description: 'a trigger with a `scheduledAt` runs the latest occurrence',
    patches: [{ file: HISTORY, find: "record.type === 'rerun'", replace: 'false' }],
    maxSeeds: 300,
  },
  {
    name: 'rerun-is-ignored',
    description: 'no replica serves a trigger for an earlier occurrence',
    patches: [{ file: HISTORY, find: 'scheduledAt < period.start)?', replace: 'false)?' }],
    maxSeeds: 300,
  },
  {
    name: 'job-exceeds-concurrency',
    description: 'a client runs one job more than `jobConcurrency` allows',
    patches: [
      { file: 'jobs/slots.ts', find: 'granted.size < this', replace: 'granted.size <= this' },
    ],
    maxSeeds: 300,
  },
]
