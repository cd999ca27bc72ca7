/** Measures the server's CPU time and the rate of one busy lock, while one quantity grows. */

import { setTimeout as sleep } from 'node:timers/promises'
import { hostNow } from '../../test/harness/clocks/host-clock.ts'
import type { Group } from '../lib/contestants/groups.ts'
import { cpuOfServers } from '../lib/cpu.ts'
import { checkExclusion } from '../lib/exclusion.ts'
import type { Worker } from '../lib/processes.ts'
import { bounded } from '../lib/rounds.ts'
import { MACHINE, withServers } from '../lib/servers.ts'
import { type CostPart, type Dimension, DIMENSIONS } from './dimensions.ts'
import type { CostPoint, Series, Sweep } from './results.ts'
import type { Outcomes, Shape } from './workload.ts'

/** A series ends at a size that takes longer than this to reach. */
const GROW_LIMIT_MS = 30_000
/** A series also ends at this rate. The next size would only run into that time limit. */
const SATURATED_CALLS_PER_SECOND = 20
const MIN_SETTLE_MS = 1000
/** Hundreds of new clients keep a database busy for seconds, which is not their lasting cost. */
const SETTLE_MS_PER_CLIENT = 30
const WINDOW_MS = 3000
const QUICK_WINDOW_MS = 300

/** Reports each point on stderr. */
export async function measureCost(
  group: Group,
  part: CostPart,
  isQuick: boolean,
): Promise<Sweep<CostPoint>> {
  const dimension = DIMENSIONS[part]
  const series: Series<CostPoint>[] = []
  for (const name of [`${group}:`].concat(dimension.peers[group] ?? []))
    await withServers(group, async ({ start }) => {
      const worker = (await start(name, 1))[0]!
      series.push(await sweep(worker, name, dimension, isQuick))
      // A long queue drains slowly, and the next series has its own server.
      await worker.kill()
    })
  return { machine: MACHINE, series }
}

async function sweep(
  worker: Worker,
  name: string,
  { unit, sizes, getShape }: Dimension,
  isQuick: boolean,
): Promise<Series<CostPoint>> {
  const points: CostPoint[] = []
  for (const load of isQuick ? sizes.slice(0, 1) : sizes) {
    const shape = getShape(load)
    const problem = await Promise.race([
      worker.call('grow', shape).then(() => undefined, String),
      sleep(GROW_LIMIT_MS, `it took more than ${GROW_LIMIT_MS / 1000} s`, { ref: false }),
    ])
    if (problem !== undefined) {
      const message = `${name} did not reach ${load} ${unit}: ${problem}`
      if (points.length === 0) throw new Error(message)
      console.error(`  ${message}`)
      break
    }
    await sleep(Math.max(MIN_SETTLE_MS, SETTLE_MS_PER_CLIENT * shape.clients))
    const point = await observe(worker, name, isQuick ? QUICK_WINDOW_MS : getWindowMs(name, shape))
    points.push({ load, ...point })
    console.error(
      `  ${name} with ${load} ${unit}: ${point.cpuPercent}% of a core, ${point.callsPerSecond} calls/s`,
    )
    if (point.callsPerSecond <= SATURATED_CALLS_PER_SECOND) break
  }
  return { name, points }
}

/** Locks that were acquired together are renewed together, so a window spans one renewal period. */
function getWindowMs(library: string, { permits, held }: Shape): number {
  if (!permits && !held) return WINDOW_MS
  return library === 'redis-semaphore' ? 8000 : 5000
}

async function observe(
  worker: Worker,
  library: string,
  windowMs: number,
): Promise<Omit<CostPoint, 'load'>> {
  const cpuBeforeUs = cpuOfServers([worker.pid])
  const startAt = hostNow()
  await sleep(windowMs)
  const cpuMs = (cpuOfServers([worker.pid]) - cpuBeforeUs) / 1000
  const endAt = hostNow()
  const { served, errors } = await bounded(worker.call<Outcomes>('takeOutcomes'))
  const calls = served.filter(({ endedAt }) => endedAt >= startAt && endedAt < endAt)
  checkExclusion(library, calls)
  if (errors.length > 0) console.error(`  ${errors.length} failed: ${errors[0]}`)
  return {
    cpuPercent: Math.round((100 * cpuMs) / (endAt - startAt)),
    callsPerSecond: Math.round((1000 * calls.length) / (endAt - startAt)),
    failed: errors.length,
  }
}
