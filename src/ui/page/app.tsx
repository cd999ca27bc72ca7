/** The dashboard's browser application. It shows the latest snapshot, and keeps no history. */
import type { JSX } from 'preact'
import { render } from 'preact'
import { formatElapsed } from '../../util/format.ts'
import type { DashboardSnapshot } from '../api-types.ts'
import { POLL_INTERVAL_MS } from '../api-types.ts'
import { LOGO_DATA_URL } from '../icon.ts'
import { ConfirmationDialog } from './actions.tsx'
import { Detail } from './detail.tsx'
import { handleShortcut } from './keyboard.ts'
import { Overview } from './overview.tsx'
import { getQuery, navigate, page, resolveUrl, showFeedback } from './state.ts'

const REQUEST_TIMEOUT_MS = 10_000
/** A hidden page still polls, because its tab shows the number of problems. */
const HIDDEN_POLL_INTERVAL_MS = 15_000
/** Updates pause for this long after the pointer moves in a table, so that a click hits its row. */
const AIM_MS = 2000

let snapshot: DashboardSnapshot | undefined
let error: string | undefined
let nextReadInMs = 0
let aimedAt = -Infinity
let requestCount = 0
let pollTimer: ReturnType<typeof setTimeout> | undefined

async function fetchSnapshot(): Promise<DashboardSnapshot> {
  const signal = AbortSignal.timeout(REQUEST_TIMEOUT_MS)
  const response = await fetch(resolveUrl(`data${location.search}`), { signal })
  if (!response.ok) throw new Error(`status ${response.status}`)
  return (await response.json()) as DashboardSnapshot
}

async function refresh({ isPoll = false } = {}): Promise<void> {
  clearTimeout(pollTimer)
  const requestNumber = (requestCount += 1)
  const [reply] = await Promise.allSettled([fetchSnapshot()])
  // A late reply would undo a newer search, or the result of an action.
  if (requestNumber !== requestCount) return
  const delayMs = document.hidden ? HIDDEN_POLL_INTERVAL_MS : POLL_INTERVAL_MS
  pollTimer = setTimeout(() => void refresh({ isPoll: true }), delayMs)
  if (isPoll && performance.now() - aimedAt < AIM_MS) return
  if (reply.status === 'fulfilled') {
    snapshot = reply.value
    page.readAt = snapshot.readAt ?? 0
    nextReadInMs = snapshot.nextReadInMs
    error = snapshot.error && `The lock server cannot be read: ${snapshot.error}`
  } else {
    nextReadInMs = 0
    error = `The dashboard is not responding (${(reply.reason as Error).message}). Check that its process is running, and that you are still signed in.`
  }
  draw()
}

function App(): JSX.Element {
  const { text = '', open } = getQuery()
  const time = page.readAt > 0 && new Date(page.readAt).toTimeString().slice(0, 8)
  return (
    <>
      <header>
        <h1>
          <img src={LOGO_DATA_URL} alt="" /> holdfast
        </h1>
        <code class="server">{snapshot?.server}</code>
        <span class="time">{time && `As of ${time}`}</span>
        <input
          type="search"
          aria-label="Search"
          placeholder="Search name, host, label or status"
          value={text}
          onInput={({ currentTarget }) => navigate({ text: currentTarget.value })}
        />
      </header>
      <main class={error && 'stale'}>
        {error && (
          <div role="alert" class="banner critical">
            <h2>{time ? `No update since ${time}` : 'Not connected'}</h2>
            <p>{error}</p>
            <p>
              This page tries again in {formatElapsed(Math.max(nextReadInMs, POLL_INTERVAL_MS))}.
            </p>
          </div>
        )}
        {snapshot && time ? (
          <Overview {...snapshot} />
        ) : (
          <p class="card empty">Reading locks, jobs and elections from the server…</p>
        )}
      </main>
      {open && time && snapshot?.detail.key && <Detail {...snapshot} />}
      <ConfirmationDialog />
      {/* Screen readers announce changes only in a live region that already exists. */}
      <div role="status">
        {page.feedback && (
          <p class="toast">
            {page.feedback}
            <button type="button" onClick={() => showFeedback('')}>
              Dismiss
            </button>
          </p>
        )}
      </div>
    </>
  )
}

function draw(): void {
  const alert = error ? 'No update' : snapshot?.totals.problemCount
  document.title = [alert && `(${alert})`, 'holdfast', snapshot?.server].filter(Boolean).join(' ')
  render(<App />, document.getElementById('app')!)
}

page.draw = draw
page.refresh = refresh
document.addEventListener('keydown', handleShortcut)
document.addEventListener('pointermove', ({ target }) => {
  aimedAt = (target as Element).closest('tbody') ? performance.now() : -Infinity
})
document.addEventListener('visibilitychange', () => void refresh())
window.addEventListener('popstate', () => void refresh())
draw()
void refresh()
