/**
 * Generates a CAS store's plan from a seed: a single-server plan whose messages are reads and
 * writes.
 */
import { singlePlanOf, withJumps } from '../memory/plan.ts'
import type { FaultPlan, Plan } from '../plan.ts'

const TIMEOUT_MS = 60
const MAX_CLOCK_SKEW_MS = 100
/** The wire classifies a read as `join` and a write as `renew`. */
const VERBS = { leave: 'renew' } as const

export function registerPlanOf(seed: number): Plan {
  const plan = singlePlanOf(seed)
  const { site, allowance } = plan
  if (site.kind !== 'memory') throw new Error('a plan of a single coordinator')
  const faults = plan.faults.flatMap((fault): FaultPlan[] => {
    if (fault.kind !== 'message') return [fault]
    if (fault.does === 'evict-again') return []
    return [{ ...fault, op: VERBS[fault.op as keyof typeof VERBS] ?? fault.op }]
  })
  const maxClockSkewMs = seed % 4 > 1 ? MAX_CLOCK_SKEW_MS : 0
  return {
    ...plan,
    site: {
      ...site,
      isDocumentStore: true,
      databaseTimeoutMs: TIMEOUT_MS,
      databaseWatches: seed % 2 === 0,
      databaseBatches: seed % 3 > 0,
      maxClockSkewMs,
    },
    // Under contention a command may take several round trips.
    processes: plan.processes.map((each) => ({
      ...each,
      requestTimeoutMs: 20 * each.requestTimeoutMs,
    })),
    // Only one clock may be wrong at a time.
    faults: maxClockSkewMs > 0 ? faults : withJumps({ ...plan, faults }),
    allowance: {
      ...allowance,
      wakeupMs: undefined,
      healMs: 4 * TIMEOUT_MS,
      claimTimeoutMs: 4 * TIMEOUT_MS,
      noticeMs: 2 * TIMEOUT_MS,
      requestWays: 40,
      leaveWays: 80,
      leaveMs: 4 * TIMEOUT_MS + maxClockSkewMs,
    },
  }
}
