/** Offers one lock more calls than it can serve, and counts those that it still serves. */

import { randomUUID } from 'node:crypto'
import { hostNow } from '../../test/harness/clocks/host-clock.ts'
import type { Group } from '../lib/contestants/groups.ts'
import { checkExclusion } from '../lib/exclusion.ts'
import { getLatency } from '../lib/latency.ts'
import { getReleaseModule } from '../lib/release.ts'
import { bounded } from '../lib/rounds.ts'
import { MACHINE, withServers, type Workers } from '../lib/servers.ts'
import type { Location, LockerOptions } from '../peers/shared/speed.ts'
import { planArrivals } from '../service/workload.ts'
import { type FleetSetup, ReplicaPool } from './replica-pool.ts'
import {
  type GoodputFigures,
  type GoodputPoint,
  type GoodputSweep,
  summarizeGoodput,
} from './results.ts'
import { DEADLINE_MS, type Layout, LAYOUTS, type Run } from './scenarios.ts'
import type { OfferOutcomes } from './workload.ts'

const LATENCY_US = 5000
/** The time for a job to reach the processes. */
const START_DELAY_MS = 50
/** How long the processes may take to report after the window. */
const REPLY_LIMIT_MS = 15_000
/** The calls that measure the capacity. They arrive faster than any lock serves them. */
const CONTROL_OFFSETS_MS = Array.from({ length: 80 }, (_, index) => index * 10)
const CONTROL_LIMIT_MS = 30_000
const QUICK = { settleMs: 0, windowMs: 500 }

export interface GoodputOptions {
  readonly isQuick: boolean
  /** Where `BASELINE_COMMIT` is checked out. */
  readonly releaseFolder: string
}

interface Setting extends GoodputOptions {
  readonly group: Group
  readonly location: Location
  readonly pool: ReplicaPool
}

/** The calls of all replicas, on a name that no earlier traffic has used. */
interface Traffic {
  readonly options: LockerOptions
  readonly turns: readonly number[]
  readonly offsetsMs: readonly number[]
  readonly durationMs: number
}

interface Report {
  readonly startedAt: number
  readonly replicas: readonly OfferOutcomes[]
}

/** Reports each point on stderr. Requires Go. */
export function measureGoodput(
  group: Group,
  runs: readonly Run[],
  options: GoodputOptions,
): Promise<GoodputSweep> {
  return withServers(group, async ({ location: direct }) => {
    const latency = await getLatency(LATENCY_US)
    const proxies = await Promise.all(direct.ports.map((port) => latency.startProxy(port)))
    const location = { ...direct, ports: proxies.map(({ port }) => port) }
    const setting = { ...options, group, location, pool: new ReplicaPool() }
    try {
      const capacity = await measureCapacity(setting)
      console.error(`  the capacity is ${capacity} calls/s`)
      const points: GoodputPoint[] = []
      for (const run of runs) points.push(await measurePoint(run, setting, capacity))
      return { machine: MACHINE, capacity, points }
    } finally {
      await setting.pool.end()
      for (const proxy of proxies) proxy.end()
    }
  })
}

function measureCapacity({ group, location, pool, isQuick }: Setting): Promise<number> {
  const turns = [0, 1]
  const traffic = {
    options: {},
    turns,
    offsetsMs: CONTROL_OFFSETS_MS,
    durationMs: CONTROL_LIMIT_MS,
  }
  return pool.run({ group, library: `${group}:`, location, count: 2 }, async (processes) => {
    // The first run is the warm-up.
    if (!isQuick) await offerInTurns(processes, traffic)
    const { replicas } = await offerInTurns(processes, traffic)
    const ends = replicas.flatMap(({ served }) => served.map(({ endedAt }) => endedAt))
    const [error = 'it hung'] = replicas.flatMap(({ errors }) => errors)
    if (ends.length < CONTROL_OFFSETS_MS.length)
      throw new Error(`a call without a deadline failed: ${error}`)
    const seconds = (Math.max(...ends) - Math.min(...ends)) / 1000
    return Number(((ends.length - 1) / seconds).toFixed(1))
  })
}

/** @throws Error if two calls held the lock together. Any other failure is a result. */
async function measurePoint(run: Run, setting: Setting, capacity: number): Promise<GoodputPoint> {
  const { variant, layout, givesUpBy, load } = run
  const { pool, isQuick } = setting
  const { settleMs, windowMs } = isQuick ? QUICK : { ...LAYOUTS[layout], ...variant }
  const durationMs = settleMs + windowMs
  const arrivals = planArrivals({ load: load * capacity, names: 1, windowMs: durationMs, seed: 1 })
  const traffic: Traffic = {
    options: {
      ...(givesUpBy === 'wait' ? { waitMs: DEADLINE_MS } : { abortAfterMs: DEADLINE_MS }),
      ...(variant.maxWaiters && { maxWaiters: variant.maxWaiters }),
    },
    turns: LAYOUTS[layout].turns,
    offsetsMs: arrivals.map(({ offsetMs }) => offsetMs),
    durationMs,
  }
  const point = { variant: variant.name, layout, givesUpBy, load }
  const title = `  ${layout}, ${givesUpBy}, ${load} times, ${variant.name}:`
  let report: Report
  try {
    report = await pool.run(getSetup(run, setting), (each) => offerInTurns(each, traffic))
  } catch (error) {
    console.error(`${title} no result: ${String(error)}`)
    return point
  }
  const { startedAt, replicas } = report
  const sections = replicas.flatMap(({ served }) => served)
  checkExclusion(variant.name, sections)
  const window = { startAt: startedAt + settleMs, ms: windowMs }
  const figures = summarizeGoodput(replicas, window, capacity)
  console.error(`${title} ${describeFigures(figures)}`)
  const [error] = replicas.flatMap(({ errors }) => errors)
  if (error !== undefined) console.error(`    ${error}`)
  return { ...point, figures }
}

function getSetup({ variant: { library }, layout }: Run, setting: Setting): FleetSetup {
  const { group, location, releaseFolder } = setting
  const { turns, oldShare }: Layout = LAYOUTS[layout]
  return {
    group,
    library: library === 'redis-semaphore' ? library : `${group}:`,
    location,
    count: new Set(turns).size,
    old: oldShare ? { share: oldShare, module: getReleaseModule(releaseFolder) } : undefined,
  }
}

function describeFigures(figures: GoodputFigures): string {
  const { goodputPercent, smallestSharePercent, waitMs = '–', failed, hung } = figures
  return `goodput ${goodputPercent}%, smallest share ${smallestSharePercent}%, wait ${waitMs} ms, ${failed} failed, ${hung} hung`
}

/** Spreads the calls as a round-robin load balancer does. Random spreading hides a collapse. */
async function offerInTurns(processes: Workers, traffic: Traffic): Promise<Report> {
  const { options, turns, offsetsMs, durationMs } = traffic
  const name = randomUUID()
  const startedAt = hostNow() + START_DELAY_MS
  const callsAt = offsetsMs.map((offsetMs) => startedAt + offsetMs)
  const offers = [...new Set(turns)].map((replica) => ({
    name,
    options,
    callsAt: callsAt.filter((_, index) => turns[index % turns.length] === replica),
    cutOffAt: startedAt + durationMs,
  }))
  const replies = processes.map((each, turn) => {
    const ownOffers = offers.filter((_, replica) => replica % processes.length === turn)
    return each.call<OfferOutcomes[]>('offer', ownOffers)
  })
  const replicas = await bounded(Promise.all(replies), durationMs + REPLY_LIMIT_MS)
  return { startedAt, replicas: replicas.flat() }
}
