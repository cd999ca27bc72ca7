/**
 * The dashboard's browser application. Fetches a snapshot once a second, and extrapolates ages and
 * lease times locally.
 */
import type { ComponentChildren, JSX } from 'preact'
import { render } from 'preact'
import { formatCount, quoteForShell } from '../../util/format.ts'
import { DAY_MS } from '../../util/time-units.ts'
import type { DashboardSnapshot, Incident } from '../api-types.ts'
import { parseLockName } from '../api-types.ts'
import { MAX_POLL_GAP_MS, POLL_INTERVAL_MS } from '../poll-timing.ts'
import { Detail } from './detail.tsx'
import { Jobs } from './jobs.tsx'
import {
  StateIcon,
  LockLink,
  LockName,
  getQuery,
  navigateWithParams,
  getParam,
  formatTime,
  closeDetailPanel,
  serverNow,
  page,
  setTimelineEnd,
} from './state.tsx'
import { stabilizeLayout } from './steady.ts'
import { Overview, Timeline } from './timeline.tsx'

const root = document.getElementById('app')!
const LOGO = document.querySelector<HTMLLinkElement>('link[rel=icon]')!.href
/**
 * The polling interval of a hidden browser tab. It keeps polling because its title shows the
 * current status, and because after a longer gap the dashboard cannot tell how a hold ended.
 */
const HIDDEN_POLL_INTERVAL_MS = (2 * MAX_POLL_GAP_MS) / 3
/** The page is marked as stale after this long without a reply. */
const STALE_AFTER_MS = 4 * POLL_INTERVAL_MS
/** The number of incidents shown before the list is expanded. */
const COLLAPSED_INCIDENT_COUNT = 8
/** The values of the `only` and `minutes` query parameters, with their labels. */
const FILTERS = { '': 'All', waiting: 'Waiting', stuck: 'Stuck' }
const WINDOW_LABELS_BY_MINUTES = { '60': '1 h', '360': '6 h', '1440': '24 h' }

/** The timeline's legend, by CSS class. */
const LEGEND = {
  bar: 'held, others waiting',
  'bar calm': 'held',
  waits: 'queue',
  'late-bar': 'not renewed',
  cross: 'lost, force-released or failed',
}

/** The last HTTP error from the dashboard's server, or `''`. */
let httpError = ''
let snapshot: DashboardSnapshot | undefined

async function refreshAndDraw(): Promise<void> {
  const sentQuery = getQuery().toString()
  try {
    const response = await fetch(page.resolveUrl(`data?${sentQuery}`))
    httpError = response.ok ? '' : `${response.status} ${await response.text()}`
    const reply = response.ok ? ((await response.json()) as DashboardSnapshot) : undefined
    // Discard a stale response: the URL's query changed while this request was in flight, and a
    // newer request has been sent.
    if (sentQuery !== getQuery().toString()) return
    if (reply) {
      snapshot = stabilizeLayout(reply)
      page.repliedAt = Date.now()
      page.clockOffsetMs = reply.at - page.repliedAt
    }
  } catch {
    // The page shows a banner if requests keep failing for several seconds.
  }
  draw()
}

const isDisconnected = (): boolean => Date.now() - page.repliedAt > STALE_AFTER_MS

function WarningBanner({ outage, historyError }: DashboardSnapshot): JSX.Element {
  const formatStale = (since: number, reason: string): string =>
    `No update since ${formatTime(since)}: ${reason}. The data may be stale.`
  const banner = isDisconnected()
    ? formatStale(
        page.repliedAt + page.clockOffsetMs,
        httpError || 'the dashboard is not responding',
      )
    : outage
      ? formatStale(outage.since, outage.text)
      : historyError && `The history cannot be written to its file: ${historyError}`
  return (
    <p role="status" class={banner ? 'banner' : ''}>
      {banner}
    </p>
  )
}

interface ChipProps {
  readonly queryParams: Readonly<Record<string, string>>
  readonly children: ComponentChildren
}

/** A button that sets query parameters. It appears pressed while the URL has those values. */
function Chip({ queryParams, children }: ChipProps): JSX.Element {
  const isOn = Object.entries(queryParams).every(([name, value]) => getParam(name) === value)
  return (
    <button
      type="button"
      class="chip"
      aria-pressed={isOn}
      onClick={() => navigateWithParams(queryParams)}
    >
      {children}
    </button>
  )
}

function Filters({
  lockCountInWindow,
  waiterCount,
  stuckLockCount,
}: DashboardSnapshot): JSX.Element {
  const counts = [lockCountInWindow, waiterCount, stuckLockCount]
  return (
    <div class="filters">
      <h2>Locks and jobs</h2>
      {Object.entries(FILTERS).map(([value, label], index) => (
        <Chip key={value} queryParams={{ only: value }}>
          {label} <b>{formatCount(counts[index]!)}</b>
        </Chip>
      ))}
      <span class="gap" />
      <Chip queryParams={{ to: '', minutes: '' }}>Latest</Chip>
      {Object.entries(WINDOW_LABELS_BY_MINUTES).map(([minutes, label]) => (
        <Chip key={minutes} queryParams={{ minutes }}>
          {label}
        </Chip>
      ))}
    </div>
  )
}

function Alerts({ alerts, title }: DashboardSnapshot): JSX.Element {
  return (
    <ul class="alerts">
      {alerts.map(({ state, lockKey: key, search, subject, summary, details, isResolved }) => (
        <li key={`${state} ${key}`} class={isResolved ? 'quiet' : ''}>
          <LockLink lockKey={key} search={search} class={state}>
            <StateIcon state={isResolved ? 'free' : state} />
            <span>
              {title.split('. Now ').at(-1) !== `${subject} ${summary.slice(0, -1)}` && (
                <>
                  <LockName text={subject} /> <b>{summary}</b>{' '}
                </>
              )}
              {details}
            </span>
          </LockLink>
        </li>
      ))}
    </ul>
  )
}

function IncidentItem({ event }: { readonly event: Incident }): JSX.Element {
  const { at, tag, key, text, process, recoveredAt, times = 1, others = 0, last = at } = event
  const later =
    recoveredAt === undefined ? 'Not seen since.' : `Back at ${formatTime(recoveredAt)}.`
  return (
    <li>
      <time>{formatTime(last)}</time>
      <b class={SEVERE_TAGS.includes(tag) ? 'bad' : tag === 'long wait' ? 'late' : ''}>
        {TAG_LABELS[tag] ?? tag}
      </b>
      <span>
        {key !== '' && (
          <LockLink lockKey={key}>
            <LockName text={parseLockName(key)} />
          </LockLink>
        )}
        {others > 0 && ` and ${formatCount(others)} more`}
      </span>
      <p>
        {text} {tag === 'lost' && process !== undefined && later}{' '}
        {times > 1 && `This happened ${formatCount(times)} times since ${formatTime(at)}.`}
      </p>
    </li>
  )
}

/** Display names for tags. The tags themselves are stored in the history file. */
const TAG_LABELS: Partial<Record<Incident['tag'], string>> = {
  'taken away': 'forced',
  asked: 'requested',
  'no answer': 'outage',
  'not watched': 'no data',
}
const SEVERE_TAGS: readonly Incident['tag'][] = ['lost', 'no answer', 'deadlock', 'overdue']
/** The kinds of incident that may be harmless. A long event log collapses these first. */
const MINOR_TAGS: readonly Incident['tag'][] = ['new leader', 'long wait', 'not watched']

function IncidentLog({
  incidents: all,
  alerts,
  watchedSince,
  at,
  from,
  to,
}: DashboardSnapshot): JSX.Element {
  const isNow = getParam('to') === ''
  const events = isNow ? all : all.filter((each) => each.at <= to && (each.last ?? each.at) >= from)
  const byWeight = events.toSorted(
    (a, b) => Number(MINOR_TAGS.includes(a.tag)) - Number(MINOR_TAGS.includes(b.tag)),
  )
  const shown = new Set(byWeight.slice(0, COLLAPSED_INCIDENT_COUNT))
  const [first, rest] = [
    events.filter((each) => shown.has(each)),
    events.filter((each) => !shown.has(each)),
  ]
  const getKey = (each: Incident): string => `${each.at} ${each.tag} ${each.key}`
  return (
    <section class="log">
      <h2>
        Events{' '}
        <small>
          {at - watchedSince < DAY_MS - 120_000
            ? `Watching since ${formatTime(watchedSince).slice(0, 5)}. Earlier events are unknown.`
            : isNow && 'in the last 24 hours'}
        </small>
      </h2>
      {events.length === 0 && (
        <p>{isNow && alerts.length > 0 ? 'No other events' : 'No events'}.</p>
      )}
      <ol>
        {first.map((each) => (
          <IncidentItem key={getKey(each)} event={each} />
        ))}
      </ol>
      {rest.length > 0 && (
        <details>
          <summary>{formatCount(rest.length)} more, less important or older</summary>
          <ol>
            {rest.map((each) => (
              <IncidentItem key={getKey(each)} event={each} />
            ))}
          </ol>
        </details>
      )}
    </section>
  )
}

function App(): JSX.Element {
  if (!snapshot) return <p role="status">{httpError || 'Loading…'}</p>
  const { server, matchingRowCount, rows, isPartial, lockCountInWindow, stuckLockCount, outage } =
    snapshot
  // Show the detail panel only if the URL still selects its lock, so that the panel closes without
  // waiting for the next snapshot.
  const detail = snapshot.detail?.key === getParam('open') ? snapshot.detail : undefined
  const latest = formatTime(page.repliedAt + page.clockOffsetMs)
  const headline = isDisconnected() ? `No update since ${latest}` : snapshot.title
  // When the timeline shows a past time range, the page's heading shows that range. The browser
  // tab's title still shows the current status.
  const isNow = getParam('to') === ''
  const title = isNow ? headline : `From ${formatTime(snapshot.from)} to ${formatTime(snapshot.to)}`
  document.title = `${stuckLockCount > 0 ? `(${stuckLockCount}) ` : ''}${headline} · ${server}`
  return (
    <div class={detail ? 'with-detail' : ''}>
      <header>
        <img src={LOGO} alt="" width="20" height="20" />
        <span class="logo">holdfast</span>
        <span class="server">{server}</span>
        <input
          type="search"
          aria-label="Find a lock, a host or a user"
          placeholder="Find a lock, a host or a user  /"
          value={getParam('text')}
          onInput={(event) => navigateWithParams({ text: event.currentTarget.value })}
        />
      </header>
      <main>
        <h1>{title}</h1>
        <WarningBanner {...snapshot} />
        {isNow && <Alerts {...snapshot} />}
        <div class="past">
          <IncidentLog {...snapshot} />
          <Overview {...snapshot} />
        </div>
        {snapshot.jobWarning && <p class="banner">{snapshot.jobWarning}</p>}
        {lockCountInWindow === 0 && isNow ? (
          <p class="empty">
            Acquire a lock, and it appears here{server.includes(':') && ':'}{' '}
            {server.includes(':') && (
              <code>{`holdfast run demo --url ${quoteForShell(server)} -- sleep 60`}</code>
            )}
          </p>
        ) : (
          <>
            <Filters {...snapshot} />
            <Timeline {...snapshot}>
              <Jobs {...snapshot} />
            </Timeline>
            <div class="foot">
              {matchingRowCount > rows.length && (
                <p>{`The first ${rows.length} of ${formatCount(matchingRowCount)} rows.`}</p>
              )}
              {isPartial && <p>The server has more names than this page reads.</p>}
              <p class="legend">
                {Object.entries(LEGEND).map(([sign, meaning]) => (
                  <span key={sign}>
                    <i class={sign} /> {meaning}
                  </span>
                ))}
              </p>
              <p class="keys">
                <kbd>j</kbd> <kbd>k</kbd> move <kbd>↵</kbd> open <kbd>Esc</kbd> close <kbd>w</kbd>{' '}
                waiting <kbd>←</kbd> <kbd>→</kbd> time
              </p>
            </div>
          </>
        )}
      </main>
      {detail && (
        <Detail
          key={detail.key}
          lock={detail}
          allowsRelease={snapshot.allowsRelease}
          isStale={Boolean(outage) || isDisconnected()}
        />
      )}
    </div>
  )
}

function draw(): void {
  const row = (): number | undefined =>
    root.querySelector('.row[aria-current]')?.getBoundingClientRect().top
  const details = (): Element | null => root.querySelector('aside')
  const [before, wasOpen] = [row(), details()]
  page.stoppedAt =
    snapshot?.outage?.since ?? (isDisconnected() ? page.repliedAt + page.clockOffsetMs : undefined)
  render(<App />, root)
  // Opening the detail panel reflows the page. Scroll to keep the clicked row under the pointer.
  if (before !== undefined && !wasOpen && details()) scrollBy(0, (row() ?? before) - before)
}

/** Moves the focus by the given number of timeline rows. */
function moveRowFocus(by: number): void {
  const rows = [...root.querySelectorAll<HTMLElement>('.row:not(details:not([open]) *)')]
  const at = rows.indexOf(document.activeElement as HTMLElement)
  rows[Math.min(Math.max(at + by, 0), rows.length - 1)]?.focus()
}

/**
 * Pans the timeline by half its visible range. Reads the current position from the URL, because the
 * snapshot requested by the previous keypress may still be in flight.
 */
function panTimeline(by: number): void {
  const { from, to } = snapshot!
  setTimelineEnd((Number(getParam('to')) || serverNow()) + (by * (to - from)) / 2)
}

const KEYBOARD_SHORTCUTS: Readonly<Record<string, () => void>> = {
  '/': () => root.querySelector('input')?.focus(),
  j: () => moveRowFocus(1),
  k: () => moveRowFocus(-1),
  w: () => navigateWithParams({ only: getParam('only') === 'waiting' ? '' : 'waiting' }),
  ArrowLeft: () => panTimeline(-1),
  ArrowRight: () => panTimeline(1),
  Escape: closeDetailPanel,
}

document.addEventListener('keydown', (event) => {
  const isTyping =
    event.target instanceof HTMLInputElement || document.querySelector('dialog[open]') !== null
  if (isTyping || event.ctrlKey || event.metaKey || event.altKey) return
  const act = KEYBOARD_SHORTCUTS[event.key]
  if (!act) return
  event.preventDefault()
  act()
})
page.changed = (shouldRefetch) => {
  draw()
  if (shouldRefetch) void refreshAndDraw()
}
window.addEventListener('popstate', () => page.changed(true))
setInterval(() => {
  if (document.hidden && Date.now() - page.repliedAt < HIDDEN_POLL_INTERVAL_MS) return
  if (!document.hidden) draw()
  void refreshAndDraw()
}, POLL_INTERVAL_MS)
document.addEventListener('visibilitychange', () => void refreshAndDraw())
draw()
void refreshAndDraw()
