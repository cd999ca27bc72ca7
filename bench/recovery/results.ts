/** Computes, merges and formats the results of the recovery benchmark. */

import { formatHead, formatRow, formatSource } from '../lib/page.ts'
import { median } from '../lib/statistics.ts'

/** A stall is bold if it exceeds the server's outage plus a dead holder's TTL by more than this. */
const TARGET_MS = 2000
/** A cell shows the range of its rounds if their stalls differ by more than this. */
const MAX_HIDDEN_RANGE_MS = 1000

const OVERVIEW_EVENTS = {
  'holder-killed': 'the holder crashes',
  'waiter-killed': 'a waiter crashes',
  'lost-reply': 'a reset loses replies',
  drop: 'connections go silent',
  slow: 'each reply takes 1.5 s',
  crash: 'the server crashes and restarts',
  kill: 'the primary crashes and is replaced',
  'machine-lost': "the primary's machine is lost",
}

interface OverviewColumn {
  readonly title: string
  readonly backend: string
  readonly library: string
}

const OVERVIEW_COLUMNS: readonly OverviewColumn[] = [
  { title: 'holdfast on Redis', backend: 'redis', library: 'holdfast' },
  { title: 'holdfast on PostgreSQL', backend: 'postgres', library: 'holdfast' },
  { title: 'holdfast on etcd', backend: 'etcd', library: 'holdfast' },
  { title: 'redlock', backend: 'redis', library: 'redlock' },
  { title: 'redis-semaphore', backend: 'redis', library: 'redis-semaphore' },
  { title: 'syncguard', backend: 'redis', library: 'syncguard' },
  { title: 'redis-semaphore, tuned', backend: 'redis', library: 'tuned redis-semaphore' },
]

interface Stall {
  /** The longest time in which one lock was granted to no caller. */
  readonly stallMs: number
  /** If false, the measurement timed out, and `stallMs` is a lower bound. */
  readonly hasRecovered: boolean
}

/** What one library's service went through. */
export interface Outcome extends Stall {
  readonly library: string
  readonly ttlMs: number
  /** The number of failed calls, by error. */
  readonly failures: Readonly<Record<string, number>>
}

/** One round of one event. */
export interface Sample {
  /** The longest time in which no node accepted a write. */
  readonly unavailableMs: number
  /** holdfast comes first. */
  readonly outcomes: readonly Outcome[]
}

/** The medians of one library's rounds. */
export interface MedianOutcome extends Outcome {
  /** The best and the worst round, if they differ much. */
  readonly range?: readonly [best: Stall, worst: Stall]
}

/** The medians of the rounds of one event. */
interface Summary extends Sample {
  readonly outcomes: readonly MedianOutcome[]
}

export interface Row extends Summary {
  readonly backend: string
  readonly event: string
  readonly rounds: number
  /** The versions of the server, the peers and Node.js, and the machine's size. */
  readonly environment: string
  /** Whether the lease of a dead holder had to expire, so that the stall includes the TTL. */
  readonly waitsForExpiry?: boolean
}

/** Returns the longest interval between `from` and `to` that contains none of `times`. */
export function getLongestGap(times: readonly number[], from: number, to: number): number {
  const inside = times.filter((at) => at > from && at < to).sort((a, b) => a - b)
  let longest = 0
  let previous = from
  for (const at of [...inside, to]) {
    longest = Math.max(longest, at - previous)
    previous = at
  }
  return longest
}

/**
 * Takes the median of each figure separately. Of two middle values it takes the worse one, and a
 * round without recovery is worse than any other.
 */
export function summarize(samples: readonly Sample[]): Summary {
  const outcomes = samples[0]!.outcomes.map((_, index): MedianOutcome => {
    const rounds = samples.map((sample) => sample.outcomes[index]!)
    const middle = Math.floor(rounds.length / 2)
    const byStall = rounds.toSorted(
      (a, b) => Number(b.hasRecovered) - Number(a.hasRecovered) || a.stallMs - b.stallMs,
    )
    const byFailures = rounds.toSorted((a, b) => countFailures(a) - countFailures(b))
    const [best, worst] = [toStall(byStall[0]!), toStall(byStall.at(-1)!)]
    const isWide =
      best.hasRecovered &&
      (!worst.hasRecovered || worst.stallMs - best.stallMs > MAX_HIDDEN_RANGE_MS)
    return {
      ...byStall[middle]!,
      failures: byFailures[middle]!.failures,
      ...(isWide && { range: [best, worst] }),
    }
  })
  return { unavailableMs: median(samples.map(({ unavailableMs }) => unavailableMs)), outcomes }
}

function toStall({ stallMs, hasRecovered }: Stall): Stall {
  return { stallMs, hasRecovered }
}

/**
 * Replaces the published rows that were measured again.
 *
 * @param order - Every event that exists. Rows of other events are dropped.
 */
export function mergeRows(
  published: readonly Row[],
  measured: readonly Row[],
  order: readonly Pick<Row, 'backend' | 'event'>[],
): Row[] {
  const all = [...measured, ...published]
  return order.flatMap(
    ({ backend, event }) => all.find((row) => row.backend === backend && row.event === event) ?? [],
  )
}

/** Formats a section for each backend. Peers with a tuned driver get a table of their own. */
export function formatTables(rows: readonly Row[], getTitle: (backend: string) => string): string {
  const backends = [...new Set(rows.map(({ backend }) => backend))]
  const sections = backends.map((backend) => {
    const own = rows.filter((row) => row.backend === backend)
    const withDefaults = filterOutcomes(own, (outcome) => !isTuned(outcome))
    const tuned = filterOutcomes(
      own.filter(({ outcomes }) => outcomes.some(isTuned)),
      (outcome) => isTuned(outcome) || outcome.library === 'holdfast',
    )
    const tables = [withDefaults, tuned].filter(({ length }) => length > 0).map(formatTable)
    const notes = [formatConditions(own), ...formatErrors(own)].join('\n')
    return [`### ${getTitle(backend)}`, ...tables, notes].join('\n\n')
  })
  return sections.join('\n\n')
}

function isTuned({ library }: Outcome): boolean {
  return library.startsWith('tuned ')
}

function filterOutcomes(rows: readonly Row[], isKept: (outcome: Outcome) => boolean): Row[] {
  return rows.map((row) => ({ ...row, outcomes: row.outcomes.filter(isKept) }))
}

/** Formats the stalls after the most common events. */
export function formatOverview(rows: readonly Row[]): string {
  const lines = Object.entries(OVERVIEW_EVENTS).flatMap(([event, description]) => {
    const measured = rows.filter((row) => row.event === event)
    const cells = OVERVIEW_COLUMNS.map(({ backend, library }) => {
      const row = measured.find((each) => each.backend === backend)
      const outcome = row?.outcomes.find((each) => each.library === library)
      return outcome ? formatStall(outcome) : '–'
    })
    return measured.length > 0 ? formatRow([description, ...cells]) : []
  })
  const table = [formatHead(OVERVIEW_COLUMNS.map(({ title }) => title)), ...lines].join('\n')
  // An environment lists the server and the libraries, and then the machine.
  const machines = rows.map(({ environment }) => environment.split(', ').at(-1)!)
  return `${table}\n\n${formatSource('recovery', machines)}`
}

/** Formats one round for the progress output. */
export function formatSample({ unavailableMs, outcomes }: Sample): string {
  const parts = outcomes.map((outcome) => {
    const failures = Object.entries(outcome.failures).map(([error, count]) => `, ${count} ${error}`)
    return `${outcome.library} ${formatStall(outcome)}${failures.join('')}`
  })
  return [`server ${formatSeconds(unavailableMs)}`, ...parts].join('; ')
}

function formatTable(rows: readonly Row[]): string {
  // A column's heading has the TTL of its first cell.
  const columns = [...groupByLibrary(rows).values()].map((outcomes) => outcomes[0]!)
  const lines = rows.map((row) => {
    const cells = columns.map(({ library, ttlMs }) => {
      const outcome = row.outcomes.find((each) => each.library === library)
      return outcome ? formatCell(outcome, row, ttlMs) : ''
    })
    return formatRow([`\`${row.event}\``, formatSeconds(row.unavailableMs), ...cells])
  })
  const headings = columns.map(({ library, ttlMs }) => `${library} (${formatTtl(ttlMs)})`)
  return [
    formatRow(['event', 'server unavailable', ...headings]),
    `|---|---:|${'---:|'.repeat(columns.length)}`,
    ...lines,
  ].join('\n')
}

function formatCell(outcome: MedianOutcome, row: Row, columnTtlMs: number): string {
  const { ttlMs, range } = outcome
  const limitMs = row.unavailableMs + (row.waitsForExpiry ? ttlMs : 0) + TARGET_MS
  const isLate = !outcome.hasRecovered || outcome.stallMs > limitMs
  const failureCount = countFailures(outcome)
  return [
    isLate ? `**${formatStall(outcome)}**` : formatStall(outcome),
    range ? ` (${range.map(formatStall).join(' to ')})` : '',
    ttlMs === columnTtlMs ? '' : ` (${formatTtl(ttlMs)})`,
    failureCount > 0 ? `, ${failureCount} failed` : '',
  ].join('')
}

/** Returns one sentence for each library that has failed calls. */
function formatErrors(rows: readonly Row[]): string[] {
  return [...groupByLibrary(rows)].flatMap(([library, outcomes]) => {
    const errors = new Set(outcomes.flatMap(({ failures }) => Object.keys(failures)))
    const names = [...errors].sort().map((error) => `\`${error}\``)
    return names.length > 0 ? [`Calls of ${library} failed with ${names.join(', ')}.`] : []
  })
}

/** Groups the outcomes by library, with the configurations of holdfast first. */
function groupByLibrary(rows: readonly Row[]): Map<string, MedianOutcome[]> {
  const isPeer = ({ library }: Outcome): number => Number(!library.startsWith('holdfast'))
  const all = rows.flatMap(({ outcomes }) => outcomes).sort((a, b) => isPeer(a) - isPeer(b))
  const groups = new Map<string, MedianOutcome[]>()
  for (const outcome of all)
    groups.set(outcome.library, [...(groups.get(outcome.library) ?? []), outcome])
  return groups
}

function formatConditions(rows: readonly Row[]): string {
  const environments = [...new Set(rows.map(({ environment }) => environment))]
  const rounds = [...new Set(rows.map(({ rounds }) => rounds))].sort((a, b) => a - b).join(' or ')
  const method = rounds === '1' ? 'One round' : `Medians of ${rounds} rounds`
  return `${method}. ${formatSource(`recovery ${rows[0]!.backend}`, [environments.join('; and with ')])}`
}

export function formatStall({ stallMs, hasRecovered }: Stall): string {
  return `${hasRecovered ? '' : '≥ '}${formatSeconds(stallMs)}`
}

function formatTtl(ttlMs: number): string {
  return `TTL ${ttlMs / 1000} s`
}

function formatSeconds(ms: number): string {
  return `${(ms / 1000).toFixed(1)} s`
}

function countFailures({ failures }: Outcome): number {
  return Object.values(failures).reduce((sum, count) => sum + count, 0)
}
