/**
 * Adds phases in which the server answers all clients late. Unlike with one late message, a resend
 * and a new connection are then just as slow.
 */

import { MAX_MESSAGE_DELAY_MS, type Plan, type SlowReplies } from './plan.ts'
import { Random } from './random.ts'
import { FIRST_SIZED_SEED } from './size-scale.ts'

const STREAM_ID = 13_000
const RATE = 0.15

export function withSlowReplies(plan: Plan): Plan {
  const { seed, faultsUntilMs, processes, allowance } = plan
  const random = new Random(seed, STREAM_ID)
  if (seed < FIRST_SIZED_SEED || faultsUntilMs === 0 || !random.chance(RATE)) return plan
  // These plans test how soon a holder on a healthy network notices a data loss.
  const hasDataLoss =
    allowance.removalNoticeMs !== undefined || plan.faults.some(({ kind }) => kind === 'forget')
  if (processes.length === 0 || hasDataLoss) return plan
  const { requestTimeoutMs } = random.pick(processes)
  const maxDelayMs = Math.min(1.5 * requestTimeoutMs, MAX_MESSAGE_DELAY_MS)
  const phases = Array.from({ length: random.integer(1, 2) }, (): SlowReplies => ({
    kind: 'slow-replies',
    // Most tasks run early.
    atMs: faultsUntilMs * random.next() ** 2,
    forMs: requestTimeoutMs * random.between(0.5, 8),
    byMs: maxDelayMs * random.next() ** 2,
  }))
  return { ...plan, faults: [...plan.faults, ...phases] }
}
