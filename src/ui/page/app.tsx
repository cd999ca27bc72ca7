/** The dashboard in the browser. It asks for data once a second. In between it counts ages and leases itself. */
import type { ComponentChildren, JSX } from 'preact'
import { render } from 'preact'
import { count, quoted } from '../../util/format.ts'
import type { Snapshot, Unusual } from '../api-types.ts'
import { nameIn } from '../api-types.ts'
import { Detail } from './detail.tsx'
import {
  Icon,
  Link,
  Name,
  address,
  choose,
  chosen,
  clock,
  close,
  now,
  page,
  showUntil,
} from './state.tsx'
import { steady } from './steady.ts'
import { Night, Timeline } from './timeline.tsx'

const root = document.getElementById('app')!
const LOGO = document.querySelector<HTMLLinkElement>('link[rel=icon]')!.href
const EVERY_MS = 1000
/**
 * How often a hidden page asks. Its title can still be seen, and after half a minute without a question, the server would call the end of a
 * hold "not seen".
 */
const HIDDEN_EVERY_MS = 20_000
/** The page counts as old if no reply came for this long. */
const SILENT_MS = 4000
/** How many events the page shows before it is asked for more. */
const EVENTS_SHOWN = 8
const DAY_MS = 86_400_000
/** The values of `only` and `minutes` in the address. */
const FILTERS = { '': 'All', waiting: 'Waiting', stuck: 'Stuck' }
const SPANS = { '60': '1 h', '360': '6 h', '1440': '24 h' }

/** The meaning of each sign in the timeline. */
const LEGEND = {
  bar: 'held, others waiting',
  'bar calm': 'held',
  waits: 'queue',
  'late-bar': 'not renewed',
  cross: 'lost, or taken away',
}

/** The reason why the dashboard itself refuses to answer. */
let refusal = ''
let snapshot: Snapshot | undefined

async function ask(): Promise<void> {
  const asked = address().toString()
  try {
    const response = await fetch(page.beside(`data?${asked}`))
    refusal = response.ok ? '' : `${response.status} ${await response.text()}`
    const answer = response.ok ? ((await response.json()) as Snapshot) : undefined
    // Somebody has clicked meanwhile, and the next answer is on its way.
    if (asked !== address().toString()) return
    if (answer) {
      snapshot = steady(answer)
      page.answeredAt = Date.now()
      page.aheadMs = answer.at - page.answeredAt
    }
  } catch {
    // If this lasts for some seconds, the page says so.
  }
  draw()
}

const isSilent = (): boolean => Date.now() - page.answeredAt > SILENT_MS

function Status({ away, unwritten }: Snapshot): JSX.Element {
  const old = (since: number, why: string): string =>
    `No news since ${clock(since)}: ${why}. What you see may be out of date.`
  const trouble = isSilent()
    ? old(page.answeredAt + page.aheadMs, refusal || 'the dashboard does not answer')
    : away
      ? old(away.since, away.text)
      : unwritten && `The history cannot be written to its file: ${unwritten}`
  return (
    <p role="status" class={trouble ? 'banner' : ''}>
      {trouble}
    </p>
  )
}

interface ChipProps {
  readonly values: Readonly<Record<string, string>>
  readonly children: ComponentChildren
}

/** A choice of the address. It is pressed if the address has these values. */
function Chip({ values, children }: ChipProps): JSX.Element {
  const isOn = Object.entries(values).every(([name, value]) => chosen(name) === value)
  return (
    <button type="button" class="chip" aria-pressed={isOn} onClick={() => choose(values)}>
      {children}
    </button>
  )
}

function Filters({ all, waiting, stuck }: Snapshot): JSX.Element {
  const counts = [all, waiting, stuck]
  return (
    <div class="filters">
      <h2>Locks</h2>
      {Object.entries(FILTERS).map(([value, label], index) => (
        <Chip key={value} values={{ only: value }}>
          {label} <b>{count(counts[index]!)}</b>
        </Chip>
      ))}
      <span class="gap" />
      <Chip values={{ to: '', minutes: '' }}>Latest</Chip>
      {Object.entries(SPANS).map(([minutes, label]) => (
        <Chip key={minutes} values={{ minutes }}>
          {label}
        </Chip>
      ))}
    </div>
  )
}

function Findings({ findings, title }: Snapshot): JSX.Element {
  return (
    <ul class="findings">
      {findings.map(({ state, key, name, what, more, isOver }) => (
        <li key={`${state} ${key}`} class={isOver ? 'quiet' : ''}>
          <Link open={key} class={state}>
            <Icon state={isOver ? 'over' : state} />
            <span>
              {title.split('. Now ').at(-1) !== `${name} ${what.slice(0, -1)}` && (
                <>
                  <Name text={name} /> <b>{what}</b>{' '}
                </>
              )}
              {more}
            </span>
          </Link>
        </li>
      ))}
    </ul>
  )
}

function Event({ event }: { readonly event: Unusual }): JSX.Element {
  const { at, tag, key, text, process, backAt, times = 1, others = 0, last = at } = event
  const later = backAt === undefined ? 'Not seen since.' : `Back at ${clock(backAt)}.`
  return (
    <li>
      <time>{clock(last)}</time>
      <b class={BAD.includes(tag) ? 'bad' : tag === 'long wait' ? 'late' : ''}>{tag}</b>
      <span>
        {key !== '' && (
          <Link open={key}>
            <Name text={nameIn(key)} />
          </Link>
        )}
        {others > 0 && ` and ${count(others)} more`}
      </span>
      <p>
        {text} {tag === 'lost' && process !== undefined && later}{' '}
        {times > 1 && `This happened ${count(times)} times since ${clock(at)}.`}
      </p>
    </li>
  )
}

const BAD: readonly Unusual['tag'][] = ['lost', 'no answer', 'deadlock']
/** These may be harmless, so the page shows all others first. */
const MILD: readonly Unusual['tag'][] = ['new leader', 'long wait', 'not watched']

function Events({ events: all, findings, watchedSince, at, from, to }: Snapshot): JSX.Element {
  const isNow = chosen('to') === ''
  const events = isNow ? all : all.filter((each) => each.at <= to && (each.last ?? each.at) >= from)
  const byWeight = events.toSorted(
    (a, b) => Number(MILD.includes(a.tag)) - Number(MILD.includes(b.tag)),
  )
  const shown = new Set(byWeight.slice(0, EVENTS_SHOWN))
  const [first, rest] = [
    events.filter((each) => shown.has(each)),
    events.filter((each) => !shown.has(each)),
  ]
  const keyOf = (each: Unusual): string => `${each.at} ${each.tag} ${each.key}`
  return (
    <section class="log">
      <h2>
        What happened{' '}
        <small>
          {at - watchedSince < DAY_MS - 120_000
            ? `Watching since ${clock(watchedSince).slice(0, 5)}. What happened before is not known.`
            : isNow && 'in the last 24 hours'}
        </small>
      </h2>
      {events.length === 0 && (
        <p>{isNow && findings.length > 0 ? 'Nothing else' : 'Nothing unusual'}.</p>
      )}
      <ol>
        {first.map((each) => (
          <Event key={keyOf(each)} event={each} />
        ))}
      </ol>
      {rest.length > 0 && (
        <details>
          <summary>{count(rest.length)} more, less important or older</summary>
          <ol>
            {rest.map((each) => (
              <Event key={keyOf(each)} event={each} />
            ))}
          </ol>
        </details>
      )}
    </section>
  )
}

function App(): JSX.Element {
  if (!snapshot) return <p role="status">{refusal || 'Asking the server…'}</p>
  const { server, matching, rows, isPartial, all, stuck, away } = snapshot
  // It closes at once, even if the answer takes a while.
  const detail = snapshot.detail?.key === chosen('open') ? snapshot.detail : undefined
  const latest = clock(page.answeredAt + page.aheadMs)
  const news = isSilent() ? `No news since ${latest}` : snapshot.title
  // One time for the whole page. Its tab still has the news.
  const isNow = chosen('to') === ''
  const title = isNow ? news : `From ${clock(snapshot.from)} to ${clock(snapshot.to)}`
  document.title = `${stuck > 0 ? `(${stuck}) ` : ''}${news} · ${server}`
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
          value={chosen('text')}
          onInput={(event) => choose({ text: event.currentTarget.value })}
        />
      </header>
      <main>
        <h1>{title}</h1>
        <Status {...snapshot} />
        {isNow && <Findings {...snapshot} />}
        <div class="past">
          <Events {...snapshot} />
          <Night {...snapshot} />
        </div>
        {all === 0 && isNow ? (
          <p class="empty">
            Take a lock, and it appears here{server.includes(':') && ':'}{' '}
            {server.includes(':') && (
              <code>{`holdfast run demo --url ${quoted(server)} -- sleep 60`}</code>
            )}
          </p>
        ) : (
          <>
            <Filters {...snapshot} />
            <Timeline {...snapshot} />
            <div class="foot">
              {matching > rows.length && (
                <p>{`The first ${rows.length} of ${count(matching)} rows.`}</p>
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
          isOld={Boolean(away) || isSilent()}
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
    snapshot?.away?.since ?? (isSilent() ? page.answeredAt + page.aheadMs : undefined)
  render(<App />, root)
  // The page has made room for the details. The row that was clicked stays under the pointer.
  if (before !== undefined && !wasOpen && details()) scrollBy(0, (row() ?? before) - before)
}

/** Moves to another row of the timeline. */
function move(by: number): void {
  const rows = [...root.querySelectorAll<HTMLElement>('.row')]
  const at = rows.indexOf(document.activeElement as HTMLElement)
  rows[Math.min(Math.max(at + by, 0), rows.length - 1)]?.focus()
}

/** Moves the window of the timeline by half of its length. A second keypress may come before the answer to the first one. */
function shift(by: number): void {
  const { from, to } = snapshot!
  showUntil((Number(chosen('to')) || now()) + (by * (to - from)) / 2)
}

const KEYS: Readonly<Record<string, () => void>> = {
  '/': () => root.querySelector('input')?.focus(),
  j: () => move(1),
  k: () => move(-1),
  w: () => choose({ only: chosen('only') === 'waiting' ? '' : 'waiting' }),
  ArrowLeft: () => shift(-1),
  ArrowRight: () => shift(1),
  Escape: close,
}

document.addEventListener('keydown', (event) => {
  const isTyping =
    event.target instanceof HTMLInputElement || document.querySelector('dialog[open]') !== null
  if (isTyping || event.ctrlKey || event.metaKey || event.altKey) return
  const act = KEYS[event.key]
  if (!act) return
  event.preventDefault()
  act()
})
page.changed = (isQuestion) => {
  draw()
  if (isQuestion) void ask()
}
window.addEventListener('popstate', () => page.changed(true))
setInterval(() => {
  if (document.hidden && Date.now() - page.answeredAt < HIDDEN_EVERY_MS) return
  if (!document.hidden) draw()
  void ask()
}, EVERY_MS)
document.addEventListener('visibilitychange', () => void ask())
draw()
void ask()
