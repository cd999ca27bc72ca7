/** The totals, and the tables of locks, jobs and elections. */

import type { ComponentChildren, JSX } from 'preact'
import { describeNextStep } from '../../admin/next-step.ts'
import { formatCount, formatElapsed } from '../../util/format.ts'
import { MINUTE_MS } from '../../util/time-units.ts'
import {
  type DashboardSnapshot,
  DEFAULT_ORDER,
  type JobRow,
  type LockRow,
  type Row,
} from '../api-types.ts'
import { JobButtons } from './actions.tsx'
import { Badge, Command, Link, ReadingAge, RowLink, formatWaiterCount } from './components.tsx'
import { formatAge, formatPlanned, formatRunTime } from './job-text.ts'
import { getQuery } from './state.ts'
import { type Column, Table } from './table.tsx'

function withNote(content: ComponentChildren, note: string | undefined): JSX.Element {
  return (
    <>
      {content}
      <small title={note}>
        <bdi>{note}</bdi>
      </small>
    </>
  )
}

function renderLockName(row: LockRow): JSX.Element {
  const awaited = row.waitsFor.map(({ name }) => name).join(', ')
  return withNote(<RowLink row={row} />, awaited ? `waits for ${awaited}` : row.note)
}

function renderHolder({ holders: [first], holderCount }: LockRow): ComponentChildren {
  const others = holderCount > 1 ? ` +${holderCount - 1}` : ''
  return first && withNote(<bdi>{first.process + others}</bdi>, first.label)
}

function renderWaiterCount(row: LockRow): ComponentChildren {
  return row.waiterCount > 0 && <b>{formatWaiterCount(row)}</b>
}

/** The bar is relative to the oldest hold. Relative to `maxHold`, it would look like progress. */
function renderHoldTime(
  { heldMs, holders: [first] }: LockRow,
  oldestMs: number,
): ComponentChildren {
  if (!first) return undefined
  return (
    <>
      {formatElapsed(heldMs)}{' '}
      <span class="limit">{first.maxHoldMs ? `(max ${formatElapsed(first.maxHoldMs)})` : ''}</span>
      <span class="meter" aria-hidden="true">
        <i style={{ width: `${(100 * heldMs) / Math.max(oldestMs, MINUTE_MS)}%` }} />
      </span>
    </>
  )
}

function renderNextRun(job: JobRow): JSX.Element {
  const { currentRun, pause } = job
  const note = currentRun ? `current run began ${formatAge(currentRun.startedAt)}` : pause?.reason
  return withNote(describeNextStep(job, formatPlanned), note)
}

const NAME: Column<LockRow> = { label: 'Name', order: 'name', render: renderLockName }
const STATUS: Column<Row> = {
  label: 'Status',
  order: DEFAULT_ORDER,
  render: ({ status }) => <Badge status={status} />,
}
const LEASE: Column<LockRow> = {
  label: 'Lease left',
  order: 'lease',
  render: ({ holders: [first] }) => first && formatElapsed(first.remainingMs),
}

const getLockColumns = (oldestMs: number): Column<LockRow>[] => [
  NAME,
  STATUS,
  { label: 'Holder', order: 'holder', render: renderHolder },
  { label: 'Held for', order: '-held', render: (row) => renderHoldTime(row, oldestMs) },
  LEASE,
  { label: 'Waiters', order: '-waiters', render: renderWaiterCount },
  {
    label: 'Longest wait',
    order: '-wait',
    render: (row) => row.waiterCount > 0 && formatElapsed(row.longestWaitMs),
  },
]
const ELECTION_COLUMNS: Column<LockRow>[] = [
  NAME,
  STATUS,
  { label: 'Leader', order: 'holder', render: renderHolder },
  {
    label: 'Leading for',
    order: '-held',
    render: (row) => row.holderCount > 0 && formatElapsed(row.heldMs),
  },
  LEASE,
  { label: 'On standby', order: '-waiters', render: renderWaiterCount },
  { label: 'Next in line', render: (row) => row.waiters[0]?.process },
]
const JOB_COLUMNS: Column<JobRow>[] = [
  { label: 'Name', order: 'name', render: (row) => withNote(<RowLink row={row} />, row.schedule) },
  {
    ...STATUS,
    render: (row) => (
      <>
        <Badge status={row.status} /> <ReadingAge job={row} />
      </>
    ),
  },
  {
    label: 'Last success',
    order: '-success',
    render: ({ lastSuccess: run }) =>
      run && withNote(formatAge(run.finishedAt), `took ${formatRunTime(run)}`),
  },
  {
    label: 'Last failure',
    order: '-failure',
    render: ({ lastFailure: run }) => run && withNote(formatAge(run.finishedAt), run.failure),
  },
  { label: 'Next run', order: 'next', render: renderNextRun },
]
const JOB_BUTTONS: Column<JobRow> = { label: 'Actions', render: (row) => <JobButtons job={row} /> }

function Totals(totals: DashboardSnapshot['totals']): JSX.Element {
  const { problemCount, heldCount, oldestHoldMs } = totals
  const isFiltered = getQuery().only === 'problems'
  return (
    <nav class="totals" aria-label="Totals">
      <Link
        class={problemCount > 0 ? 'card critical' : 'card'}
        aria-current={isFiltered}
        to={{ only: isFiltered ? '' : 'problems' }}
      >
        Need attention <b>{formatCount(problemCount)}</b>
      </Link>
      <Link class="card" to={{ only: '', locks: '' }}>
        Locks held <b>{formatCount(heldCount)}</b>
      </Link>
      <Link class="card" to={{ only: '', locks: '-waiters' }}>
        Callers waiting <b>{formatWaiterCount(totals)}</b>
      </Link>
      <Link class="card" to={{ only: '', locks: '-held' }}>
        Oldest hold <b>{heldCount > 0 ? formatElapsed(oldestHoldMs) : '–'}</b>
      </Link>
    </nav>
  )
}

export function Overview(snapshot: DashboardSnapshot): JSX.Element {
  const { notices, totals, locks, jobs, elections, allowsRelease, demoCommand } = snapshot
  const jobColumns = allowsRelease ? [...JOB_COLUMNS, JOB_BUTTONS] : JOB_COLUMNS
  return (
    <>
      {notices.map((text, index) => (
        <p key={index} class="banner warning">
          {text}
        </p>
      ))}
      <Totals {...totals} />
      <Table table="locks" title="Locks" columns={getLockColumns(totals.oldestHoldMs)} {...locks}>
        <p>This reading found no lock. A short hold can begin and end between two readings.</p>
        <Command help="To see a lock here, run:" command={demoCommand} />
      </Table>
      {snapshot.listingCaveat && <p class="banner normal">{snapshot.listingCaveat}</p>}
      <Table table="jobs" title="Jobs" columns={jobColumns} {...jobs}>
        <p>
          A job appears here once a process starts or runs a <code>locks.job()</code>.
        </p>
      </Table>
      <Table table="elections" title="Elections" columns={ELECTION_COLUMNS} {...elections}>
        <p>
          An election appears here while a process campaigns in a <code>locks.election()</code>.
        </p>
      </Table>
      <small class="keys">
        <kbd>/</kbd> search <kbd>j</kbd>
        <kbd>k</kbd> move <kbd>Enter</kbd> open <kbd>Esc</kbd> close <kbd>w</kbd> most waiters first
      </small>
    </>
  )
}
