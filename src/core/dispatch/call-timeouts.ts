/** Applies `progress-tracker.ts` and `reset-policy.ts` to all calls, with one timer. */

import type { Backend } from '../../contract.ts'
import {
  addMs,
  DISTANT_PAST,
  latest,
  msBetween,
  NEVER,
  type TimeoutInstant,
} from '../../runtime/instant.ts'
import type { TimerHandle, TimerQueue } from '../../runtime/timer-queue.ts'
import type { LinkedList } from '../../util/linked-list.ts'
import type { CallQueue } from './call-queue.ts'
import { PendingCall } from './call.ts'
import { type CallRecord, MIN_SILENCE_MS, type ProgressTracker } from './progress-tracker.ts'
import type { ResetPolicy } from './reset-policy.ts'

/** The check pauses for a millisecond per this many calls in flight, which bounds its CPU use. */
const WATCHED_CALLS_PER_MS = 20

interface CallTimeoutsDeps {
  readonly backend: Pick<Backend, 'getActivity' | 'resetConnections'>
  readonly timers: TimerQueue<'timeout'>
  readonly progress: ProgressTracker
  readonly resets: ResetPolicy
  readonly queue: CallQueue
  readonly inFlight: LinkedList<PendingCall>
  readonly requestTimeoutMs: number
}

/** The outcome of one check, on which the dispatcher acts. */
export interface Findings {
  /** Why the backend's connections were reset, if they were. */
  readonly resetError: Error | undefined
  /** A read to send outside the window, because the server is silent while calls are queued. */
  readonly ping: PendingCall | undefined
  /** These calls are settled, but their handlers have not been told. */
  readonly timedOut: readonly PendingCall[]
}

export class CallTimeouts {
  readonly #deps: CallTimeoutsDeps
  readonly #onChecked: (findings: Findings, now: TimeoutInstant) => void
  #timeoutTimer: TimerHandle | undefined
  #checkAt: TimeoutInstant = NEVER
  #pausedUntil: TimeoutInstant = DISTANT_PAST

  constructor(
    deps: CallTimeoutsDeps,
    onChecked: (findings: Findings, now: TimeoutInstant) => void,
  ) {
    this.#deps = deps
    this.#onChecked = onChecked
  }

  getTimeoutMs(call: PendingCall): number {
    return call.handler.timeoutMs ?? this.#deps.requestTimeoutMs
  }

  getWithinMs(call: PendingCall): number {
    return call.handler.withinMs ?? this.getTimeoutMs(call)
  }

  scheduleCheck(dueAt: TimeoutInstant): void {
    const at = latest(dueAt, this.#pausedUntil)
    if (at >= this.#checkAt) return
    this.#timeoutTimer?.cancel()
    this.#checkAt = at
    this.#timeoutTimer = this.#deps.timers.scheduleAt(at, () => this.#check())
  }

  /** Visits only the calls in flight and the head of the backlog. */
  #check(): void {
    const { backend, timers, progress, queue, inFlight } = this.#deps
    const now = timers.now()
    this.#checkAt = NEVER
    const pauseMs = Math.floor(inFlight.size / WATCHED_CALLS_PER_MS)
    this.#pausedUntil = addMs(now, Math.min(pauseMs, MIN_SILENCE_MS))
    progress.applyRecentProgress(inFlight, backend.getActivity?.()?.slowReply, now)
    if (inFlight.size + queue.size === 0) return
    this.scheduleCheck(addMs(now, MIN_SILENCE_MS))
    const resetError = this.#resetIfSilent(now)
    const timedOut = [...this.#expireInFlight(now), ...this.#expireBacklog(now)]
    this.#onChecked({ resetError, ping: this.#createPingIfSilent(now), timedOut }, now)
  }

  /** Whether `at` has been reached. If not, makes sure that the check runs then. */
  #isDue(at: TimeoutInstant, now: TimeoutInstant): boolean {
    if (at > now) this.scheduleCheck(at)
    return at <= now
  }

  #resetIfSilent(now: TimeoutInstant): Error | undefined {
    const { backend, resets, inFlight } = this.#deps
    if (!backend.resetConnections) return undefined
    let cause: CallRecord | undefined
    let shortestIdleMs = Infinity
    for (const call of inFlight) {
      if (!call.command) continue
      const idleMs = resets.getDelayMs(this.getWithinMs(call), now)
      const isDue = this.#isDue(resets.getResetAt(call.record, idleMs), now)
      if (isDue && idleMs < shortestIdleMs) {
        cause = call.record
        shortestIdleMs = idleMs
      }
    }
    const reason = cause && resets.resetIfDead(cause, shortestIdleMs, now)
    return reason instanceof Error ? reason : undefined
  }

  #expireInFlight(now: TimeoutInstant): PendingCall[] {
    const { progress, queue, inFlight, requestTimeoutMs } = this.#deps
    const timedOut: PendingCall[] = []
    for (const call of inFlight) {
      const { record } = call
      if (call.isSettled) {
        // A call that has timed out is watched for a while, because it can still justify a reset.
        const isObsolete = msBetween(record.transmittedAt, now) > 2 * requestTimeoutMs
        if (isObsolete) inFlight.remove(call.inFlightNode)
      } else if (this.#isDue(progress.getTimeoutAt(record, this.getTimeoutMs(call)), now)) {
        queue.settle(call)
        timedOut.push(call)
      } else if (progress.isStuck(record)) {
        // A hung shard or a blocked row must not use up the window.
        queue.freeSlot(call)
      }
    }
    return timedOut
  }

  #expireBacklog(now: TimeoutInstant): PendingCall[] {
    const { progress, queue } = this.#deps
    const timedOut: PendingCall[] = []
    for (let call = queue.oldest; call; call = queue.oldest) {
      if (!this.#isDue(progress.getQueueTimeoutAt(call.record), now)) break
      queue.settle(call)
      timedOut.push(call)
    }
    return timedOut
  }

  #createPingIfSilent(now: TimeoutInstant): PendingCall | undefined {
    const { progress, queue } = this.#deps
    const ping = queue.oldest && progress.takePing(queue.oldest.record, now)
    if (!ping) return undefined
    const handler = {
      priority: 'urgent',
      // A dead connection must be replaced in time for the most urgent renewal.
      withinMs: queue.mostUrgentRenewal?.handler.timeoutMs,
      onResult: () => this.scheduleCheck(now),
      // The queued calls report a failure to their callers.
      onError() {},
      onTimeout() {},
    } as const
    return new PendingCall(ping, handler, now)
  }
}
