/**
 * The timeline, with one row per lock that shows its holds and its queue length, and the 24-hour
 * overview above it.
 */
import type { ComponentChildren, JSX } from 'preact'
import { formatCount, formatElapsed, formatLimits } from '../../util/format.ts'
import { HOUR_MS } from '../../util/time-units.ts'
import type { LockRow, DashboardSnapshot } from '../api-types.ts'
import {
  StateIcon,
  LockLink,
  LockName,
  getParam,
  formatTime,
  serverNow,
  page,
  setTimelineEnd,
} from './state.tsx'
import type { TimelineMark, TimeWindow } from './track.tsx'
import { AreaChart, Ticks, Track, ProcessName, createMarks, toWindowPercent } from './track.tsx'

const formatHourMinute = (at: number): string => formatTime(at).slice(0, 5)

/** The possible intervals between axis ticks, in minutes. */
const TICK_MINUTES = [1 / 12, 1 / 6, 1 / 4, 1 / 2, 1, 2, 5, 10, 15, 30, 60, 120, 240]
const MAX_TICKS = 8

/** The time axis, with ticks at round times in the browser's time zone. */
function TimeAxis({ from, to }: TimeWindow): JSX.Element {
  const step = TICK_MINUTES.map((minutes) => minutes * 60_000).find(
    (each) => (to - from) / each <= MAX_TICKS,
  )!
  const zone = new Date(to).getTimezoneOffset() * 60_000 + page.clockOffsetMs
  // Skip ticks near the left edge, whose labels would be clipped on narrow screens.
  const first = Math.ceil((from + (to - from) / 20 - zone) / step) * step + zone
  return (
    <Ticks
      from={from}
      to={to}
      step={step}
      firstTickAt={first}
      formatLabel={step < 60_000 ? formatTime : formatHourMinute}
    />
  )
}

/** The 24-hour overview. Clicking it moves the timeline's window. */
export function Overview({
  peakWaiterHistory,
  from,
  to,
  at,
  incidents,
  waiterCount,
  lostLeaseCount,
  watchedSince,
}: DashboardSnapshot): JSX.Element | null {
  const day = { from: peakWaiterHistory.from, to: at }
  // Hide the 24-hour overview until there is an hour of history, as less would be too narrow to
  // read. The event log already shows when the history begins.
  if (at - watchedSince < HOUR_MS) return null
  return (
    <section class="night">
      <h2>
        Last 24 hours{' '}
        <small>
          {waiterCount === 0 ? 'No waiters now.' : `${formatCount(waiterCount)} waiting now.`}{' '}
          {lostLeaseCount > 0 && `${formatCount(lostLeaseCount)} lost.`}
        </small>
      </h2>
      <div
        class="strip"
        onClick={({ currentTarget, clientX }) => {
          const box = currentTarget.getBoundingClientRect()
          const middle = day.from + ((clientX - box.left) / box.width) * (day.to - day.from)
          setTimelineEnd(middle + ((Number(getParam('minutes')) || 15) * 60_000) / 2)
        }}
      >
        <AreaChart class="waits" counts={peakWaiterHistory.waiterCount} />
        <i class="unseen" style={{ width: `${toWindowPercent(watchedSince, day)}%` }} />
        {incidents
          .filter(({ tag }) => tag === 'lost')
          .map((each, index) => (
            <i key={index} class="cross" style={{ left: `${toWindowPercent(each.at, day)}%` }} />
          ))}
        <i
          class="window"
          style={{
            right: `${100 - toWindowPercent(to, day)}%`,
            width: `${toWindowPercent(to, day) - toWindowPercent(from, day)}%`,
          }}
        />
      </div>
      <TimeAxis {...day} />
    </section>
  )
}

/** The label of a free lock, by how its last hold ended. */
const OUTCOME_LABELS = {
  released: 'released by',
  lost: 'lost by',
  expired: 'expired for',
  'taken away': 'force-released from',
  'not seen': 'last seen with',
}

/**
 * Whether the timeline ends at the present. If it shows a past time range, rows omit labels that
 * describe the current state, such as "free".
 */
const isLiveWindow = (): boolean => getParam('to') === ''

/** A one-line summary of a row's holder. */
export function HolderSummary({
  holder,
  groupedLockCount,
  heldLockCount,
  state,
  lastHold,
}: LockRow): JSX.Element {
  if (!holder)
    return (
      <small>
        {[isLiveWindow() && 'free', lastHold && OUTCOME_LABELS[lastHold.end]]
          .filter(Boolean)
          .join(', ')}{' '}
        {lastHold && <ProcessName text={lastHold.owner} />}
      </small>
    )
  const time = formatElapsed(serverNow() - holder.since)
  if (groupedLockCount !== undefined)
    return (
      <small>
        {formatCount(heldLockCount)} held, longest {time}
      </small>
    )
  if (holder.isDetached)
    return (
      <small>
        <b>{time}</b> detached, expires in {formatElapsed(holder.expiresAt - serverNow())}
      </small>
    )
  const word = {
    stuck: 'not renewing',
    deadlock: 'deadlock',
    blocked: 'also waiting',
    overdue: 'overdue',
  }[state as string]
  return (
    <small>
      <b>{time}</b> {word && <em>{word}</em>} <ProcessName text={holder.displayName} />
    </small>
  )
}

interface RowLinkProps {
  readonly row: LockRow
  readonly children: ComponentChildren
}

/** The frame of a row, which opens its detail panel. */
export function RowLink({ row: { key, name, state }, children }: RowLinkProps): JSX.Element {
  return (
    <LockLink
      lockKey={key}
      title={name}
      class={`row ${state}`}
      aria-current={getParam('open') === key ? 'true' : undefined}
    >
      {children}
    </LockLink>
  )
}

/** Creates the marks for the holds of a row. */
export function createRowMarks(row: LockRow, window: TimeWindow): TimelineMark[] {
  const { holder } = row
  const marks = createMarks(row.bars, window.to, ({ owner, from, to, end }) => {
    const held = formatElapsed((to ?? window.to) - from)
    return `${owner}: ${formatTime(from)} to ${to === undefined ? 'now' : formatTime(to)}, held ${held}${end ? `, ${end === 'taken away' ? 'force-released' : end}` : ''}`
  })
  if (row.holdsPerBucket && holder?.sinceRenewalMs !== undefined && isLiveWindow())
    marks.push({ class: 'late-bar', from: serverNow() - holder.sinceRenewalMs, to: window.to })
  if (row.holdsPerBucket && row.lostAt !== undefined)
    marks.push({ class: 'cross', from: row.lostAt })
  return marks
}

function TimelineRow({
  row,
  window,
}: {
  readonly row: LockRow
  readonly window: TimeWindow
}): JSX.Element {
  const { name, kind, state, groupedLockCount, waiterCount, candidateCount, oldestWaiter, holder } =
    row
  const kindLabel = row.mixedLimits ? formatLimits(row.mixedLimits) : kind
  const plus = row.mayHaveMoreWaiters ? '+' : ''
  const waits = [
    waiterCount > 0 && `${formatCount(waiterCount)}${plus} waiting`,
    candidateCount > 0 && `${formatCount(candidateCount)}${plus} on standby`,
  ]
    .filter(Boolean)
    .join(', ')
  const inTime =
    holder?.sinceRenewalMs === undefined
      ? formatElapsed(oldestWaiter ? serverNow() - oldestWaiter.since : 0)
      : `in ${formatElapsed(holder.expiresAt - serverNow())}`
  return (
    <li>
      <RowLink row={row}>
        <span class="who">
          <span>
            <StateIcon state={state} /> <LockName text={name} />{' '}
            <small>
              {groupedLockCount === undefined
                ? kind !== 'lock' && kindLabel
                : `${formatCount(groupedLockCount)} names`}
            </small>
          </span>
          <HolderSummary {...row} />
        </span>
        <Track {...row} marks={createRowMarks(row, window)} window={window} />
        <span class="next">
          {waits === '' ? (
            <small>{isLiveWindow() && 'no waiters'}</small>
          ) : (
            <>
              <b class={waiterCount === 0 ? 'quiet' : ''}>{waits}</b>
              {oldestWaiter && (
                <small>
                  {inTime} <ProcessName text={oldestWaiter.displayName} />
                </small>
              )}
            </>
          )}
        </span>
      </RowLink>
    </li>
  )
}

/** The time axis and the rows of the locks. `children` come between the two. */
export function Timeline({
  rows,
  jobs,
  from,
  to,
  children,
}: DashboardSnapshot & { readonly children: ComponentChildren }): JSX.Element {
  const window = { from, to }
  if (rows.length + jobs.length === 0) return <p class="empty">No lock matches.</p>
  return (
    <div class="timeline">
      <TimeAxis {...window} />
      {children}
      <ul class="rows">
        {rows.map((row) => (
          <TimelineRow key={row.key} row={row} window={window} />
        ))}
      </ul>
    </div>
  )
}
