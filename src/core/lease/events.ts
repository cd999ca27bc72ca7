/**
 * Publishes lock events on `node:diagnostics_channel`, where metrics and tracing subscribe. An
 * event without subscribers is not even created.
 */

import {
  type Channel,
  channel,
  type TracingChannel,
  tracingChannel,
} from 'node:diagnostics_channel'
import type { LossReason } from '../../errors/errors.ts'
import type { AsyncContext } from '../../runtime/async-context.ts'
import { withToJson } from '../../util/json.ts'
import type { Participant } from '../request/owner-info.ts'
import type { ReleaseOutcome } from './held-lock.ts'

/** The fields of every event. */
export interface LockEventFields {
  /** The lock name, without the client's prefix. */
  readonly lockName: string
  /** The kind of primitive: `lock`, `semaphore` or `election`. */
  readonly kind: string
}

/** The fields of every event about a granted lease. */
export interface LeaseEventFields extends LockEventFields {
  /** The fencing token of the lease. */
  readonly fencingToken: bigint
  /** Identifies the lease within this process, to correlate its events. */
  readonly leaseId: number
}

/** The payload of the event `holdfast:job`. */
export interface JobEvent {
  /** The job's name, which is also the name of its lock, without the client's prefix. */
  readonly lockName: string
  /**
   * What happened in this process.
   *
   * - `'started'`, `'succeeded'`, `'failed'`: an attempt. A crash is reported as `'failed'` by the
   *   one replica that records it.
   * - `'missed'`: a job has found an occurrence without any attempt, for which it is now too
   *   late. Several replicas may report the same one.
   * - `'skipped'`: `run()` did not start the function, or a started job has learned a new `dueAt`
   *   or `pausedAt`, as when it starts and after another replica's success.
   * - `'overdue'`: see {@link JobRun.isOverdue}. At most once per run and occurrence.
   */
  readonly type: 'started' | 'succeeded' | 'failed' | 'missed' | 'skipped' | 'overdue'
  /** When the latest success of any replica finished, as far as this process knows. */
  readonly lastSuccessAt: Date | undefined
  /** See {@link JobStatus.dueAt}. `undefined` until this process has reached the server. */
  readonly dueAt: Date | undefined
  /** When an operator paused the job, or `undefined` if it is not paused. */
  readonly pausedAt: Date | undefined
}

/**
 * The payload of each event, by the name that `subscribe` and `node:diagnostics_channel` take.
 *
 * @example
 * ```ts
 * import type { HoldfastEvents } from 'holdfast'
 * import { subscribe } from 'holdfast'
 *
 * function logLoss({ lockName, reason }: HoldfastEvents['holdfast:lost']): void {
 *   console.error(`lost ${lockName}: ${reason}`)
 * }
 * subscribe('holdfast:lost', logLoss)
 * ```
 */
export interface HoldfastEvents {
  /**
   * The caller was queued behind `ahead` others. `fencingToken` is `undefined` if it waits in this
   * client's local queue, because the client has used all its places in the server's queue.
   */
  'holdfast:queued': LockEventFields & {
    readonly fencingToken: bigint | undefined
    readonly ahead: number
  }
  /**
   * A caller has waited 5 s for a lock. The event repeats up to once a minute. `message` names the
   * holder or the outage, may span several lines, and can be shown to users as it is. If this
   * channel has no subscriber, an outage, or a wait for a lock without a finite `wait`, is reported
   * as the warning `HOLDFAST_SLOW_ACQUIRE` instead, once an hour for each of up to 100 names.
   */
  'holdfast:slow-acquire': LockEventFields & {
    readonly waitedMs: number
    readonly message: string
    readonly holders: readonly Participant[]
    /**
     * The caller's position in the queue, out of `waiters`. This field and `waiters` are absent if
     * the server is unavailable.
     */
    readonly position?: number
    readonly waiters?: number
  }
  /** A waiter's command failed. The server has been unavailable for `unavailableMs`. */
  'holdfast:unavailable': LockEventFields & {
    readonly unavailableMs: number
    readonly message: string
  }
  /** The lock was granted. No further events follow for a `detached` lease. */
  'holdfast:acquire': LeaseEventFields & { readonly waitedMs: number; readonly detached?: true }
  /**
   * An acquisition failed. `code` is the error's code, or the name of the abort reason. For
   * `LOCK_BUSY`, `outcome` is `'busy'` if `wait` was 0, `'shed'` if `maxWaiters` refused the call,
   * and `'timeout'` if its `wait` ended.
   */
  'holdfast:acquire-failed': LockEventFields & {
    readonly waitedMs: number
    readonly code: string
    readonly outcome: 'busy' | 'shed' | 'timeout' | 'aborted' | 'error'
  }
  /** A renewal succeeded. */
  'holdfast:renew': LeaseEventFields & { readonly remainingMs: number }
  /** A renewal failed. The lease is lost after `remainingMs`, unless a retry succeeds. */
  'holdfast:suspended': LeaseEventFields & { readonly remainingMs: number; readonly error: unknown }
  /** A lease ended before it was released. */
  'holdfast:lost': LeaseEventFields & { readonly heldMs: number; readonly reason: LossReason }
  /** A call of `release()` has completed. */
  'holdfast:release': LeaseEventFields & {
    readonly heldMs: number
    readonly outcome: ReleaseOutcome
  }
  /** A job has started, succeeded or failed, was missed or skipped, or is overdue. */
  'holdfast:job': JobEvent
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
  'holdfast:job': channel('holdfast:job'),
}

/**
 * Publishes an event. `createPayload` is only called if the channel has subscribers.
 *
 * @param context - The async context of the call that the event concerns. Subscribers run in it.
 */
export function emit<K extends keyof HoldfastEvents>(
  event: K,
  context: AsyncContext,
  createPayload: () => HoldfastEvents[K],
): void {
  const target = channels[event]
  if (target.hasSubscribers)
    context.runInAsyncScope(() => target.publish(withToJson(createPayload())))
}

/** Traces each acquisition, from the call until the grant or failure. */
export const acquireTracingChannel: TracingChannel<object, LockEventFields> =
  tracingChannel('holdfast:acquire')

/** A lease without `maxHold`. It ends with the event `holdfast:lost` or `holdfast:release`. */
export interface UnboundedHold extends LeaseEventFields {
  /** Returns the current holding time, which is 0 while a multi-lock waits for other names. */
  readonly readHeldMs: () => number
}

/** Passes each `UnboundedHold` to the metrics. It is not part of the public API. */
export const unboundedHoldChannel: Channel = channel('holdfast:internal:unbounded-hold')

/** Passes the `LockEventFields` of each failed term to the metrics. Not part of the public API. */
export const leaderFailureChannel: Channel = channel('holdfast:internal:leader-failure')

/** The state of one campaign. Other copies of this package share it, so it must never change. */
export interface CampaignStatus {
  readonly name: string
  readonly isLeader: boolean
}

/**
 * At each collection, the metrics publish an array, to which each running campaign adds its
 * `CampaignStatus`. They thus also find campaigns that began earlier. Not part of the public API.
 */
export const campaignStatusChannel: Channel = channel('holdfast:internal:campaign-status')

/** Passes the name of each campaign that an error ends to the metrics. Not part of the public API. */
export const campaignFailureChannel: Channel = channel('holdfast:internal:campaign-failure')
