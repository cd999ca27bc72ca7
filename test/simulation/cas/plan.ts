/**
 * Generates a CAS store's plan from a seed: a single-server plan whose messages are reads and
 * writes.
 */

import { generateSingleServerPlan, withClockJumps } from '../memory/plan.ts'
import type { Plan, TimeAllowance } from '../plan.ts'

const TIMEOUT_MS = 60
const MAX_CLOCK_SKEW_MS = 100

export function generateCasPlan(seed: number): Plan {
  const plan = generateSingleServerPlan(seed)
  const { server, allowance } = plan
  if (server.kind !== 'memory') throw new Error('expected a single-server plan')
  // A late copy of a write has an old version, so it cannot restore an evicted request.
  const faults = plan.faults.filter(
    (fault) => fault.kind !== 'message' || fault.effect !== 'evict-again',
  )
  const maxClockSkewMs = seed % 4 > 1 ? MAX_CLOCK_SKEW_MS : 0
  const storePlan: Plan = {
    ...plan,
    server: {
      ...server,
      isDocumentStore: true,
      databaseTimeoutMs: TIMEOUT_MS,
      databaseWatches: seed % 2 === 0,
      databaseBatches: seed % 3 > 0,
      maxClockSkewMs,
    },
    // Under contention a command may take several round trips.
    processes: plan.processes.map((process) => ({
      ...process,
      requestTimeoutMs: 20 * process.requestTimeoutMs,
    })),
    faults,
    allowance: { ...allowance, ...getStoreAllowance(TIMEOUT_MS, maxClockSkewMs) },
  }
  // Only one clock may be wrong at a time.
  return maxClockSkewMs > 0 ? storePlan : withClockJumps(storePlan)
}

/** Returns the extra time that a store with this reply timeout may take. */
export function getStoreAllowance(timeoutMs: number, maxClockSkewMs = 0): TimeAllowance {
  return {
    wakeupMs: undefined,
    healMs: 4 * timeoutMs,
    claimTimeoutMs: 4 * timeoutMs,
    noticeMs: 2 * timeoutMs,
    requestRoundTrips: 40,
    releaseRoundTrips: 80,
    releaseMs: 4 * timeoutMs + maxClockSkewMs,
  }
}
