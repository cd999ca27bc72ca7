/** Turns the events of this process into measurements. `otel.ts` and `prometheus.ts` pass them on to their libraries. */
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { checkFunction, checkKnown } from '../util/validate.ts'
import type { HoldfastEvents, LockEventFields } from '../core/events.ts'
import { acquisitions } from '../core/events.ts'

/** `group` and `kind` are on every measurement. The others add detail to some of them. */
export interface Labels {
  readonly group: string
  /** The kind of queue: `lock`, `permits` or `election`. */
  readonly kind: string
  readonly outcome?: 'acquired' | 'busy' | 'timeout' | 'aborted' | 'error'
  readonly error?: string
  readonly reason?: string
}

interface Metric {
  /** As OpenTelemetry writes it. */
  readonly name: string
  /** `times` are in seconds, and have a distribution. A `level` goes up and down. */
  readonly shape: 'times' | 'level' | 'count'
  readonly unit: string
  readonly description: string
}

const METRICS = {
  waitTime: ['lock.wait_time', 'times', 's', 'How long callers waited for a lock'],
  useTime: ['lock.use_time', 'times', 's', 'How long locks were held'],
  held: ['lock.held.count', 'level', '{lock}', 'Locks that this process holds'],
  waiting: ['lock.pending_requests', 'level', '{request}', 'Callers that are waiting for a lock'],
  renewals: ['lock.renewals', 'count', '{renewal}', 'Renewals that were answered'],
  losses: ['lock.losses', 'count', '{loss}', 'Leases that were lost'],
  leaders: [
    'leader.transitions',
    'count',
    '{transition}',
    'How often this process became the leader',
  ],
} as const

type Meter = (value: number, labels: Labels) => void
type Meters = Readonly<Record<keyof typeof METRICS, Meter>>

export function metersOf(meterOf: (metric: Metric) => Meter): Meters {
  const meters = Object.entries(METRICS).map(([key, [name, shape, unit, description]]) => {
    return [key, meterOf({ name: `holdfast.${name}`, shape, unit, description })]
  })
  return Object.fromEntries(meters) as Meters
}

export interface MeasureOptions {
  /**
   * The group of a lock, which becomes a label. Names would make too many labels. Default: the text before the first `:` or `/`, and
   * `'other'` after a hundred groups. It is also `'other'` if this function throws.
   */
  readonly group?: (name: string) => string
}

/** Monitoring systems keep a time series for each group. */
const GROUPS_MAX = 100

/** @param code that of the error. For a call that was aborted, it is the code or the name of the reason */
function outcomeOf(code: string): NonNullable<Labels['outcome']> {
  if (code === 'LOCK_HELD') return 'busy'
  if (code === 'WAIT_TIMEOUT') return 'timeout'
  return /^(?:abort|timeout|closed)/i.test(code) ? 'aborted' : 'error'
}

/** Measure everything in this process from now on. @returns a function that stops this */
export function measure(meters: Meters, options: MeasureOptions = {}): () => void {
  checkKnown(options, new Set(['group']))
  const { group = byPrefix() } = options
  checkFunction(group, 'group')
  const labelsOf = ({ name, kind }: LockEventFields): Labels => ({
    group: groupOf(group, name),
    kind,
  })

  /** The leases that are held, by their number. A lost lease is released as well, and must not count twice. */
  const held = new Set<number>()
  const ends = (event: HoldfastEvents['holdfast:release' | 'holdfast:lost']): void => {
    if (!held.delete(event.leaseId)) return
    meters.held(-1, labelsOf(event))
    meters.useTime(event.heldMs / 1000, labelsOf(event))
  }

  const listeners: { [E in keyof HoldfastEvents]?: (event: HoldfastEvents[E]) => void } = {
    'holdfast:acquire': (event) => {
      const labels = labelsOf(event)
      held.add(event.leaseId)
      meters.held(1, labels)
      meters.waitTime(event.waitedMs / 1000, { ...labels, outcome: 'acquired' })
      if (event.kind === 'election') meters.leaders(1, labels)
    },
    'holdfast:acquire-failed': (event) => {
      const outcome = outcomeOf(event.code)
      const error = outcome === 'error' ? { error: event.code } : {}
      meters.waitTime(event.waitedMs / 1000, { ...labelsOf(event), outcome, ...error })
    },
    'holdfast:renew': (event) => meters.renewals(1, labelsOf(event)),
    'holdfast:lost': (event) => {
      meters.losses(1, { ...labelsOf(event), reason: event.reason })
      ends(event)
    },
    'holdfast:release': ends,
  }
  /** The calls that wait, since this was called. */
  const waiting = new Set<LockEventFields>()
  const waits = {
    start(call: LockEventFields) {
      waiting.add(call)
      meters.waiting(1, labelsOf(call))
    },
    asyncEnd(call: LockEventFields) {
      if (waiting.delete(call)) meters.waiting(-1, labelsOf(call))
    },
  }
  const all = Object.entries(listeners) as [string, (event: unknown) => void][]
  for (const [channel, listener] of all) subscribe(channel, listener)
  acquisitions.subscribe(waits as never)
  return () => {
    for (const [channel, listener] of all) unsubscribe(channel, listener)
    acquisitions.unsubscribe(waits as never)
  }
}

/** An error here would end the process, because nobody could catch it. */
function groupOf(group: (name: string) => string, name: string): string {
  try {
    return group(name)
  } catch {
    return 'other'
  }
}

function byPrefix(): (name: string) => string {
  const known = new Set<string>()
  return (name) => {
    const [group = ''] = name.split(/[:/]/, 1)
    if (!known.has(group) && known.size >= GROUPS_MAX) return 'other'
    known.add(group)
    return group
  }
}
