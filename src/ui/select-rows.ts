/** Searches, sorts and then truncates a table. A page receives only the rows that it shows. */
import { STATUSES, needsAttention } from '../admin/statuses.ts'
import type { JobRow, LockRow, PageQuery, Row, TableData, TableName } from './api-types.ts'
import { DEFAULT_ORDER } from './api-types.ts'

const COLLAPSED_ROW_COUNT = 10
const EXPANDED_ROW_COUNT = 200
const SEVERITY_RANKS = { normal: 0, warning: 1, critical: 2 }

interface TableRules<R> {
  readonly getSearchTerms: (row: R) => readonly (string | undefined)[]
  readonly sortKeys: Readonly<Record<string, (row: R) => string | number | undefined>>
  readonly breakTie: (a: R, b: R) => number
}

const getSeverityRank = ({ status }: Row): number => SEVERITY_RANKS[STATUSES[status].severity]

const LOCK_RULES: TableRules<LockRow> = {
  getSearchTerms: ({ kind, holders, waiters }) => [
    kind,
    ...[...holders, ...waiters].flatMap(({ process, label, user }) => [process, label, user]),
  ],
  sortKeys: {
    name: (row) => row.name,
    holder: (row) => row.holders[0]?.process,
    held: (row) => row.heldMs,
    lease: (row) => row.holders[0]?.remainingMs,
    waiters: (row) => row.waiterCount,
    wait: (row) => row.longestWaitMs,
  },
  breakTie: (a, b) => b.heldMs - a.heldMs || compare(a.name, b.name),
}

const JOB_RULES: TableRules<JobRow> = {
  getSearchTerms: ({ currentRun, attempts }) => [
    'job',
    currentRun?.owner,
    ...attempts.map(({ owner }) => owner),
  ],
  sortKeys: {
    name: (row) => row.name,
    success: (row) => row.lastSuccess?.finishedAt,
    failure: (row) => row.lastFailure?.finishedAt,
    next: (row) => row.nextRetry?.at ?? row.nextAt,
  },
  breakTie: (a, b) => compare(a.name, b.name),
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

export function selectJobs(all: readonly JobRow[], query: PageQuery): TableData<JobRow> {
  return selectRows('jobs', all, JOB_RULES, query)
}

function selectRows<R extends Row>(
  table: TableName,
  rows: readonly R[],
  { getSearchTerms, sortKeys, breakTie }: TableRules<R>,
  query: PageQuery,
): TableData<R> {
  const { text = '', only, expand, [table]: order = DEFAULT_ORDER } = query
  // The order comes from a URL, so it must not select an inherited property.
  const getKey = new Map(Object.entries(sortKeys)).get(order.replace('-', '')) ?? getSeverityRank
  const sign = order.startsWith('-') ? -1 : 1
  const search = text.trim().toLowerCase()
  const getText = (row: R): string =>
    [row.name, STATUSES[row.status].label, ...getSearchTerms(row)].join('\n').toLowerCase()
  const matches = rows
    .filter((row) => only !== 'problems' || needsAttention(row.status))
    .filter((row) => search === '' || getText(row).includes(search))
    .sort((a, b) => sign * compare(getKey(a), getKey(b)) || breakTie(a, b))
  return {
    rows: matches.slice(0, expand === table ? EXPANDED_ROW_COUNT : COLLAPSED_ROW_COUNT),
    count: matches.length,
    isEmpty: rows.length === 0,
  }
}

function compare(a: string | number = '', b: string | number = ''): number {
  return Number(a > b) - Number(a < b)
}
