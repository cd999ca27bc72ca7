/** Offers one lock more calls than it can serve, and counts those that it still serves. */
import { hostNow } from '../../test/harness/clocks/host-clock.ts'
import { checkExclusion } from '../lib/exclusion.ts'
import type { Group } from '../lib/groups.ts'
import { bounded } from '../lib/rounds.ts'
import type { Workers } from '../lib/servers.ts'
import { MACHINE, withServers } from '../lib/servers.ts'
import type { LockerOptions } from '../peers/shared/speed.ts'
import { PROCESSES, planArrivals } from '../service/workload.ts'
import { DEADLINE_MS, LOADS } from './dimensions.ts'
import type { GoodputPoint, GoodputSweep, Series } from './results.ts'
import { summarizeGoodput } from './results.ts'
import type { Offer, Outcomes } from './workload.ts'

const LATENCY_US = 5000
/** The time for a job to reach the workers. */
const START_DELAY_MS = 50
/** The calls that measure the capacity. They arrive faster than any lock serves them. */
const CONTROL_OFFSETS_MS = Array.from({ length: 80 }, (_, index) => index * 10)

interface Variant {
  readonly name: string
  readonly options: LockerOptions
  readonly loads: readonly number[]
}

interface Timing {
  /** The time under load before the window starts. */
  readonly settleMs: number
  readonly windowMs: number
}

const VARIANTS: readonly Variant[] = [
  { name: '`wait`', options: { waitMs: DEADLINE_MS }, loads: LOADS },
  {
    name: '`wait`, `maxWaiters: 8`',
    options: { waitMs: DEADLINE_MS, maxWaiters: 8 },
    loads: LOADS,
  },
  { name: '`signal`', options: { abortAfterMs: DEADLINE_MS }, loads: [12] },
  {
    name: '`signal`, `maxWaiters: 8`',
    options: { abortAfterMs: DEADLINE_MS, maxWaiters: 8 },
    loads: [12],
  },
]
const REDIS_PEER: Variant = {
  name: 'redis-semaphore',
  options: { waitMs: DEADLINE_MS },
  loads: LOADS,
}

/** A lock can collapse only after its first callers have timed out, so the window starts later. */
const WITH_TIMEOUTS: Timing = { settleMs: 2 * DEADLINE_MS, windowMs: 6000 }
const WITHOUT_TIMEOUTS: Timing = { settleMs: 1000, windowMs: 4000 }
const QUICK: Timing = { settleMs: 0, windowMs: 500 }

/** Reports each point on stderr. Requires Go. */
export function measureGoodput(group: Group, isQuick: boolean): Promise<GoodputSweep> {
  return withServers(group, async ({ start }) => {
    const replicas = await start(`${group}:`, PROCESSES, LATENCY_US)
    // The first run is the warm-up.
    if (!isQuick) await measureCapacity(replicas)
    const capacity = await measureCapacity(replicas)
    console.error(`  the capacity is ${capacity} calls/s`)
    const series: Series<GoodputPoint>[] = []
    for (const variant of VARIANTS) series.push(await sweep(replicas, variant, capacity, isQuick))
    if (group === 'redis') {
      const peers = await start(REDIS_PEER.name, PROCESSES, LATENCY_US)
      series.push(await sweep(peers, REDIS_PEER, capacity, isQuick))
    }
    return { machine: MACHINE, capacity, series }
  })
}

async function measureCapacity(replicas: Workers): Promise<number> {
  const callsAt = CONTROL_OFFSETS_MS.map((offsetMs) => hostNow() + START_DELAY_MS + offsetMs)
  const { served, errors } = await offerInTurns(replicas, { name: 'control', options: {}, callsAt })
  if (errors.length > 0) throw new Error(`a call without a deadline failed: ${errors[0]}`)
  const ends = served.map(({ endedAt }) => endedAt)
  const seconds = (Math.max(...ends) - Math.min(...ends)) / 1000
  return Number(((ends.length - 1) / seconds).toFixed(1))
}

async function sweep(
  replicas: Workers,
  { name, options, loads }: Variant,
  capacity: number,
  isQuick: boolean,
): Promise<Series<GoodputPoint>> {
  const points: GoodputPoint[] = []
  for (const load of isQuick ? loads.slice(-1) : loads) {
    const timing = load > 1 && !options.maxWaiters ? WITH_TIMEOUTS : WITHOUT_TIMEOUTS
    const { settleMs, windowMs } = isQuick ? QUICK : timing
    const plan = (fromAt: number, ms: number): number[] =>
      planArrivals({ load: load * capacity, names: 1, windowMs: ms, seed: ms }).map(
        ({ offsetMs }) => fromAt + offsetMs,
      )
    const startAt = hostNow() + START_DELAY_MS + settleMs
    const callsAt = [...plan(startAt - settleMs, settleMs), ...plan(startAt, windowMs)]
    const outcomes = await offerInTurns(replicas, { name: `${name} ${load}`, options, callsAt })
    checkExclusion(name, outcomes.served)
    const point = { load, ...summarizeGoodput(outcomes, { startAt, ms: windowMs }, capacity) }
    points.push(point)
    console.error(`  ${name} at ${load} times the capacity: ${point.goodputPercent}%`)
    if (point.failed > 0) console.error(`  ${point.failed} failed: ${outcomes.errors[0]}`)
  }
  return { name, points }
}

/** Spreads the calls as a round-robin load balancer does. Random spreading hides a collapse. */
async function offerInTurns(replicas: Workers, offer: Offer): Promise<Outcomes> {
  const calls = replicas.map((replica, turn) => {
    const callsAt = offer.callsAt.filter((_, index) => index % replicas.length === turn)
    return replica.call<Outcomes>('offer', { ...offer, callsAt })
  })
  const replies = await bounded(Promise.all(calls))
  return {
    served: replies.flatMap(({ served }) => served),
    errors: replies.flatMap(({ errors }) => errors),
  }
}
