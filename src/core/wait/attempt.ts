/**
 * One request on the server, under one owner token: it is sent, kept alive by polls, and then becomes
 * a lease or is cancelled. It makes no decision for its caller, and outlives a caller that has given
 * up, because a late reply may show that the request is still there.
 *
 * Within an attempt, the dispatcher may resend the `acquire` with the same token.
 */

import type {
  AcquireResult,
  BackendPolicy,
  HeldResult,
  LockRequest,
  RequestRef,
  WaitingResult,
} from '../../contract.ts'
import { isPermanentError } from '../../errors/backoff.ts'
import { UnavailableError } from '../../errors/errors.ts'
import { addMs, earliest, type LeaseInstant, msBetween, NEVER } from '../../runtime/instant.ts'
import type { Timing } from '../../runtime/timing.ts'
import type { Call } from '../dispatch/call.ts'
import type { Dispatcher } from '../dispatch/dispatcher.ts'
import type { Grant } from '../lease/held-lock.ts'
import type { LeaseRenewer, Renewable, RenewalEntry } from '../lease/lease-renewer.ts'
import type { Releaser } from '../lease/releaser.ts'
import type { ResolvedOptions } from '../request/options.ts'
import type { MetadataEncoder } from '../request/owner-metadata.ts'
import { deriveOwnerToken } from '../request/owner-token.ts'
import { CLAIM_TIMEOUT_MS, POLLS_PER_CLAIM_TIMEOUT } from '../request/policy.ts'
import type { Caller } from './caller.ts'
import type { RetryBackoff } from './retry-backoff.ts'

/** A caller that loses its place doubles its claim timeout up to this. */
const MAX_CLAIM_TIMEOUT_MS = 4 * CLAIM_TIMEOUT_MS
/** One loss may be due to a pause. After this many, the client's own load may be the cause. */
const PACED_AFTER_LOST_PLACES = 2
/** A client with more requests than this polls less often, which bounds the cost of idle waiters. */
const MANY_REQUESTS = 1000
/** Such a client stretches its interval by this factor, which keeps it below the claim timeout. */
const RELAXED_POLL_FACTOR = POLLS_PER_CLAIM_TIMEOUT - 1
/** The shortest poll interval of an election's standby, if its backend receives no events. */
const MIN_STANDBY_POLL_MS = 500

export interface AttemptDeps {
  readonly timing: Timing
  readonly dispatcher: Dispatcher
  readonly renewer: LeaseRenewer
  readonly releaser: Releaser
  readonly metadataEncoder: MetadataEncoder
  readonly backend: { readonly kind: string; readonly policy: BackendPolicy }
  readonly limits: {
    readonly requestTimeoutMs: number
    /** See `LockRequest.waiterTtlMs`. */
    readonly waiterTtlMs: number
    /** See `LockRequest.claimTimeoutMs`. */
    readonly claimTimeoutMs: number
  }
}

/** The caller of an attempt. Once the attempt has ended, only `recordContention` is called. */
export interface AttemptOwner {
  readonly options: ResolvedOptions
  readonly caller: Caller
  readonly backoff: RetryBackoff
  /** What is left of its `wait`. */
  readonly remainingMs: number
  recordContention(): void
  handleReply(attempt: Attempt, result: AcquireResult, sentAt: LeaseInstant): void
  /** The `acquire` has failed, or has timed out if `error` is `undefined`. */
  handleNoReply(attempt: Attempt, error: unknown): void
  /** A poll has failed, or has timed out if `error` is `undefined`. The attempt retries it. */
  handlePollFailure(error: unknown): void
  fail(error: unknown): void
}

interface AttemptOptions {
  /** How long the call has waited so far, for all of its names. */
  readonly waitedMs: number
  /** See `OwnerMetadata.isAtWaiterLimit`. */
  readonly isAtWaiterLimit: boolean
  /** How often an earlier request or grant of the caller has expired. */
  readonly lostPlaceCount: number
  /** How soon the caller needs a reply. */
  readonly withinMs: number
}

interface CancelOptions {
  readonly onCancelled?: () => void
  /** Whether the process waits for the reply to the cancellation before it exits. */
  readonly keepsAlive?: boolean
}

export class Attempt implements Renewable {
  readonly ref: RequestRef
  readonly priority = 'background'
  readonly ttlMs: number
  /** The `acquire` command. */
  readonly call: Call
  /** When the request must have expired. Polls time out and back off by what is left until then. */
  deadline: LeaseInstant = NEVER

  readonly #deps: AttemptDeps
  readonly #owner: AttemptOwner
  /** See `Grant.secret`. */
  readonly #secret: string
  readonly #claimTimeoutMs: number
  readonly #request: LockRequest
  readonly #unroutedEventsAtStart: number
  #status: 'open' | 'granted' | 'ended' = 'open'
  /** Whether the `acquire` has neither a result nor timed out. Unused after an error. */
  #isCallPending = true
  #hasRenewedGrant = false
  #onLateReply: (() => void) | undefined
  #queuedUntil: LeaseInstant = NEVER
  #lastRetryAfterMs = NaN
  #renewal: RenewalEntry | undefined

  /** Submits the `acquire` command. */
  constructor(deps: AttemptDeps, owner: AttemptOwner, options: AttemptOptions) {
    const { lostPlaceCount, withinMs } = options
    const { queueName, ttlMs, isDetached, kind } = owner.options
    const { claimTimeoutMs, waiterTtlMs } = deps.limits
    this.#deps = deps
    this.#owner = owner
    this.#secret = deps.timing.runtime.token()
    const ownerToken = isDetached ? deriveOwnerToken(queueName, this.#secret) : this.#secret
    this.ref = { name: queueName, ownerToken }
    this.ttlMs = ttlMs
    const maxMs = Math.max(claimTimeoutMs, Math.min(MAX_CLAIM_TIMEOUT_MS, waiterTtlMs))
    // A candidate stands by for months, and some servers bill each of its polls.
    const doubledMs = kind === 'election' ? maxMs : claimTimeoutMs * 2 ** lostPlaceCount
    this.#claimTimeoutMs = roundUpToMultiple(
      Math.min(doubledMs, maxMs, ttlMs),
      POLLS_PER_CLAIM_TIMEOUT * deps.backend.policy.minPollIntervalMs,
    )
    const request = this.#createRequest(this.#encodeMetadata(options))
    this.#request = isDetached ? { ...request, detached: true, shortRetention: true } : request
    this.#unroutedEventsAtStart = deps.renewer.unroutedEventCount
    this.call = deps.dispatcher.submit(
      { op: 'acquire', request: this.#request },
      {
        priority: 'normal',
        isPaced: this.isPaced || lostPlaceCount >= PACED_AFTER_LOST_PLACES,
        withinMs,
        onResult: (result, sentAt) => {
          this.#isCallPending = false
          this.handleRenewResult(result, sentAt)
          this.#finishLateReply()
        },
        onError: (error) => {
          // The `acquire` may have been executed after the cancellation, so cancel again. After a
          // timeout, the process has waited long enough for a silent server.
          if (this.#status === 'ended') this.cancel({ keepsAlive: this.#isCallPending })
          else this.#handleNoReply(error)
          this.#finishLateReply()
        },
        onTimeout: () => {
          this.#isCallPending = false
          deps.dispatcher.abandon(this.call)
          this.#handleNoReply(undefined)
          this.#finishLateReply()
        },
      },
    )
  }

  get intervalMs(): number {
    const intervalMs = this.#claimTimeoutMs / POLLS_PER_CLAIM_TIMEOUT
    if (this.#deps.renewer.size <= MANY_REQUESTS) return intervalMs
    // The polls for a claim timeout above the default are rare already, so they are stretched less.
    const baseMs = Math.min(this.#claimTimeoutMs, CLAIM_TIMEOUT_MS) / POLLS_PER_CLAIM_TIMEOUT
    return Math.max(intervalMs, RELAXED_POLL_FACTOR * baseMs)
  }

  get isPaced(): boolean {
    return this.#owner.backoff.hasSlowReplies
  }

  /** The server keeps the request at least until this time. */
  get queuedUntil(): LeaseInstant {
    return this.#queuedUntil
  }

  #createRequest(metadata: string): LockRequest {
    const { weight, capacity, ttlMs, renewalTtlMs, waitMs } = this.#owner.options
    const { name, ownerToken } = this.ref
    const request = {
      name,
      ownerToken,
      weight,
      capacity,
      ttlMs,
      waiterTtlMs: this.#deps.limits.waiterTtlMs,
      claimTimeoutMs: this.#claimTimeoutMs,
      blocking: waitMs > 0,
      metadata,
    }
    return this.#deps.backend.policy.adaptRequest(request, renewalTtlMs)
  }

  #encodeMetadata({ waitedMs, isAtWaiterLimit }: AttemptOptions): string {
    const { options, caller } = this.#owner
    const { metadataEncoder } = this.#deps
    const traceparent = options.trace?.traceparent
    if (waitedMs === 0 && !isAtWaiterLimit && !traceparent)
      return metadataEncoder.encode(options, caller.metadata)
    return metadataEncoder.encode(options, {
      ...caller.metadata,
      traceparent,
      ...(waitedMs > 0 && { waitedMs }),
      ...(isAtWaiterLimit && { isAtWaiterLimit }),
    })
  }

  // Replies and events

  /** Handles the result of the `acquire`, or of a poll. */
  handleRenewResult(result: AcquireResult, sentAt: LeaseInstant): void {
    // A poll that was sent before the grant may still report `waiting`.
    if (this.#status === 'granted') return
    if (result.status === 'waiting') this.#owner.recordContention()
    if (this.#status === 'open') return this.#owner.handleReply(this, result, sentAt)
    // The cancellation may have overtaken the `acquire`, which would leave an orphaned request.
    if (result.status === 'held' || result.status === 'waiting') this.cancel()
  }

  #handleNoReply(error: unknown): void {
    if (this.#status !== 'open') return
    if (isPermanentError(error)) this.#owner.fail(error)
    else this.#owner.handleNoReply(this, error)
  }

  handleRenewError(error: unknown): void {
    if (this.#status !== 'open') return
    if (isPermanentError(error, true)) return this.#owner.fail(error)
    this.#deps.renewer.scheduleRetry(this.#renewal, error)
    this.#owner.handlePollFailure(error instanceof UnavailableError ? undefined : error)
  }

  /** The request may still exist, because the server or this process was paused, so keep polling. */
  handleDeadline(): void {
    const now = this.#deps.timing.clock.now()
    this.deadline = addMs(now, this.#deps.limits.requestTimeoutMs)
    this.#deps.renewer.schedule(this.#renewal, now)
  }

  /**
   * Claims the lock with a renewal, even if the event announces the grant. Until then the request
   * has only a short lease, which a blocking critical section could outlast.
   */
  handleEvent(type: 'request-changed' | 'resync'): void {
    this.#deps.renewer.renewNow(this.#renewal, type === 'request-changed' ? 'urgent' : 'background')
  }

  // Polls

  /** Keeps the request alive, and schedules its next poll. */
  stayQueued(result: WaitingResult, sentAt: LeaseInstant): void {
    const { renewer, limits } = this.#deps
    const { fencingToken, ttlMs } = result
    const renewAt = this.#getNextPollAt(result, sentAt)
    this.#queuedUntil = addMs(sentAt, Math.min(this.#request.waiterTtlMs, ttlMs))
    // The caller outlasts an outage equally long on every backend, even if its request does not.
    const waiterTtlEndsAt = addMs(sentAt, this.#request.waiterTtlMs)
    this.deadline = addMs(waiterTtlEndsAt, limits.requestTimeoutMs)
    if (fencingToken === this.#renewal?.fencingToken)
      return renewer.schedule(this.#renewal, renewAt)
    // The token can also change later, if a duplicate `acquire` arrives after a data loss.
    renewer.remove(this.#renewal)
    this.#renewal = renewer.add(this, fencingToken, renewAt)
    if (renewer.unroutedEventCount > this.#unroutedEventsAtStart)
      renewer.renewNow(this.#renewal, this.priority)
  }

  #getNextPollAt(result: WaitingResult, sentAt: LeaseInstant): LeaseInstant {
    const { timing, backend } = this.#deps
    const now = timing.clock.now()
    const { backoff } = this.#owner
    if (backoff.hasSlowReplies)
      return addMs(now, backoff.getOverloadDelayMs(this.#owner.remainingMs))
    const retryAfterMs = this.#throttleStandby(result.retryAfterMs)
    return earliest(
      addMs(sentAt, this.intervalMs),
      addMs(now, roundUpToMultiple(retryAfterMs, backend.policy.minPollIntervalMs)),
    )
  }

  /**
   * Returns the delay of the next poll. A `retryAfterMs` that repeats is the poll interval of a
   * backend without events, which is too short to keep up for months. One that counts down to the
   * leader's expiry stays exact.
   */
  #throttleStandby(retryAfterMs: number): number {
    const isPollInterval = retryAfterMs === this.#lastRetryAfterMs
    this.#lastRetryAfterMs = retryAfterMs
    return isPollInterval && this.#owner.options.kind === 'election'
      ? Math.max(retryAfterMs, MIN_STANDBY_POLL_MS)
      : retryAfterMs
  }

  // The end

  /**
   * Ends the attempt with its grant, or returns `undefined` if less than half of the lease is left,
   * so that it must be renewed first: the command was slow, or a resent `acquire` has found a
   * promoted waiter. That happens only once, because every reply may be that slow.
   */
  takeGrant(result: HeldResult, sentAt: LeaseInstant, now: LeaseInstant): Grant | undefined {
    const remainingMs = Math.min(this.ttlMs, result.ttlMs) - msBetween(sentAt, now)
    if (!this.#hasRenewedGrant && remainingMs < this.ttlMs / 2) {
      this.#hasRenewedGrant = true
      return undefined
    }
    this.#end('granted')
    const { ref, call } = this
    const needsTombstone = call.wasInterrupted
    return { ref, secret: this.#secret, result, sentAt, receivedAt: now, needsTombstone }
  }

  /** Ends an attempt whose request the server has refused, or no longer has. */
  discard(): void {
    // The first copy of a resent `acquire` may still arrive, and would become an orphaned holder.
    if (this.call.wasInterrupted) this.cancel()
    else this.#end('ended')
  }

  /**
   * Cancels the request before another attempt. Resolves when the server has confirmed that, or the
   * request must have expired.
   */
  withdraw(): Promise<void> {
    return new Promise((onCancelled) => this.cancel({ onCancelled }))
  }

  /** Removes the request from the server, even if it is unknown whether it is there. */
  cancel({ onCancelled, keepsAlive = true }: CancelOptions = {}): void {
    const { dispatcher, releaser, timing } = this.#deps
    this.#end('ended')
    dispatcher.cancel(this.call)
    if (!this.call.wasSent) return onCancelled?.()
    // On a silent connection, the cancellation may overtake the `acquire`, and needs a tombstone.
    if (this.#isCallPending && !dispatcher.isProgressing(this.call)) dispatcher.abandon(this.call)
    const { ttlMs, waiterTtlMs } = this.#request
    // An `acquire` without a reply has probably not been queued, so the caller's next attempt does
    // not wait for the longer TTL of a waiter.
    const retryForMs = onCancelled ? ttlMs : Math.max(ttlMs, waiterTtlMs)
    const tombstone = this.call.wasInterrupted
    void releaser.release(
      { op: 'release', ref: this.ref, retainMs: 0, tombstone },
      addMs(timing.clock.now(), retryForMs),
      { onFinished: onCancelled, isDetached: this.#request.detached === true, keepsAlive },
    )
    if (this.#isCallPending) this.#onLateReply ??= releaser.expectLateReply()
  }

  #end(status: 'granted' | 'ended'): void {
    this.#status = status
    this.#deps.renewer.remove(this.#renewal)
  }

  #finishLateReply(): void {
    this.#onLateReply?.()
    this.#onLateReply = undefined
  }
}

/**
 * Rounds a duration up to whole steps, unless the step is 0. A renewal after whole poll intervals
 * replaces a poll of the backend, instead of adding a request.
 */
function roundUpToMultiple(ms: number, stepMs: number): number {
  return stepMs === 0 ? ms : Math.ceil(ms / stepMs) * stepMs
}
