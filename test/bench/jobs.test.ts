/** The checker of the jobs benchmark, and its published results. */

import { expect, test } from 'vitest'
import { formatJobsTable } from '../../bench/jobs/page.ts'
import { type JobsResult, type Start, summarizeStarts } from '../../bench/jobs/results.ts'
import { readPage } from '../../tools/docs/pages.ts'

const FIRST_DUE_AT = 1_000_000
const WORKLOAD = { jobs: 2, periodSeconds: 20, occurrences: 5 }

function createStart(name: string, occurrence: number, lateMs: number): Start {
  const scheduledAt = FIRST_DUE_AT + occurrence * 20_000
  return { name, scheduledAt, startedAt: scheduledAt + lateMs }
}

const complete = [0, 1, 2, 3, 4].flatMap((occurrence) => [
  createStart('a', occurrence, 10 + occurrence),
  createStart('b', occurrence, 500 + occurrence),
])

const summarize = (starts: readonly Start[]) => summarizeStarts(starts, WORKLOAD, FIRST_DUE_AT)

test('the steady state begins when each job has three earlier runs', () => {
  expect(summarize(complete)).toEqual({
    first: { p50Ms: 10, p99Ms: 500, lastMs: 500 },
    steady: { p50Ms: 14, p99Ms: 504, lastMs: 504 },
    missed: 0,
    repeated: 0,
  })
})

test('a repeated run does not make up for a missed one, and does not count as late', () => {
  const starts = [createStart('b', 4, 9000), ...complete.slice(2), createStart('b', 4, 9500)]
  expect(summarize(starts)).toMatchObject({
    first: undefined,
    steady: { lastMs: 504 },
    missed: 2,
    repeated: 2,
  })
})

test('starts before and after the measured occurrences are ignored', () => {
  const starts = [createStart('a', -1, 30_000), ...complete, createStart('a', 5, 0)]
  expect(summarize(starts)).toEqual(summarize(complete))
})

test('a start is late by the time since its occurrence, even if it was queued later', () => {
  const queuedLater = complete.map((start) => ({ ...start, scheduledAt: start.scheduledAt + 9 }))
  expect(summarize(queuedLater)).toEqual(summarize(complete))
})

const published = JSON.parse(readPage('bench/results/jobs.json')) as JobsResult[]

test('the table shows the published results', () => {
  expect(readPage('bench/jobs/README.md')).toContain(formatJobsTable(published))
})

test.each(['redis', 'etcd', 'postgres'])(
  'in the published run on %s, holdfast neither missed nor repeated a run',
  (server) => {
    const result = published.find(({ group }) => group === server)
    expect(result).toMatchObject({ jobs: 1000, periodSeconds: 20, occurrences: 5 })
    expect(result?.schedulers[0]).toMatchObject({ scheduler: 'holdfast', missed: 0, repeated: 0 })
  },
)
