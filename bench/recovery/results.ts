/** Computes, merges and formats the results of the recovery benchmark. */
import { formatRow } from '../lib/page.ts'
import { median } from '../lib/processes.ts'

/** A stall is bold if it exceeds the server's outage plus a dead holder's TTL by more than this. */
const TARGET_MS = 2000

/** What one library's service went through. */
export interface Outcome {
  readonly library: string
  /** The longest time in which one lock was granted to no caller. */
  readonly stallMs: number
  /** If false, the measurement timed out, and `stallMs` is a lower bound. */
  readonly hasRecovered: boolean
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

/** The median of the rounds of one event. */
export interface Row extends Sample {
  readonly backend: string
  readonly event: string
  readonly rounds: number
  /** The versions of the server, the peer and Node.js, and the machine's size. */
  readonly environment: string
  readonly ttlMs: number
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
export function summarize(samples: readonly Sample[]): Sample {
  const outcomes = samples[0]!.outcomes.map((_, index) => {
    const rounds = samples.map((sample) => sample.outcomes[index]!)
    const middle = Math.floor(rounds.length / 2)
    const byStall = rounds.toSorted(
      (a, b) => Number(b.hasRecovered) - Number(a.hasRecovered) || a.stallMs - b.stallMs,
    )
    const byFailures = rounds.toSorted((a, b) => countFailures(a) - countFailures(b))
    return { ...byStall[middle]!, failures: byFailures[middle]!.failures }
  })
  return { unavailableMs: median(samples.map(({ unavailableMs }) => unavailableMs)), outcomes }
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

/** Formats a section with one table for each backend. */
export function formatTables(rows: readonly Row[], getTitle: (backend: string) => string): string {
  const backends = [...new Set(rows.map(({ backend }) => backend))]
  const sections = backends.map((backend) => {
    const own = rows.filter((row) => row.backend === backend)
    return `### ${getTitle(backend)}\n\n${formatTable(own)}\n\n${formatConditions(own)}`
  })
  return sections.join('\n\n')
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
  const libraries = [
    ...new Set(rows.flatMap(({ outcomes }) => outcomes.map(({ library }) => library))),
  ]
  const columns = [
    'TTL',
    'server unavailable',
    ...libraries.flatMap((name) => [`${name}: stall`, 'failed calls']),
  ]
  const lines = rows.map(({ event, ttlMs, waitsForExpiry, unavailableMs, outcomes }) => {
    const limitMs = unavailableMs + (waitsForExpiry ? ttlMs : 0) + TARGET_MS
    const cells = libraries.flatMap((name) => {
      const outcome = outcomes.find(({ library }) => library === name)
      if (!outcome) return ['', '']
      const isLate = !outcome.hasRecovered || outcome.stallMs > limitMs
      const stall = formatStall(outcome)
      return [isLate ? `**${stall}**` : stall, String(countFailures(outcome))]
    })
    return formatRow([`\`${event}\``, `${ttlMs / 1000} s`, formatSeconds(unavailableMs), ...cells])
  })
  return [
    formatRow(['event', ...columns]),
    `|---|${'---:|'.repeat(columns.length)}`,
    ...lines,
  ].join('\n')
}

function formatConditions(rows: readonly Row[]): string {
  const environments = [...new Set(rows.map(({ environment }) => environment))]
  const rounds = [...new Set(rows.map(({ rounds }) => rounds))].sort((a, b) => a - b).join(' or ')
  const method = rounds === '1' ? 'One round' : `Medians of ${rounds} rounds`
  return `${method}. Measured with ${environments.join('; and with ')}.`
}

function formatStall({ stallMs, hasRecovered }: Outcome): string {
  return `${formatSeconds(stallMs)}${hasRecovered ? '' : ', not recovered'}`
}

function formatSeconds(ms: number): string {
  return `${(ms / 1000).toFixed(1)} s`
}

function countFailures({ failures }: Outcome): number {
  return Object.values(failures).reduce((sum, count) => sum + count, 0)
}
