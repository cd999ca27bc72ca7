/** State and helpers shared by the whole page: the URL's query, the clock and small components. */
import type { JSX } from 'preact'
import type { DisplayState } from '../api-types.ts'
import { parseLockName } from '../api-types.ts'

export const page = {
  /** The server's clock minus the browser's clock. */
  clockOffsetMs: 0,
  repliedAt: Date.now(),
  /**
   * When the page's data stopped updating, because the dashboard or the lock server is unreachable.
   * Displayed durations freeze at this time.
   */
  stoppedAt: undefined as number | undefined,
  /**
   * The result message of the last action, and the fencing token of the holder that it belongs to.
   * `text` is a function because it may contain a running timer.
   */
  feedback: { to: '', text: (): string => '' },
  /** Re-renders the page, and fetches a new snapshot if `shouldRefetch` is set. */
  changed: (_shouldRefetch: boolean): void => {},
  /**
   * Returns the URL of an endpoint below the page's path, with or without a trailing slash. It has no
   * credentials, which `fetch` would reject.
   */
  resolveUrl: (endpoint: string): string =>
    `${location.origin}${location.pathname.replace(/\/?$/, '/')}${endpoint}`,
}

/** Asks the dashboard's server for a change. The header shows that the request is not forged. */
export const post = (endpoint: string, params: Record<string, string>): Promise<Response> =>
  fetch(page.resolveUrl(`${endpoint}?${new URLSearchParams(params)}`), {
    method: 'POST',
    headers: { 'x-holdfast': 'page' },
  })

/** Returns the current time on the server's clock. */
export const serverNow = (): number => page.stoppedAt ?? Date.now() + page.clockOffsetMs

/**
 * The search, the time window and the open lock are kept in the URL, so that links can be shared
 * and the back button works.
 */
export const getQuery = (): URLSearchParams => new URLSearchParams(location.search)
export const getParam = (name: string): string => getQuery().get(name) ?? ''

function buildQueryString(changes: Readonly<Record<string, string>>): string {
  const params = getQuery()
  for (const [name, value] of Object.entries(changes)) {
    if (value === '') params.delete(name)
    else params.set(name, value)
  }
  return `?${params.toString()}`
}

export function navigateWithParams(changes: Readonly<Record<string, string>>): void {
  if ('open' in changes) {
    history.pushState(null, '', buildQueryString(changes))
    // Clear the last action's result message, such as "Copied.": it belongs to the lock that was
    // previously open in the detail panel.
    page.feedback = { to: '', text: () => '' }
  } else history.replaceState(null, '', buildQueryString(changes))
  page.changed(true)
}

/**
 * Moves the timeline's window to end at the timestamp `end`. If `end` is now or later, the timeline
 * returns to the live view.
 */
export function setTimelineEnd(end: number): void {
  navigateWithParams({ to: end >= serverNow() ? '' : String(Math.round(end)) })
}

/** Shows the result of an action next to the holder whose fencing token is `to`. */
export function showFeedback(to: string, text: string | (() => string)): void {
  page.feedback = { to, text: typeof text === 'string' ? () => text : text }
  page.changed(false)
}

export const getFeedback = (to: string): string =>
  page.feedback.to === to ? page.feedback.text() : ''

/** Closes the detail panel, and returns the focus to its row. */
export function closeDetailPanel(): void {
  const row = document.querySelector<HTMLElement>('.row[aria-current]')
  navigateWithParams({ open: '' })
  row?.focus()
}

/** Formats a server timestamp as `HH:MM:SS` on the browser's clock. */
export const formatTime = (at: number): string =>
  new Date(at - page.clockOffsetMs).toTimeString().slice(0, 8)

interface LinkProps extends JSX.HTMLAttributes<HTMLAnchorElement> {
  readonly lockKey: string
  /** Makes the link search for this text instead. */
  readonly search?: string | undefined
}

/** A link that opens a lock's detail panel, or expands a group row. */
export function LockLink({ lockKey, search, ...rest }: LinkProps): JSX.Element {
  // Recognize a row that groups several locks by the `*` after the kind in its key, as in
  // `lock* order:`. The key `lock order:*` would be ambiguous: `order:*` is a valid lock name.
  const isFold = /^\w+\* /.test(lockKey)
  const text = isFold ? parseLockName(lockKey) : search
  const changes =
    text === undefined ? { open: getParam('open') === lockKey ? '' : lockKey } : { text }
  return (
    <a
      {...rest}
      href={buildQueryString(changes)}
      onClick={(event) => {
        if (event.ctrlKey || event.metaKey || event.shiftKey) return
        event.preventDefault()
        navigateWithParams(changes)
      }}
    />
  )
}

/** A lock name with its prefix dimmed. */
export function LockName({ text }: { readonly text: string }): JSX.Element {
  const [first = ''] = /^.+[:/](?=.)/.exec(text) ?? []
  return (
    <bdi class="name">
      <span class="quiet">{first}</span>
      <span>{text.slice(first.length)}</span>
    </bdi>
  )
}

/** SVG paths for the states: a triangle for problems, an hourglass, a pause sign, a ring, a dot. */
const [TRIANGLE, DOT] = ['M6 .9 11.6 11H.4Z', 'M6 2a4 4 0 1 0 0 8 4 4 0 0 0 0-8Z']
const CIRCLE = `${DOT}m0 1.2a2.8 2.8 0 1 1 0 5.6 2.8 2.8 0 0 1 0-5.6Z`
const RING = 'M6 1a5 5 0 1 0 0 10A5 5 0 0 0 6 1Zm0 2a3 3 0 1 1 0 6 3 3 0 0 1 0-6Z'
const ICON_PATHS_BY_STATE: Readonly<Partial<Record<DisplayState, string>>> = {
  slow: 'M2 1h8v1.6L7 6l3 3.4V11H2V9.4L5 6 2 2.6Z',
  blocked: RING,
  held: DOT,
  running: DOT,
  paused: 'M2 1.5h3v9H2Zm5 0h3v9H7Z',
  free: CIRCLE,
  idle: CIRCLE,
}

export function StateIcon({ state }: { readonly state: DisplayState }): JSX.Element {
  return (
    <svg class={`icon ${state}`} viewBox="0 0 12 12" role="img" aria-label={state}>
      <path d={ICON_PATHS_BY_STATE[state] ?? TRIANGLE} />
    </svg>
  )
}
