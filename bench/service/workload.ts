/** The workload of the service benchmark: calls that arrive whether or not earlier ones are done. */

import { setTimeout as sleep } from 'node:timers/promises'
import { hostNow } from '../../test/harness/clocks/host-clock.ts'
import { createRandom } from '../../test/harness/random.ts'
import type { CriticalSection } from '../lib/exclusion.ts'
import type { Contestant, Locker } from '../peers/shared/speed.ts'

export const PROCESSES = 3
export const ROUND_TRIP_MS = 1
const WORK_MS = { min: 2, max: 10 }

/**
 * Loads are in calls per second. The most frequent of 1,000 names gets 13% of the calls, so both
 * workloads end near the 143 calls per second that a perfect lock can serve on one name. The second
 * one collects samples faster, and so runs for only a share of the window.
 */
export const WORKLOADS = {
  'one-name': { title: 'one name', names: 1, loads: [20, 40, 60, 80, 100, 120], windowShare: 1 },
  zipf: { title: '1,000 names', names: 1000, loads: [100, 200, 400, 800], windowShare: 0.5 },
} as const

export type Workload = keyof typeof WORKLOADS

export interface Arrival {
  /** The time since the start of the window. */
  readonly offsetMs: number
  readonly processIndex: number
  readonly name: string
  readonly holdMs: number
}

export interface Traffic {
  /** Calls per second. */
  readonly load: number
  readonly names: number
  readonly windowMs: number
  readonly seed: number
}

/** The job of one process. The points in time are on the host's clock. */
export interface ServiceJob {
  readonly arrivals: readonly Arrival[]
  readonly startAt: number
  readonly cutOffAt: number
}

export interface Calls {
  /** For each arrival, the time from its planned start to the end of its release, or the cut-off. */
  readonly latenciesMs: readonly number[]
  /** The number of calls that had failed, or were still pending, at the cut-off. */
  readonly unfinished: number
}

export interface ServiceReply extends Calls {
  readonly sections: readonly CriticalSection[]
  readonly firstError?: string | undefined
}

/** Plans Poisson arrivals, in order. The frequency of the nth name is proportional to 1/n (Zipf). */
export function planArrivals({ load, names, windowMs, seed }: Traffic): Arrival[] {
  const random = createRandom(load, names, seed)
  let totalWeight = 0
  const bounds = Array.from({ length: names }, (_, rank) => (totalWeight += 1 / (rank + 1)))
  // Sorted uniform times are a Poisson process that has exactly the expected number of arrivals.
  return Array.from({ length: Math.ceil((load * windowMs) / 1000) }, () => {
    const draw = random() * totalWeight
    return {
      offsetMs: random() * windowMs,
      processIndex: Math.floor(random() * PROCESSES),
      name: String(bounds.findIndex((bound) => bound > draw)),
      holdMs: WORK_MS.min + Math.floor(random() * (WORK_MS.max - WORK_MS.min + 1)),
    }
  }).sort((a, b) => a.offsetMs - b.offsetMs)
}

/**
 * Calculates the latencies of a FIFO lock on a server that needs no time. The lock is taken while
 * the grant travels to the holder, during the work, and while the release travels back.
 */
export function simulatePerfectLock(arrivals: readonly Arrival[]): Calls {
  const oneWayMs = ROUND_TRIP_MS / 2
  const takenUntil = new Map<string, number>()
  const latenciesMs = arrivals.map(({ offsetMs, name, holdMs }) => {
    const grantedAt = Math.max(offsetMs + oneWayMs, takenUntil.get(name) ?? 0)
    const releasedAt = grantedAt + holdMs + ROUND_TRIP_MS
    takenUntil.set(name, releasedAt)
    return releasedAt + oneWayMs - offsetMs
  })
  return { latenciesMs, unfinished: 0 }
}

/**
 * Makes the calls of one process. Latency counts from the planned arrival, so a process that falls
 * behind cannot hide its delay (coordinated omission). bench/go/etcd-mutex does the same in Go.
 */
export async function serveArrivals(
  contestant: Pick<Contestant, 'locker'>,
  { arrivals, startAt, cutOffAt }: ServiceJob,
): Promise<ServiceReply> {
  const latenciesMs = arrivals.map(({ offsetMs }) => cutOffAt - startAt - offsetMs)
  const sections: CriticalSection[] = []
  let unfinished = arrivals.length
  let firstError: string | undefined
  const calls = arrivals.map(async ({ offsetMs, name, holdMs }, index) => {
    const plannedAt = startAt + offsetMs
    // A timer can fire up to a millisecond early.
    while (hostNow() < plannedAt) await sleep(plannedAt - hostNow())
    try {
      await runLocked(contestant.locker(name), async () => {
        const grantedAt = hostNow()
        await sleep(holdMs)
        sections.push({ name, grantedAt, endedAt: hostNow() })
      })
      latenciesMs[index] = hostNow() - plannedAt
      unfinished -= 1
    } catch (error) {
      firstError ??= String(error)
    }
  })
  const cutOff = sleep(Math.max(0, cutOffAt - hostNow()), undefined, { ref: false })
  await Promise.race([Promise.all(calls), cutOff])
  return { latenciesMs, unfinished, sections, firstError }
}

async function runLocked(locker: Locker, work: () => Promise<void>): Promise<void> {
  if (locker.run) return locker.run(work)
  const held = await locker.acquire()
  await work()
  await locker.release(held)
}
