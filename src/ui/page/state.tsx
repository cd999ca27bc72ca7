/** What all parts of the page share: the question in its address, the clock, and small components. */
import type { JSX } from 'preact'
import type { State } from '../api-types.ts'
import { nameIn } from '../api-types.ts'

const script = (document.currentScript as HTMLScriptElement).src

export const page = {
  /** The difference between the server's clock and this one. */
  aheadMs: 0,
  answeredAt: Date.now(),
  /** When the news stopped. Nobody knows how long anything has lasted since then. */
  stoppedAt: undefined as number | undefined,
  /** The answer to the last click on a button, and the button that it is for. It may have a running clock in it. */
  said: { to: '', text: (): string => '' },
  /** Draws the page. @param isQuestion something else is asked for */
  changed: (_isQuestion: boolean): void => {},
  /** The other files and the data are in the folder of this script. An address with a password in it would be refused by `fetch`. */
  beside: (file: string): string => {
    const url = new URL(file, script)
    url.username = url.password = ''
    return url.href
  },
}

/** The time by the clock of the server. */
export const now = (): number => page.stoppedAt ?? Date.now() + page.aheadMs

/** The search, the window and the open lock are in the address, so people can share it, and the back button works. */
export const address = (): URLSearchParams => new URLSearchParams(location.search)
export const chosen = (name: string): string => address().get(name) ?? ''

function addressWith(changes: Readonly<Record<string, string>>): string {
  const words = address()
  for (const [name, value] of Object.entries(changes)) {
    if (value === '') words.delete(name)
    else words.set(name, value)
  }
  return `?${words.toString()}`
}

export function choose(changes: Readonly<Record<string, string>>): void {
  if ('open' in changes) {
    history.pushState(null, '', addressWith(changes))
    // It was about the lock that was open.
    page.said = { to: '', text: () => '' }
  } else history.replaceState(null, '', addressWith(changes))
  page.changed(true)
}

/** Moves the window of the timeline. @param end if this is now or later, the window follows the clock */
export function showUntil(end: number): void {
  choose({ to: end >= now() ? '' : String(Math.round(end)) })
}

/** @param to the button that was clicked: its answer appears beside it */
export function say(to: string, text: string | (() => string)): void {
  page.said = { to, text: typeof text === 'string' ? () => text : text }
  page.changed(false)
}

export const saidTo = (to: string): string => (page.said.to === to ? page.said.text() : '')

/** Closes the details, and goes back to the row that was clicked. */
export function close(): void {
  const row = document.querySelector<HTMLElement>('.row[aria-current]')
  choose({ open: '' })
  row?.focus()
}

/** @param at by the clock of the server */
export const clock = (at: number): string => new Date(at - page.aheadMs).toTimeString().slice(0, 8)

interface LinkProps extends JSX.HTMLAttributes<HTMLAnchorElement> {
  readonly open: string
}

/** A link to one lock, or to the names that a row stands for. */
export function Link({ open, ...rest }: LinkProps): JSX.Element {
  // `lock* order:` is the key of all locks whose names begin with `order:`. A lock can have the name `order:*`.
  const isFold = /^\w+\* /.test(open)
  const changes = isFold ? { text: nameIn(open) } : { open: chosen('open') === open ? '' : open }
  return (
    <a
      {...rest}
      href={addressWith(changes)}
      onClick={(event) => {
        if (event.ctrlKey || event.metaKey || event.shiftKey) return
        event.preventDefault()
        choose(changes)
      }}
    />
  )
}

/** A name, with its first part in a quieter colour. */
export function Name({ text }: { readonly text: string }): JSX.Element {
  const [first = ''] = /^.+[:/](?=.)/.exec(text) ?? []
  return (
    <bdi class="name">
      <span class="quiet">{first}</span>
      <span>{text.slice(first.length)}</span>
    </bdi>
  )
}

/** The outline of each state: a triangle for trouble, an hourglass, a ring and a dot. */
const [TRIANGLE, DOT] = ['M6 .9 11.6 11H.4Z', 'M6 2a4 4 0 1 0 0 8 4 4 0 0 0 0-8Z']
const RING = 'M6 1a5 5 0 1 0 0 10A5 5 0 0 0 6 1Zm0 2a3 3 0 1 1 0 6 3 3 0 0 1 0-6Z'
const SHAPES: Readonly<Partial<Record<State, string>>> = {
  slow: 'M2 1h8v1.6L7 6l3 3.4V11H2V9.4L5 6 2 2.6Z',
  blocked: RING,
  held: DOT,
  over: RING,
  free: `${DOT}m0 1.2a2.8 2.8 0 1 1 0 5.6 2.8 2.8 0 0 1 0-5.6Z`,
}

export function Icon({ state }: { readonly state: State }): JSX.Element {
  return (
    <svg class={`icon ${state}`} viewBox="0 0 12 12" role="img" aria-label={state}>
      <path d={SHAPES[state] ?? TRIANGLE} />
    </svg>
  )
}
