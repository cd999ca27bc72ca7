/** The small components that the tables and the detail panel share. */

import type { ComponentChildren, HTMLAttributes, JSX } from 'preact'
import { type Status, STATUSES } from '../../admin/statuses.ts'
import { escapeControlChars } from '../../util/escape.ts'
import { formatCount, formatElapsed } from '../../util/format.ts'
import type { JobRow, PageQuery, RowName, ShellCommand, WaiterCount } from '../api-types.ts'
import { getAgeMs } from './poller.ts'
import { buildQueryString, navigate, page, showFeedback } from './state.ts'

export function formatWaiterCount({ waiterCount, mayHaveMoreWaiters }: WaiterCount): string {
  return formatCount(waiterCount) + (mayHaveMoreWaiters ? '+' : '')
}

export function Link({
  to,
  ...rest
}: Omit<HTMLAttributes<HTMLAnchorElement>, 'role'> & { readonly to: PageQuery }): JSX.Element {
  const follow = (event: MouseEvent): void => {
    if (event.ctrlKey || event.metaKey || event.shiftKey) return
    event.preventDefault()
    navigate(to)
  }
  return <a {...rest} href={buildQueryString(to)} onClick={follow} />
}

export function RowLink({ row }: { readonly row: RowName }): JSX.Element {
  // The middle of a very long name is left out, because IDs differ at their end.
  const name = row.name.replace(/^(.{40}).{10,}(.{40})$/u, '$1…$2')
  return (
    <Link class="name" title={row.name} to={{ open: row.key }}>
      <bdi>{name}</bdi>
    </Link>
  )
}

export function Badge({ status }: { readonly status: Status }): JSX.Element {
  const { label, severity, explanation } = STATUSES[status]
  return (
    <span class={`badge ${severity}`} data-status={status} title={explanation}>
      {label}
    </span>
  )
}

/** Lists the facts that have a value. */
export function Facts({
  facts,
}: {
  readonly facts: Record<string, ComponentChildren>
}): JSX.Element {
  return (
    <dl>
      {Object.entries(facts)
        .filter(([, fact]) => fact)
        .map(([name, fact]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>
              <bdi>{fact}</bdi>
            </dd>
          </div>
        ))}
    </dl>
  )
}

/** Jobs are read at least twice in this time, unless their listing fails or is slow. */
const OLD_JOB_READING_MS = 60_000

/** The age of a job's own reading. */
export function ReadingAge({ job }: { readonly job: JobRow }): JSX.Element {
  const ageMs = getAgeMs() + (page.snapshot?.readAt ?? 0) - job.readAt
  return (
    <small class={ageMs > OLD_JOB_READING_MS ? 'badge warning' : undefined}>
      read {formatElapsed(ageMs)} ago
    </small>
  )
}

interface CommandProps {
  readonly help: string
  readonly command: ShellCommand | undefined
}

/** A shell command to copy. */
export function Command({ help, command }: CommandProps): JSX.Element | null {
  if (!command) return null
  const { text, needsUrlVariable, isPosixOnly } = command
  if (isPosixOnly && navigator.userAgent.includes('Windows'))
    return (
      <small>
        There is no command to copy, because cmd.exe and PowerShell could run a part of this name.
        Use <code>holdfast show</code> with your own quotes.
      </small>
    )
  const copy = async (): Promise<void> => {
    try {
      await navigator.clipboard.writeText(text)
      showFeedback('Copied.')
    } catch {
      // Browsers allow clipboard access only on localhost or over HTTPS.
      showFeedback('The browser does not allow copying. Click the command, and press Ctrl+C.')
    }
  }
  return (
    <div>
      <small>{help}</small>
      <div class="command">
        <code>{escapeControlChars(text)}</code>
        <button type="button" onClick={() => void copy()}>
          Copy
        </button>
      </div>
      {needsUrlVariable && <small>It needs HOLDFAST_URL to be this server's full URL.</small>}
      {isPosixOnly && <small>These quotes are only for sh, bash, zsh and fish.</small>}
    </div>
  )
}
