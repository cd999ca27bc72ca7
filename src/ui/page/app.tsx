/** The dashboard's browser application. It shows the latest snapshot, and keeps no history. */

import { type JSX, render } from 'preact'
import { formatElapsed } from '../../util/format.ts'
import { POLL_INTERVAL_MS } from '../api-types.ts'
import { LOGO_DATA_URL } from '../icon.ts'
import { ConfirmationDialog } from './actions.tsx'
import { Detail } from './detail.tsx'
import { handleShortcut } from './keyboard.ts'
import { Overview } from './overview.tsx'
import { findStaleness, getAgeMs, handlePointerMove, refresh } from './poller.ts'
import { getQuery, handleHistoryMove, navigate, page, showFeedback } from './state.ts'

function App(): JSX.Element {
  const { snapshot, staleness, feedback } = page
  const { text = '', open } = getQuery()
  const time = snapshot?.readAt && new Date(snapshot.readAt).toTimeString().slice(0, 8)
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
          placeholder="Search name, host, status or error"
          value={text}
          onInput={({ currentTarget }) => navigate({ text: currentTarget.value })}
        />
      </header>
      <main>
        {time ? (
          <Overview {...snapshot} />
        ) : (
          <p class="card empty">Reading locks, jobs and elections from the server…</p>
        )}
      </main>
      {open && time && <Detail rowKey={open} snapshot={snapshot} />}
      <ConfirmationDialog />
      <div class="overlay">
        {/* Screen readers announce changes only in a live region that already exists. */}
        <div role="status">
          {feedback && (
            <p class="toast">
              {feedback}
              <button type="button" onClick={() => showFeedback('')}>
                Dismiss
              </button>
            </p>
          )}
        </div>
        {staleness && (
          <div role="alert" class="banner critical">
            <h2>
              {time ? `No update since ${time}` : 'Not connected'}{' '}
              {/* A screen reader would repeat the whole alert each second. */}
              <span aria-hidden="true">{time && `(${formatElapsed(getAgeMs())} ago)`}</span>
            </h2>
            <p>{staleness.reason}</p>
          </div>
        )}
      </div>
    </>
  )
}

function draw(): void {
  page.staleness = findStaleness()
  const { snapshot, staleness } = page
  const alert = staleness ? 'No update' : snapshot?.totals.problemCount
  document.title = [alert && `(${alert})`, 'holdfast', snapshot?.server].filter(Boolean).join(' ')
  document.body.classList.toggle('stale', staleness !== undefined)
  render(<App />, document.getElementById('app')!)
}

/** The rows also age while no reply arrives. A hidden page is drawn after each of its rare polls. */
function drawIfVisible(): void {
  if (!document.hidden) draw()
}

page.draw = draw
page.refresh = refresh
document.addEventListener('keydown', handleShortcut)
document.addEventListener('pointermove', handlePointerMove)
document.addEventListener('visibilitychange', () => {
  drawIfVisible()
  void refresh()
})
window.addEventListener('popstate', handleHistoryMove)
setInterval(drawIfVisible, POLL_INTERVAL_MS)
draw()
void refresh()
