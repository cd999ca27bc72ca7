/** Describes one schedule of a job whose replicas and server restart. It is plain data. */

import { MINUTE_MS } from '../../../src/util/time-units.ts'

/** Times are milliseconds since the start of the schedule, which is also an occurrence. */
export interface RestartPlan {
  readonly replicas: readonly string[]
  readonly attempts: number
  readonly backoffMs: number
  readonly failureRate: number
  /** The share of the runs in the middle of which their client is closed. */
  readonly shutdownRate: number
  /** The longest time that a function needs to stop after its signal has aborted. */
  readonly maxStopMs: number
  /** The longest time until a process that has ended is replaced. */
  readonly maxDownMs: number
  /** The event that follows a loss of data. There is none if an operator has deleted the keys. */
  readonly lossEvent: 'new-server' | 'resync' | 'none'
  readonly hasNotifications: boolean
  /** Without one, as on etcd, each process goes by its own clock. */
  readonly hasServerClock: boolean
  readonly steps: readonly Step[]
}

export type Step = { readonly at: number } & (
  | { readonly kind: 'close' | 'crash'; readonly replica: string }
  | { readonly kind: 'partition'; readonly replica: string; readonly forMs: number }
  | { readonly kind: 'pauseJob' | 'resumeJob' | 'removeJob' }
  /** A rollback returns to the latest snapshot. */
  | { readonly kind: 'snapshot' | 'rollback' | 'flush' }
)

export const PERIOD_MS: number = 10 * MINUTE_MS
/** Between two occurrences, so that all replicas agree on which one is the first. */
export const DEPLOYED_AT: number = PERIOD_MS / 2
export const DURATION_MS: number = 5 * PERIOD_MS
export const MAX_RUN_MS = 20_000
/** The most that the clock of a process is off. */
export const MAX_SKEW_MS = 1000
