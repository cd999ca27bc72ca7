/** What the whole page shares. The view is kept in the URL, so that links and "back" work. */
import type { PageQuery } from '../api-types.ts'

export const page = {
  /** When the server was read. Nothing is extrapolated, or a cached lease would seem to run out. */
  readAt: 0,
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

export function navigate(changes: PageQuery): void {
  history[changes.open ? 'pushState' : 'replaceState'](null, '', buildQueryString(changes))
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
