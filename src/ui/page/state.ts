/** What the whole page shares. The view is kept in the URL, so that links and "back" work. */

import type { DashboardSnapshot, PageQuery } from '../api-types.ts'

/** Why the snapshot may no longer be true. */
export interface Staleness {
  readonly reason: string
  /** Age alone disables no button, or a large server could not be operated between its readings. */
  readonly blocksActions: boolean
}

export const page = {
  /** Nothing in it is extrapolated, or a cached lease would seem to run out. */
  snapshot: undefined as DashboardSnapshot | undefined,
  /** While it is set, the page is gray. */
  staleness: undefined as Staleness | undefined,
  /** When an action last ended without a known outcome, by the browser's clock. */
  unknownOutcomeAt: -Infinity,
  /** The result of the last action. */
  feedback: '',
  draw: (): void => {},
  /** Fetches and draws a new snapshot. */
  refresh: async (): Promise<void> => {},
}

/** Returns the URL of an endpoint. It has no credentials, which `fetch` would reject. */
export const resolveUrl = (endpoint: string): string =>
  `${location.origin}${location.pathname.replace(/\/?$/, '/')}${endpoint}`

export const getQuery = (): PageQuery => Object.fromEntries(new URLSearchParams(location.search))

export function buildQueryString(changes: PageQuery): string {
  const params = Object.entries({ ...getQuery(), ...changes })
  return `?${new URLSearchParams(params.filter(([, value]) => value))}`
}

/** Set from the closing of the panel until the browser has gone back. */
let isGoingBack = false

/** Opening the panel adds one step to the history, and closing it takes that step back. */
export function navigate(changes: PageQuery): void {
  if (isGoingBack) return
  const query = buildQueryString(changes)
  // The state of that step is the view before it.
  if (changes.open && !getQuery().open) history.pushState(buildQueryString({}), '', query)
  else if (history.state === query) isGoingBack = true
  else history.replaceState(history.state, '', query)
  if (isGoingBack) history.back()
  else handleHistoryMove()
}

export function handleHistoryMove(): void {
  isGoingBack = false
  document.querySelector('dialog')?.close()
  showFeedback('')
  void page.refresh()
}

export function showFeedback(text: string): void {
  page.feedback = text
  page.draw()
}

/** Closes the detail panel, and returns the focus to its row. */
export function closeDetailPanel(): void {
  document.querySelector<HTMLElement>('tr[aria-current=true] a')?.focus()
  navigate({ open: '' })
}
