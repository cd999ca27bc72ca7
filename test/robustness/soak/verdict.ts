/** Decides whether a metric has grown during a soak test, and whether holders have overlapped. */

import { TOMBSTONE_TTL_MS } from '../../../src/contract.ts'

/**
 * How long a server keeps unused keys. Redis keeps a name for a minute after its last tombstone.
 */
export const RETENTION_MS: number = TOMBSTONE_TTL_MS + 60_000

const KIB = 1024
const MIB = 1024 * KIB

interface Rule {
  /** The allowed growth, given the baseline and the number of locks that were granted since. */
  tolerance(baseline: number, lockCount: number): number
  /** Whether the metric rises for `RETENTION_MS` before it levels off. */
  readonly isRetained?: true
}

/** For counts that are constant when the client is idle, apart from a call in flight. */
const CONSTANT: Rule = { tolerance: () => 2 }
/** These counts depend on how many calls each reset interrupts. They must also return to zero. */
const RETAINED: Rule = { tolerance: (baseline) => baseline / 2 + 100, isRetained: true }

const RULES = {
  // The constant part covers what V8 adds as it optimizes rarely used functions.
  heapBytes: { tolerance: (_, lockCount) => 512 * KIB + 8 * lockCount },
  // The allocator seldom returns memory to the system, so RSS reveals only large native leaks.
  rssBytes: { tolerance: () => 32 * MIB },
  fileDescriptors: CONSTANT,
  // Includes timers that have ended but are still reachable, and the last ones of closed clients.
  timers: { tolerance: () => 10 },
  timerQueueEntries: CONSTANT,
  connections: CONSTANT,
  keys: CONSTANT,
  channels: CONSTANT,
  watchers: CONSTANT,
  expiringKeys: RETAINED,
  leases: RETAINED,
} satisfies Record<string, Rule>

export type Metric = keyof typeof RULES
export type Readings = Readonly<Partial<Record<Metric, number>>>

/** The state of one client or server after a cycle. */
export interface Sample {
  /** The number of locks that were granted since the start of the run. */
  readonly lockCount: number
  readonly readings: Readings
}

export interface Comparison {
  readonly metric: Metric
  readonly baseline: number
  readonly end: number
  readonly tolerance: number
  /** The number of locks that were granted between the baseline and the end. */
  readonly lockCount: number
  /** `skipped`: the run was too short for this metric to level off before the baseline. */
  readonly status: 'flat' | 'grew' | 'skipped'
}

/**
 * Compares the end of a run with its baseline. The first quarter of the samples is the warm-up. The
 * baseline is the highest reading in the next tenth, and the end is the lowest reading in the last
 * tenth, so that a single outlier cannot fail the run.
 */
export function compareWithBaseline(samples: readonly Sample[], cycleMs: number): Comparison[] {
  const warmUpCount = Math.floor(samples.length / 4)
  const windowSize = Math.max(2, Math.round(samples.length / 10))
  const baselineWindow = samples.slice(warmUpCount, warmUpCount + windowSize)
  const endWindow = samples.slice(-windowSize)
  const lockCount = (endWindow[0]?.lockCount ?? 0) - (baselineWindow.at(-1)?.lockCount ?? 0)
  const hasLeveledOff = warmUpCount * cycleMs >= RETENTION_MS

  return (Object.keys(samples[0]?.readings ?? {}) as Metric[]).map((metric) => {
    const rule: Rule = RULES[metric]
    const read = ({ readings }: Sample): number => readings[metric] ?? Number.NaN
    const baseline = Math.max(...baselineWindow.map(read))
    const end = Math.min(...endWindow.map(read))
    const tolerance = Math.round(rule.tolerance(baseline, lockCount))
    const measured = end - baseline <= tolerance ? 'flat' : 'grew'
    const status = rule.isRetained && !hasLeveledOff ? 'skipped' : measured
    return { metric, baseline, end, tolerance, lockCount, status }
  })
}

/** Returns the readings of a server that are not zero, although all clients have closed. */
export function findLeaks(readings: Readings, includesRetained: boolean): [Metric, number][] {
  return (Object.entries(readings) as [Metric, number][]).filter(([metric, value]) => {
    const rule: Rule = RULES[metric]
    return value !== 0 && (includesRetained || !rule.isRetained)
  })
}

/** A critical section. Its times are on the monotonic clock that all processes share. */
export interface Hold {
  readonly name: string
  readonly weight: number
  readonly capacity: number
  readonly startedAt: number
  readonly endedAt: number
}

/** Returns the names whose concurrent holders have exceeded the capacity. */
export function findOverlaps(holds: readonly Hold[]): string[] {
  const activeByName = new Map<string, Hold[]>()
  const names = new Set<string>()
  for (const hold of holds.toSorted((one, other) => one.startedAt - other.startedAt)) {
    const earlier = activeByName.get(hold.name) ?? []
    const active = [...earlier.filter(({ endedAt }) => endedAt > hold.startedAt), hold]
    activeByName.set(hold.name, active)
    if (active.reduce((sum, { weight }) => sum + weight, 0) > hold.capacity) names.add(hold.name)
  }
  return [...names]
}
