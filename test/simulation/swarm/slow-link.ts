/**
 * Slows one direction of the links to a CAS store for many messages in a row. A client's timers
 * then fire in the middle of its rounds, and it cannot discard a slow read as an outlier.
 */

import { getStoreAllowance } from '../cas/plan.ts'
import type { MessageFault, Plan, TaskPlan } from '../plan.ts'
import { Random } from '../random.ts'
import type { Swarm } from './swarm.ts'
import { generateTask } from './tasks.ts'

const STREAM_ID = 8700
const RATE = 0.25
/** The store's reads count as `acquire`, and all of its writes as `renew`. */
const SLOW_KINDS = [['acquire'], ['acquire'], ['renew'], ['acquire', 'renew']] as const
/** How many messages of each kind are slow, unless all faults end earlier. */
const MESSAGE_COUNT = 30

/** Adds slow links to some plans, and leaves the others unchanged. */
export function withSlowLinks(plan: Plan, swarm: Swarm): Plan {
  const { features, ttlMs, roundTripMs } = swarm
  const { seed, server, allowance, processes } = plan
  if (server.kind !== 'memory') throw new Error('expected a single-server plan')
  const random = new Random(seed, STREAM_ID)
  if (features.has('calm') || features.has('solo') || !random.chance(RATE)) return plan
  const maxDelayMs = ttlMs / 4
  const faults = processes.flatMap(({ name: process }) => {
    const ms = maxDelayMs * random.between(0.3, 1)
    const effect = random.weighted({ 'late-reply': 4, 'late-request': 1 })
    return random.pick(SLOW_KINDS).flatMap((op) =>
      Array.from({ length: MESSAGE_COUNT }, (_, index): MessageFault => {
        return { kind: 'message', process, op, messageNumber: index + 1, effect, ms }
      }),
    )
  })
  // With the usual timeout, a reply that is slow enough to matter to a lease would be discarded.
  const databaseTimeoutMs = maxDelayMs + 2 * roundTripMs
  // Most races need a handover, and few plans have one before their faults end.
  const contended = { ...swarm, random, names: ['busy'], features: new Set(['mutex', 'together']) }
  const generateLane = (): TaskPlan[] => Array.from({ length: 3 }, () => generateTask(contended))
  return {
    ...plan,
    features: [...(plan.features ?? []), 'slow-link'],
    server: { ...server, databaseTimeoutMs },
    allowance: { ...allowance, ...getStoreAllowance(databaseTimeoutMs, server.maxClockSkewMs) },
    processes: processes.map((each) => ({ ...each, lanes: [...each.lanes, generateLane()] })),
    faults: [...plan.faults, ...faults],
  }
}
