/** The workload of the contention benchmark: callers that acquire, hold and release in a loop. */

import { setTimeout as sleep } from 'node:timers/promises'
import { hostNow } from '../../test/harness/clocks/host-clock.ts'
import type { CriticalSection } from '../lib/exclusion.ts'
import { getPercentile, round } from '../lib/statistics.ts'
import type { Locker } from '../peers/shared/speed.ts'

/**
 * How long the remaining waiters have to leave after the window. A caller that is in a longer
 * backoff takes the lock once during the next turn, which uses another name.
 */
const DRAIN_MS = 300

export interface Loop {
  readonly name: string
  /** The number of concurrent callers. */
  readonly count: number
  readonly holdMs: number
  /** When the window opens, on the host's clock. All processes get the same time. */
  readonly startAt: number
  /** The length of the window. */
  readonly ms: number
}

export interface Waits {
  /** The wait of each call that was granted the lock within the window. */
  readonly grantedMs: readonly number[]
  /** How long the other calls had waited when the window ended. */
  readonly openMs: readonly number[]
}

export interface LoopResult extends Waits {
  readonly sections: readonly CriticalSection[]
}

/** The result of one window, for all processes. */
export interface Sample {
  /** Grants per second. */
  readonly rate: number
  readonly p50Ms: number
  readonly p99Ms: number
  readonly longestMs: number
}

/** Runs the callers of one process. bench/go/etcd-mutex and bench/java do the same. */
export async function runLoop(
  locker: Locker,
  { name, count, holdMs, startAt, ms }: Loop,
): Promise<LoopResult> {
  const endAt = startAt + ms
  // A timer can fire a millisecond early.
  for (let now = hostNow(); now < startAt; now = hostNow()) await sleep(startAt - now)
  const grantedMs: number[] = []
  const sections: CriticalSection[] = []
  const waitingSince = new Map<number, number>()
  const callers = Array.from({ length: count }, async (_, caller) => {
    for (let calledAt = hostNow(); calledAt < endAt; calledAt = hostNow()) {
      waitingSince.set(caller, calledAt)
      const held = await locker.acquire()
      const grantedAt = hostNow()
      if (grantedAt < endAt) {
        waitingSince.delete(caller)
        grantedMs.push(grantedAt - calledAt)
        if (holdMs > 0) await sleep(holdMs)
      }
      sections.push({ name, grantedAt, endedAt: hostNow() })
      await locker.release(held)
    }
  })
  await Promise.race([Promise.all(callers), sleep(ms + DRAIN_MS)])
  const openMs = [...waitingSince.values()].map((calledAt) => endAt - calledAt)
  return { grantedMs, openMs, sections }
}

/** Open waits count towards the percentiles, because a starved caller has no other wait. */
export function summarizeWaits(processes: readonly Waits[], windowMs: number): Sample {
  const granted = processes.flatMap(({ grantedMs }) => grantedMs)
  const sorted = [...granted, ...processes.flatMap(({ openMs }) => openMs)].sort((a, b) => a - b)
  return {
    rate: round((granted.length / windowMs) * 1000),
    p50Ms: getPercentile(sorted, 50),
    p99Ms: getPercentile(sorted, 99),
    longestMs: getPercentile(sorted, 100),
  }
}
