/** Raises the load on each library of a server, until the library is saturated. */

import { hostNow } from '../../test/harness/clocks/host-clock.ts'
import { type Group, REDISSON, RIVALS, SYNCGUARD } from '../lib/contestants/groups.ts'
import { checkExclusion } from '../lib/exclusion.ts'
import { getLatency } from '../lib/latency.ts'
import { START_DELAY_MS } from '../lib/processes.ts'
import { bounded } from '../lib/rounds.ts'
import { MACHINE, type Testbed, withServers, type Workers } from '../lib/servers.ts'
import {
  isSaturated,
  type Point,
  type ServiceResult,
  summarizeCalls,
  type Sweep,
} from './results.ts'
import {
  type Arrival,
  type Calls,
  planArrivals,
  PROCESSES,
  ROUND_TRIP_MS,
  type ServiceJob,
  type ServiceReply,
  simulatePerfectLock,
  type Workload,
  WORKLOADS,
} from './workload.ts'

const LATENCY_US = ROUND_TRIP_MS * 1000
/** How long the calls have to finish after the window. */
const DRAIN_MS = 2000
/** The callers of each process in the warm-up. Session-scoped locks keep their connections. */
const WARM_CALLERS = 16
/** The calls per second of each process at the end of the warm-up. */
const WARM_LOAD = 100

interface Options {
  readonly rounds: number
  readonly windowMs: number
}

/** The processes that use one library. They are reused from load to load. */
class Service {
  readonly library: string
  readonly #testbed: Testbed
  readonly #warmUpMs: number
  #workers: Workers | undefined

  constructor(library: string, testbed: Testbed, warmUpMs: number) {
    this.library = library
    this.#testbed = testbed
    this.#warmUpMs = warmUpMs
  }

  /** Returns the calls of each process. */
  async run(plan: readonly Arrival[], windowMs: number): Promise<Calls[]> {
    const workers = (this.#workers ??= await bounded(this.#startWorkers()))
    await this.#testbed.compact()
    // Killed workers leave their locks behind, so each set of workers has its own names.
    const named = plan.map((each) => ({ ...each, name: `service-${workers[0]!.pid}-${each.name}` }))
    const startAt = hostNow() + START_DELAY_MS
    const calls = workers.map((worker, index) => {
      const arrivals = named.filter(({ processIndex }) => processIndex === index)
      const job: ServiceJob = { arrivals, startAt, cutOffAt: startAt + windowMs + DRAIN_MS }
      return worker.call<ServiceReply>('service', job)
    })
    const replies = await bounded(Promise.all(calls))
    const sections = replies.flatMap((reply) => reply.sections)
    checkExclusion(this.library, sections)
    for (const { firstError } of replies)
      if (firstError) console.error(`a call of ${this.library} failed: ${firstError}`)
    // A backlog can take long to drain, and would slow down the next library.
    if (replies.some(({ unfinished }) => unfinished > 0)) {
      await Promise.all(workers.map((worker) => worker.kill()))
      this.#workers = undefined
    }
    return replies
  }

  async #startWorkers(): Promise<Workers> {
    const workers = await this.#testbed.start(this.library, PROCESSES, LATENCY_US)
    const ms = Math.ceil(this.#warmUpMs / 3)
    const loop = { name: `warm-${workers[0]!.pid}`, count: 2, holdMs: 0, ms }
    await Promise.all(workers.map((worker) => worker.call('names', { count: WARM_CALLERS, ms })))
    await Promise.all(workers.map((worker) => worker.call('loop', { ...loop, startAt: hostNow() })))
    // The loops do not reach the code that serves arrivals.
    const arrivals = planArrivals({ load: WARM_LOAD, names: 1, windowMs: ms, seed: 0 })
    await Promise.all(
      workers.map((worker) => {
        const startAt = hostNow()
        const job: ServiceJob = {
          arrivals: arrivals.map((each, index) => ({
            ...each,
            name: `warm-${worker.pid}-${index}`,
          })),
          startAt,
          cutOffAt: startAt + ms + DRAIN_MS,
        }
        return worker.call('service', job)
      }),
    )
    return workers
  }
}

/** Measures both workloads on one server, and reports each point on stderr. Requires Go. */
export async function measureService(group: Group, options: Options): Promise<ServiceResult> {
  const { addedUs } = await getLatency(LATENCY_US)
  console.error(`${group}, service: starting, with ${addedUs} µs added to each round trip`)
  const rivals = (RIVALS[group] ?? []).filter((name) => name !== SYNCGUARD && name !== REDISSON)
  return withServers(group, async (testbed) => {
    const services = [`${group}:`, ...rivals].map(
      (library) => new Service(library, testbed, options.windowMs * 1.5),
    )
    const sweeps = {
      'one-name': await sweep(services, 'one-name', options),
      zipf: await sweep(services, 'zipf', options),
    }
    return { group, machine: MACHINE, addedLatencyUs: addedUs, ...options, sweeps }
  })
}

async function sweep(
  services: readonly Service[],
  workload: Workload,
  options: Options,
): Promise<Sweep> {
  const { title, names, loads, windowShare } = WORKLOADS[workload]
  const windowMs = options.windowMs * windowShare
  const series = services.map((service) => ({ service, points: [] as Point[] }))
  const perfect: Point[] = []
  for (const [step, load] of loads.entries()) {
    const plans = Array.from({ length: options.rounds }, (_, seed) =>
      planArrivals({ load, names, windowMs, seed }),
    )
    perfect.push(summarizeCalls(load, plans.map(simulatePerfectLock)))
    for (const { service, points } of series) {
      if (points.some(isSaturated)) continue
      const calls: Calls[] = []
      for (const plan of plans) calls.push(...(await service.run(plan, windowMs)))
      const point = summarizeCalls(load, calls)
      points.push(point)
      const outcome = `p50 ${point.p50Ms} ms, p99 ${point.p99Ms} ms${isSaturated(point) ? ', saturated' : ''}`
      console.error(
        `  ${title}, ${load} calls/s (${step + 1} of ${loads.length}), ${service.library} ${outcome}`,
      )
    }
  }
  const libraries = series.map(({ service, points }) => ({ name: service.library, points }))
  return { libraries, perfect }
}
