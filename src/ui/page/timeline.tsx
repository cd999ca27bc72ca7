/** The timeline: one row for each name, with a bar for each hold, and the queue below. Above it, the last 24 hours in one strip. */
import type { JSX } from 'preact'
import { count, stopwatch } from '../../util/format.ts'
import type { LockRow, Snapshot } from '../api-types.ts'
import { Icon, Link, Name, chosen, clock, now, page, showUntil } from './state.tsx'
import type { Window } from './track.tsx'
import { Area, Ticks, Track, Who, marksOf, percent } from './track.tsx'

const hour = (at: number): string => clock(at).slice(0, 5)

const HOUR_MS = 3_600_000
/** The steps of a clock, in minutes. */
const STEPS = [1 / 12, 1 / 6, 1 / 4, 1 / 2, 1, 2, 5, 10, 15, 30, 60, 120, 240]
const TICKS_MAX = 8

/** Round times, in the time zone of the browser. */
function Clock({ from, to }: Window): JSX.Element {
  const step = STEPS.map((minutes) => minutes * 60_000).find(
    (each) => (to - from) / each <= TICKS_MAX,
  )!
  const zone = new Date(to).getTimezoneOffset() * 60_000 + page.aheadMs
  // On a phone, a time at the left edge would be cut in half.
  const first = Math.ceil((from + (to - from) / 20 - zone) / step) * step + zone
  return <Ticks from={from} to={to} step={step} first={first} text={step < 60_000 ? clock : hour} />
}

/** A click moves the window of the timeline. */
export function Night({
  night,
  from,
  to,
  at,
  events,
  waiting,
  lost,
  watchedSince,
}: Snapshot): JSX.Element | null {
  const day = { from: night.from, to: at }
  // The first hour would be a thin line at the right edge. The list above says since when there is something to see.
  if (at - watchedSince < HOUR_MS) return null
  return (
    <section class="night">
      <h2>
        Last 24 hours{' '}
        <small>
          {waiting === 0 ? 'Nobody is waiting now.' : `${count(waiting)} waiting now.`}{' '}
          {lost > 0 && `${count(lost)} lost.`}
        </small>
      </h2>
      <div
        class="strip"
        onClick={({ currentTarget, clientX }) => {
          const box = currentTarget.getBoundingClientRect()
          const middle = day.from + ((clientX - box.left) / box.width) * (day.to - day.from)
          showUntil(middle + ((Number(chosen('minutes')) || 15) * 60_000) / 2)
        }}
      >
        <Area class="waits" counts={night.waiting} />
        <i class="unseen" style={{ width: `${percent(watchedSince, day)}%` }} />
        {events
          .filter(({ tag }) => tag === 'lost')
          .map((each, index) => (
            <i key={index} class="cross" style={{ left: `${percent(each.at, day)}%` }} />
          ))}
        <i
          class="window"
          style={{
            right: `${100 - percent(to, day)}%`,
            width: `${percent(to, day) - percent(from, day)}%`,
          }}
        />
      </div>
      <Clock {...day} />
    </section>
  )
}

/** How the last hold of a free lock ended. */
const LAST = {
  released: 'released by',
  lost: 'lost by',
  'taken away': 'taken away from',
  'not seen': 'last seen with',
}

/** Whether the window ends now. Otherwise, the present state of a lock says nothing about it. */
const isNow = (): boolean => chosen('to') === ''

/** The holder, in a few words. */
function Holder({ holder, names, held, state, last }: LockRow): JSX.Element {
  if (!holder)
    return (
      <small>
        {[isNow() && 'free', last && LAST[last.end]].filter(Boolean).join(', ')}{' '}
        {last && <Who text={last.owner} />}
      </small>
    )
  const time = stopwatch(now() - holder.since)
  if (names !== undefined)
    return (
      <small>
        {count(held)} held, longest {time}
      </small>
    )
  const word = {
    stuck: 'not renewing',
    deadlock: 'deadlock',
    blocked: 'also waiting',
    over: 'done',
  }[state as string]
  return (
    <small>
      <b>{time}</b> {word && <em>{word}</em>} <Who text={holder.text} />
    </small>
  )
}

function Line({ row, window }: { readonly row: LockRow; readonly window: Window }): JSX.Element {
  const { key, name, kind, state, names, waiting, standby, next, holder } = row
  const waits = [
    waiting > 0 && `${count(waiting)} waiting`,
    standby > 0 && `${count(standby)} on standby`,
  ]
    .filter(Boolean)
    .join(', ')
  const inTime =
    holder?.unrenewedMs === undefined
      ? stopwatch(next ? now() - next.since : 0)
      : `in ${stopwatch(holder.until - now())}`
  const marks = marksOf(row.bars, window.to, ({ owner, from, to, end }) => {
    const held = stopwatch((to ?? window.to) - from)
    return `${owner}: ${clock(from)} to ${to === undefined ? 'now' : clock(to)}, held ${held}${end ? `, ${end}` : ''}`
  })
  if (row.density && holder?.unrenewedMs !== undefined && isNow())
    marks.push({ class: 'late-bar', from: now() - holder.unrenewedMs, to: window.to })
  if (row.density && row.lostAt !== undefined) marks.push({ class: 'cross', from: row.lostAt })
  return (
    <li>
      <Link
        open={key}
        title={name}
        class={`row ${state}`}
        aria-current={chosen('open') === key ? 'true' : undefined}
      >
        <span class="who">
          <span>
            <Icon state={state} /> <Name text={name} />{' '}
            <small>{names === undefined ? kind !== 'lock' && kind : `${count(names)} names`}</small>
          </span>
          <Holder {...row} />
        </span>
        <Track {...row} marks={marks} window={window} />
        <span class="next">
          {waits === '' ? (
            <small>{isNow() && 'nobody is waiting'}</small>
          ) : (
            <>
              <b class={waiting === 0 ? 'quiet' : ''}>{waits}</b>
              {next && (
                <small>
                  {inTime} <Who text={next.text} />
                </small>
              )}
            </>
          )}
        </span>
      </Link>
    </li>
  )
}

export function Timeline({ rows, from, to }: Snapshot): JSX.Element {
  const window = { from, to }
  if (rows.length === 0) return <p class="empty">No lock matches.</p>
  return (
    <div class="timeline">
      <Clock {...window} />
      <ul class="rows">
        {rows.map((row) => (
          <Line key={row.key} row={row} window={window} />
        ))}
      </ul>
    </div>
  )
}
