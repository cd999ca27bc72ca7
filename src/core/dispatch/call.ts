/** One pending command, queued or in flight: its priority, its handler and its state. */

import type { Command } from '../../contract.ts'
import {
  DISTANT_PAST,
  type LeaseInstant,
  NEVER,
  type TimeoutInstant,
} from '../../runtime/instant.ts'
import type { HeapNode } from '../../util/heap.ts'
import type { ListNode } from '../../util/linked-list.ts'
import { type CallRecord, createCallRecord } from './progress-tracker.ts'
import type { ShardedCall } from './shard-breaker.ts'

/**
 * Keeping a lock comes before getting one. The first two priorities each have a window of their
 * own. The other two take turns, and are sent only while the total in flight is below one window.
 *
 * - `renewal`: renewals of held locks, earliest deadline first
 * - `urgent`: releases, claims of granted locks, and data-loss probes, earliest deadline first
 * - `background`: routine renewals of waiters, polls, and retried cancellations
 * - `normal`: acquisitions and reads
 */
export type Priority = 'renewal' | 'urgent' | 'background' | 'normal'

export interface CallOptions {
  readonly priority: Priority
  /** Orders the calls of one priority, earliest first. */
  readonly deadline?: LeaseInstant | undefined
  /** How soon the result is needed. A silent connection is replaced after a part of this time. */
  readonly withinMs?: number | undefined
  /** Replaces `requestTimeoutMs` once the call is in flight. */
  readonly timeoutMs?: number
}

export interface CallHandler<R> extends CallOptions {
  /** Whether it must not add to an overload. See `pacer.ts`. */
  readonly isPaced?: boolean | undefined
  /** @param sentAt - When the command was first sent. */
  onResult(result: R, sentAt: LeaseInstant): void
  onError(error: unknown): void
  /** If the command was sent, `onResult` or `onError` may still follow. */
  onTimeout(): void
}

/** A submitted command. */
export interface Call {
  /** Whether the backend has received it. If not, `cancel` withdraws it without a trace. */
  readonly wasSent: boolean
  /** Whether it is waiting for a slot, or for an earlier release. */
  readonly isQueued: boolean
  /** Whether a copy on a connection that has ended, or is silent, may still reach the server. */
  readonly wasInterrupted: boolean
}

export type Work = Command | (() => Promise<unknown>)

export class PendingCall implements Call, ShardedCall {
  readonly work: Work
  readonly command: Command | undefined
  readonly handler: CallHandler<unknown>
  readonly record: CallRecord
  /** When it was first sent. */
  sentAt: LeaseInstant = NEVER
  /** Its places in the queue of its priority and in the backlog, if it had to wait. */
  queueNode: HeapNode<PendingCall, LeaseInstant> | undefined
  backlogNode: ListNode<PendingCall> | undefined
  inFlightNode: ListNode<PendingCall> | undefined
  shard: ShardedCall['shard']
  hasSlot = false
  /** How many other commands were in flight when it was last sent. */
  aheadCount = 0
  /** Whether it has been answered, has timed out, or was withdrawn. */
  isSettled = false
  /** A failure before this time is final. */
  mayResendAt: TimeoutInstant = DISTANT_PAST
  wasInterrupted = false

  constructor(work: Work, handler: CallHandler<unknown>, submittedAt: TimeoutInstant) {
    this.work = work
    this.command = typeof work === 'function' ? undefined : work
    this.handler = handler
    this.record = createCallRecord(this.command, submittedAt)
  }

  get wasSent(): boolean {
    return this.sentAt < NEVER
  }

  get isQueued(): boolean {
    return this.backlogNode?.isLinked === true
  }
}
