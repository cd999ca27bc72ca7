/**
 * Publishes lock events on `node:diagnostics_channel`, where metrics and tracing subscribe. An
 * event without subscribers is not even created.
 */
import type { Channel, TracingChannel } from 'node:diagnostics_channel'
import { channel, tracingChannel } from 'node:diagnostics_channel'
import type { LossReason } from '../errors.ts'
import { withToJson } from '../util/json.ts'
import type { ReleaseOutcome } from './release-outcome.ts'
import type { Participant } from '../admin/inspect.ts'

export interface LockEventFields {
  readonly name: string
  /** The kind of queue: `lock`, `permits` or `election`. */
  readonly kind: string
}

export interface LeaseEventFields extends LockEventFields {
  readonly fencingToken: bigint
  /** The number of the lease in this process. The events of one lease share it. */
  readonly leaseId: number
}

export interface HoldfastEvents {
  /** A caller has to wait, and has a place in the queue. */
  'holdfast:queued': LockEventFields & { readonly fencingToken: bigint; readonly ahead: number }
  /**
   * A caller has been waiting for 5 s; then for every minute. `text` says for whom, or that the server does not answer. You can show it as it is.
   * It may have several lines. Without a listener, the first one for each name is a warning.
   */
  'holdfast:slow-acquire': LockEventFields & {
    readonly waitedMs: number
    readonly message: string
    readonly holders: readonly Participant[]
    /** The place among `waiters`. These two are missing if the server does not answer. */
    readonly position?: number
    readonly waiters?: number
  }
  /** The server has not answered a caller for `silentMs`. `text` says why. Published for each request that fails. */
  'holdfast:unavailable': LockEventFields & {
    readonly unavailableMs: number
    readonly message: string
  }
  /** The lock was granted. */
  'holdfast:acquire': LeaseEventFields & { readonly waitedMs: number }
  /** The caller did not get the lock. `code` is that of the error, or the name of the reason with which the caller aborted. */
  'holdfast:acquire-failed': LockEventFields & { readonly waitedMs: number; readonly code: string }
  /** A renewal was answered. */
  'holdfast:renew': LeaseEventFields & { readonly remainingMs: number }
  /** A renewal was not answered, so nobody knows whether the lease still exists. */
  'holdfast:suspended': LeaseEventFields & { readonly remainingMs: number; readonly error: unknown }
  'holdfast:lost': LeaseEventFields & { readonly heldMs: number; readonly reason: LossReason }
  'holdfast:release': LeaseEventFields & {
    readonly heldMs: number
    readonly outcome: ReleaseOutcome
  }
}

export const channels: { readonly [K in keyof HoldfastEvents]: Channel } = {
  'holdfast:queued': channel('holdfast:queued'),
  'holdfast:slow-acquire': channel('holdfast:slow-acquire'),
  'holdfast:unavailable': channel('holdfast:unavailable'),
  'holdfast:acquire': channel('holdfast:acquire'),
  'holdfast:acquire-failed': channel('holdfast:acquire-failed'),
  'holdfast:renew': channel('holdfast:renew'),
  'holdfast:suspended': channel('holdfast:suspended'),
  'holdfast:lost': channel('holdfast:lost'),
  'holdfast:release': channel('holdfast:release'),
}

/** Publishes an event. `createPayload` is only called if the channel has subscribers. */
export function emit<K extends keyof HoldfastEvents>(
  event: K,
  createPayload: () => HoldfastEvents[K],
): void {
  const target = channels[event]
  if (target.hasSubscribers) target.publish(withToJson(createPayload()))
}

/** Traces each acquisition, from the call until the grant or failure. */
export const acquisitions: TracingChannel<object, LockEventFields> =
  tracingChannel('holdfast:acquire')
