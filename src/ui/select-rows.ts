/** Searches, sorts and then truncates a table. A page receives only the rows that it shows. */

import { describeNextStep } from '../admin/next-step.ts'
import { STATUSES, needsAttention } from '../admin/statuses.ts'
import { isObject } from '../validation/validate.ts'
import {
  DEFAULT_ORDER,
  type JobRow,
  type LockRow,
  type PageQuery,
  type Row,
  type TableData,
  type TableName,
} from './api-types.ts'

const COLLAPSED_ROW_COUNT = 10
const EXPANDED_ROW_COUNT = 200
/**
 * The default order, highest first. A lock that blocks a caller outranks any number of mere
 * warnings. Brief waits are normal on a busy server, so they do not hide a critical row.
 */
const RANKS = {
  blocking: { critical: 5, warning: 3, normal: 2 },
  other: { critical: 4, warning: 1, normal: 0 },
}
/** The fields of a row whose text the page does not show, or that repeat its name. */
const UNSEARCHED_FIELD = /^(?:key|exactName|status)$|Command$/

interface TableRules<R> {
  /** What the row or its panel shows, apart from the texts in the row itself. */
  readonly getSearchTerms: (row: R) => readonly unknown[]
  readonly sortKeys: Readonly<Record<string, (row: R) => string | number | undefined>>
}

const LOCK_RULES: TableRules<LockRow> = {
  getSearchTerms: ({ holders, waitsFor }) => [
    holders.map(({ status }) => STATUSES[status].label),
    waitsFor.map(({ name }) => `waits for ${name}`),
  ],
  sortKeys: {
    name: (row) => row.name,
    holder: (row) => row.holders[0]?.process,
    held: (row) => row.heldMs,
    lease: (row) => row.holders[0]?.remainingMs,
    waiters: (row) => row.waiterCount,
    wait: (row) => row.longestWaitMs,
  },
}

const JOB_SORT_KEYS: TableRules<JobRow>['sortKeys'] = {
  name: (row) => row.name,
  success: (row) => row.lastSuccess?.finishedAt,
  failure: (row) => row.lastFailure?.finishedAt,
  next: (row) => row.nextRetry?.at ?? row.nextAt,
}

function getRank({ status, kind, waiterCount }: Row & Partial<LockRow>): number {
  // The candidates of an election are meant to wait.
  const isBlocking = Boolean(waiterCount) && kind !== 'election'
  return RANKS[isBlocking ? 'blocking' : 'other'][STATUSES[status].severity]
}

/** Returns all strings in a value, so that a new field of a row is searched too. */
function collectTexts(value: unknown): string[] {
  if (typeof value === 'string') return [value]
  if (!isObject(value)) return []
  return Object.entries(value).flatMap(([field, each]) =>
    UNSEARCHED_FIELD.test(field) ? [] : collectTexts(each),
  )
}

export function selectLocks(
  table: TableName,
  all: readonly LockRow[],
  query: PageQuery,
): TableData<LockRow> {
  const { rows, ...counts } = selectRows(table, all, LOCK_RULES, query)
  return {
    rows: rows.map((row) => ({
      ...row,
      holders: row.holders.slice(0, 1),
      waiters: row.waiters.slice(0, 1),
    })),
    ...counts,
  }
}

/** @param runs - The locks of the running jobs, by key. The panel of a job shows its lock. */
export function selectJobs(
  all: readonly JobRow[],
  runs: ReadonlyMap<string, LockRow>,
  query: PageQuery,
): TableData<JobRow> {
  const getSearchTerms = (job: JobRow): unknown[] => [
    'job',
    describeNextStep(job, () => ''),
    job.attempts.map(({ failure }) => (failure === undefined ? 'Succeeded' : 'Failed')),
    runs.get(job.key),
  ]
  return selectRows('jobs', all, { getSearchTerms, sortKeys: JOB_SORT_KEYS }, query)
}

function selectRows<R extends Row>(
  table: TableName,
  rows: readonly R[],
  { getSearchTerms, sortKeys }: TableRules<R>,
  query: PageQuery,
): TableData<R> {
  const { text = '', only, expand, [table]: order = DEFAULT_ORDER } = query
  // The order comes from a URL, so it must not select an inherited property.
  const getKey = new Map(Object.entries(sortKeys)).get(order.replace('-', '')) ?? getRank
  const sign = order.startsWith('-') ? -1 : 1
  const search = normalize(text.trim())
  const getText = (row: R): string =>
    collectTexts([row, STATUSES[row.status].label, getSearchTerms(row)])
      .map(normalize)
      .join('\n')
  const matches = rows
    .filter((row) => only !== 'problems' || needsAttention(row.status))
    .filter((row) => search === '' || getText(row).includes(search))
    // Only the name is the same in each reading, so that equal rows stay where a tap expects them.
    .sort(
      (a, b) =>
        sign * compare(getKey(a), getKey(b)) || compare(a.name, b.name) || compare(a.key, b.key),
    )
  return {
    rows: matches.slice(0, expand === table ? EXPANDED_ROW_COUNT : COLLAPSED_ROW_COUNT),
    count: matches.length,
    isEmpty: rows.length === 0,
  }
}

/** A browser shows several spaces as one. */
function normalize(text: string): string {
  return text.toLowerCase().replaceAll(/\s+/g, ' ')
}

function compare(a: string | number = '', b: string | number = ''): number {
  return Number(a > b) - Number(a < b)
}
