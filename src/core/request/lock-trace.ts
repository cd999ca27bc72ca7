/**
 * The interface between an acquisition and a tracer such as `holdfast/otel`.
 *
 * The two meet on a diagnostics channel, so the core imports no tracing library, and a tracer also
 * sees other copies of this package. Fields and methods may therefore be added, but never changed.
 */

import { type Channel, channel } from 'node:diagnostics_channel'

/** Receives a {@link TracedCall} at the start of each acquisition, in the caller's context. */
export const traceChannel: Channel = channel('holdfast:trace')

/** One call that acquires one or several locks. */
export interface TracedCall {
  /** The names in sorted order, without the client's prefix. */
  readonly lockNames: readonly string[]
  readonly kind: string
  readonly mode: string
  readonly isDetached: boolean
  /** Set by the subscriber that traces this call. */
  trace: LockTrace | undefined
  /** Set instead if the tracer has thrown. A subscriber that throws would end the process. */
  startError?: unknown
}

/** A holder that was in the way of a traced call. */
export interface Blocker {
  readonly lockName: string
  /** From the holder's metadata. It is untrusted, because another client wrote it. */
  readonly traceparent: string
  /** Unknown for a try, whose rejection has only the holder's metadata. */
  readonly fencingToken?: number
}

/** Follows one call from its start until its lease has ended. */
export interface LockTrace {
  /**
   * The W3C Trace Context that is stored with the request, so that the callers it blocks can refer
   * to it. If `undefined`, the call is not sampled, and its own blockers are not looked up either.
   */
  readonly traceparent: string | undefined
  /** May be called repeatedly for the same holder. */
  onBlocked(blocker: Blocker): void
  onFailed(failure: AcquireFailure): void
  /** @param fencingTokens - In the order of {@link TracedCall.lockNames}. */
  onGranted(fencingTokens: readonly bigint[], hasWaited: boolean): void
  /**
   * Called once, when the lease is lost or its release has completed. Never called for a detached
   * lease.
   *
   * @param outcome - A `ReleaseOutcome`.
   */
  onEnded(outcome: string, lossReason?: string): void
  /** Calls the critical section, with the span of the lease as the active span. */
  runCriticalSection<T>(fn: () => T): T
}

/** Why a call got no lock, as in the event `holdfast:acquire-failed`. */
export interface AcquireFailure {
  readonly code: string
  readonly outcome: 'busy' | 'shed' | 'timeout' | 'aborted' | 'error'
}
