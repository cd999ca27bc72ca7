/** Writes can be delayed and repeated, so a job's log must mean the same in every order. */

import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { createCachedCalendar } from '../../src/jobs/cron.ts'
import { selectObsolete, summarize } from '../../src/jobs/history.ts'
import { type AttemptRecord, type JobRecord, parseRecords } from '../../src/jobs/records.ts'

const SCHEDULE = { cron: '@hourly', timeZone: 'UTC' }
const SCHEDULED_AT = Date.UTC(2026, 0, 1)
const NEXT_SCHEDULED_AT = Date.UTC(2026, 0, 1, 1)
/** A success refutes the failure that the next holder has recorded for a presumed crash. */
const TYPES_BY_RANK = ['started', 'failed', 'succeeded'] as const

function createRecord(attempt: number, type: (typeof TYPES_BY_RANK)[number]): AttemptRecord {
  const at = SCHEDULED_AT
  const times = {
    at,
    scheduledAt: at,
    startedAt: at,
    dueAt: at,
    writtenAt: at,
    elapsedTtlMs: 0,
    position: 1,
  }
  const ids = { id: `${attempt} ${type}`, runId: String(attempt) }
  return { ...SCHEDULE, ...times, ...ids, type, attempt, owner: {} }
}

function readLog(records: readonly JobRecord[], isServerTime = true) {
  const snapshot = { records, now: SCHEDULED_AT + 1000, isServerTime }
  return summarize(snapshot, SCHEDULE, createCachedCalendar(SCHEDULE))
}

/** The possible records of three attempts at one occurrence. */
const ATTEMPTS = [1, 2, 3].map((attempt) =>
  TYPES_BY_RANK.map((type) => createRecord(attempt, type)),
)
const logs = fc.array(fc.constantFrom(...ATTEMPTS.flat()), { minLength: 1 })

test('each attempt has the outcome with the highest rank, in any order of the records', async () => {
  await fc.assert(
    fc.property(logs, (log) => {
      const attempts = ATTEMPTS.flatMap(
        (records) => records.findLast((each) => log.includes(each)) ?? [],
      )
      const hasSucceeded = log.some(({ type }) => type === 'succeeded')
      const dueAt = hasSucceeded ? NEXT_SCHEDULED_AT : SCHEDULED_AT
      expect(readLog(log)).toMatchObject({ attempts, dueAt })
    }),
  )
})

test('the cleanup after a failure keeps the last success, in any order of the records', async () => {
  await fc.assert(
    fc.property(logs, (log) => {
      const obsolete = selectObsolete({ ...readLog(log), records: log }, createRecord(4, 'failed'))
      const kept = log.filter((record) => !obsolete.includes(record))
      const successes = ATTEMPTS.flat().filter(({ type }) => type === 'succeeded')
      expect(readLog(kept).lastSuccess).toBe(successes.findLast((each) => log.includes(each)))
    }),
  )
})

test("a pause ends when the server has counted down the record, if the operator's clock is ahead", () => {
  const times = {
    at: NEXT_SCHEDULED_AT,
    writtenAt: NEXT_SCHEDULED_AT,
    elapsedTtlMs: 400,
    position: 1,
  }
  const resumed = { ...SCHEDULE, ...times, type: 'resumed', id: 'r', owner: {} } as const
  // By that clock, the next occurrence would be skipped too.
  expect(readLog([resumed], false).skipsUntil).toBe(NEXT_SCHEDULED_AT)
})

test('a record that is removed during the read does not count as having lasted its whole TTL', () => {
  const metadata = JSON.stringify({ jobRecord: createRecord(1, 'started'), ttlMs: 1000 })
  const holder = { fencingToken: 1, weight: 1, ageMs: 0, retained: false, metadata }
  const holders = [600, 0].map((remainingMs) => ({ ...holder, remainingMs }))
  const records = parseRecords({ name: 'job:a', capacity: 2, holders, waiters: [] }, SCHEDULED_AT)
  expect(records.map(({ elapsedTtlMs }) => elapsedTtlMs)).toEqual([400, 0])
})
