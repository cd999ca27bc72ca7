/** What the generators of one swarm plan share, and what they need to know about a server. */

import type { MessageKind, Plan, TimedFault } from '../plan.ts'
import type { Random } from '../random.ts'

export interface Swarm {
  readonly random: Random
  /** The workloads, options and kinds of faults that are switched on. */
  readonly features: ReadonlySet<string>
  /** An ordinary plan for the same server, which supplies the network and the time allowance. */
  readonly base: Plan
  readonly names: readonly string[]
  readonly ttlMs: number
  readonly roundTripMs: number
  /** 0 if the plan has no faults. */
  readonly faultsUntilMs: number
}

export interface SwarmServer {
  readonly generateBasePlan: (seed: number) => Plan
  /** The messages that its backend sends. A repeated kind is chosen more often. */
  readonly messageKinds: readonly MessageKind[]
  /** Settings of its backend, which are switched on like other features. */
  readonly options?: readonly string[]
  /** Returns the kinds of server faults that the guarantees cover, given these features. */
  readonly listFaultKinds: (features: ReadonlySet<string>, base: Plan) => readonly string[]
  /** Generates a fault of one of those kinds, other than `clock`. Its time is replaced. */
  readonly generateFault?: (kind: string, swarm: Swarm) => TimedFault
  /** Adapts the finished plan, for example to `options`. */
  readonly adaptPlan?: (plan: Plan, swarm: Swarm) => Plan
}

/** Draws a duration on the scale of either a round trip or a lease. */
export function drawMs({ random, roundTripMs, ttlMs }: Swarm): number {
  return random.between(0, random.pick([4 * roundTripMs, 1.3 * ttlMs]))
}

/** Decides whether to use a feature this time. One that is switched on is used often. */
export function uses({ random, features }: Swarm, feature: string): boolean {
  return features.has(feature) && random.chance(0.6)
}

export function hasJobs(features: ReadonlySet<string>): boolean {
  return features.has('job') || features.has('scheduler')
}
