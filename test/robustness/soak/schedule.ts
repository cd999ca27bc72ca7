/**
 * A run consists of identical cycles: load, drain, idle time and one sample. A cycle has a fixed
 * number of scenarios, so a busy machine makes the run longer but leaves the samples comparable.
 */

/** The idle time before a sample. The etcd backend keeps an unused watch for one second. */
export const SETTLE_MS = 1500
const MIN_CYCLE_MS = 2000
const MAX_CYCLE_MS = 60_000
/** The verdict needs a warm-up, a baseline and an end. */
export const MIN_DURATION_MS: number = 6 * MIN_CYCLE_MS

export interface Schedule {
  readonly cycleCount: number
  readonly cycleMs: number
  /** The time between the starts of two scenarios of the steady load. */
  readonly intervalMs: number
  /** The number of scenarios that each client starts at that interval, per cycle. */
  readonly steadyCount: number
  /** The number of scenarios that each client starts at once, per cycle. */
  readonly burstCount: number
}

/** @param rate - The steady load of each client, in scenarios per second. */
export function createSchedule(durationMs: number, rate: number): Schedule {
  const cycleMs = Math.min(Math.max(durationMs / 10, MIN_CYCLE_MS), MAX_CYCLE_MS)
  const intervalMs = 1000 / rate
  const steadyCount = Math.ceil((cycleMs - SETTLE_MS) / intervalMs)
  return {
    cycleCount: Math.round(durationMs / cycleMs),
    cycleMs,
    intervalMs,
    steadyCount,
    burstCount: Math.ceil(steadyCount / 5),
  }
}
