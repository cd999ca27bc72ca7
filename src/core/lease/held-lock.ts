/**
 * The client-side state machine of a granted lock.
 *
 * | From            | Trigger                                  | To        |
 * | --------------- | ---------------------------------------- | --------- |
 * | held            | a renewal fails or is overdue            | suspended |
 * | suspended       | a renewal succeeds                       | held      |
 * | held, suspended | the deadline passes                      | lost      |
 * | held, suspended | the backend no longer grants the request | lost      |
 * | held, suspended | `markLost()`                             | lost      |
 * | held, suspended | `release()`                              | released  |
 *
 * Invariants:
 *
 * 1. The local deadline is always earlier than the server-side expiry. It is measured from when a
 *    command was sent, minus the safety margin, on a clock that errs towards running fast.
 * 2. `lost` and `released` are terminal. Late replies are ignored.
 * 3. Every method checks the deadline first. After an event loop stall, application code can run
 *    before the expiry timer does.
 * 4. Getters never change `state` or call the observer.
 * 5. The observer is called last, because it can re-enter `release()`.
 *
 * A lease that is lost to `maxHold` keeps its lock on the server until it is released, for `grace`
 * at most, and for one margin at least. See `grace-period.ts`. One that is lost to a forced release
 * or to `close()` is retained by the server until it is released. See `retention.ts`.
 *
 * Release requests, the data-loss check and shutdown use this class from outside.
 */

import type { HeldResult, ReleaseCommand, RenewResult, RequestRef } from '../../contract.ts'
import { getErrorMessage } from '../../errors/error-info.ts'
import { LeaseLostError, type LossReason, UnavailableError } from '../../errors/errors.ts'
import {
  addMs,
  DISTANT_PAST,
  earliest,
  latest,
  type LeaseInstant,
  msBetween,
  NEVER,
} from '../../runtime/instant.ts'
import { formatDuration } from '../../util/format.ts'
import type { Dispatcher, SendOptions } from '../dispatch/dispatcher.ts'
import type { ResolvedOptions } from '../request/options.ts'
import { getMarginMs, getTtlForValidityMs, getValidityMs } from '../request/validity.ts'
import { GracePeriod } from './grace-period.ts'
import type { LeaseRenewer, Renewable, RenewalEntry } from './lease-renewer.ts'
import type { ReleaseReply, Releaser } from './releaser.ts'

/** Renewing after a third of the lease leaves the rest for retries. */
const RENEWALS_PER_LEASE = 3
const NOT_FOUND_DETAIL = 'was not found on the server.'

/**
 * The state of a lease.
 *
 * - `'held'`: the lease is valid.
 * - `'suspended'`: a renewal failed and is being retried. The lease is valid until its deadline.
 * - `'lost'`: the lease ended before it was released. This is final.
 * - `'released'`: the holder released it. This is final.
 */
export type LeaseState = 'held' | 'suspended' | 'lost' | 'released'

/**
 * The result of releasing a lease.
 *
 * - `'released'`: the lease was held until the release, and the server has confirmed it.
 * - `'lost'`: the lease had already ended, so the work may have overlapped with another holder.
 * - `'unconfirmed'`: the lease was valid by the local clock, but the server did not confirm the
 *   release. At the latest, the lock becomes free when its TTL expires.
 */
export type ReleaseOutcome = 'released' | 'lost' | 'unconfirmed'

type LeaseConfig = Pick<
  ResolvedOptions,
  'name' | 'ttlMs' | 'renewalTtlMs' | 'marginMs' | 'maxHoldMs' | 'isHoldDeferred'
>

/** The services that a held lock uses. */
export interface HeldLockDeps {
  readonly clock: { now(): LeaseInstant }
  readonly timing: { readonly runtime: { monotonicMs(): number } }
  /** How long a holder may take to stop after `maxHold`. */
  readonly graceMs: number
  readonly renewer: Pick<
    LeaseRenewer,
    'add' | 'remove' | 'schedule' | 'scheduleRetry' | 'renewNow' | 'isInFlight' | 'getStalledMs'
  >
  readonly dispatcher: Pick<Dispatcher, 'send'>
  readonly releaser: Pick<Releaser, 'release'>
}

/** Receives the changes of a held lock. Its methods run application code. */
export interface HeldLockObserver {
  /** @param renewError - For `suspended`, why the renewal failed. */
  onStateChange(state: LeaseState, renewError?: unknown): void
  onRenewed(): void
  /** Called when {@link HeldLock.isInGracePeriod} has become `false`. Runs no application code. */
  onGracePeriodEnded(): void
  /**
   * Called when `release()` has completed.
   *
   * @param lateLoss - Set if the reply to the release was the first sign of a loss.
   */
  onReleaseCompleted(outcome: ReleaseOutcome, heldMs: number, lateLoss?: LeaseLostError): void
}

/** A successful acquisition. */
export interface Grant {
  readonly ref: RequestRef
  /** The random value from which the owner token of a detached request is derived. */
  readonly secret: string
  readonly result: HeldResult
  /** When the command that produced `result` was sent. */
  readonly sentAt: LeaseInstant
  /** When `result` was received. */
  readonly receivedAt: LeaseInstant
  /** Whether a duplicate of the `acquire` may still arrive, which the release must block. */
  readonly needsTombstone: boolean
}

export class HeldLock implements Renewable {
  readonly ref: Required<RequestRef>
  readonly priority = 'renewal'

  readonly #deps: HeldLockDeps
  readonly #config: LeaseConfig
  readonly #grant: Grant
  readonly #observer: HeldLockObserver

  #state: LeaseState = 'held'
  /** The only record of the loss. A `released` lock has one if its work was not fully covered. */
  #lossError: LeaseLostError | undefined
  /** The lease is safe to rely on until this time (invariant 1). */
  #validUntil: LeaseInstant
  #renewedAt: LeaseInstant
  /** When the application received the lease, and for how long it may hold it from then. */
  #hold: { readonly since: LeaseInstant; readonly maxMs: number | undefined }
  /** The longest TTL requested so far, which bounds the release retries. */
  #maxTtlMs: number
  /** The backend keeps blocking other owners until this time, even after the release. */
  #retainUntil: LeaseInstant = DISTANT_PAST
  #renewal: RenewalEntry | undefined
  #gracePeriod: GracePeriod | undefined
  #lastRenewError: unknown
  /** Set by `abandon`: creates the error for the coming expiry. */
  #createAbandonedError: (() => LeaseLostError) | undefined
  #releasePromise: Promise<ReleaseOutcome> | undefined
  #onChange: (() => void) | undefined

  /** Has no side effects. Call `start` if the grant is still valid. */
  constructor(deps: HeldLockDeps, config: LeaseConfig, grant: Grant, observer: HeldLockObserver) {
    const { ref, result, sentAt } = grant
    this.ref = { name: ref.name, ownerToken: ref.ownerToken, fencingToken: result.fencingToken }
    this.#deps = deps
    this.#config = config
    this.#grant = grant
    this.#observer = observer
    this.#validUntil = addMs(sentAt, this.#getValidityMs(Math.min(config.ttlMs, result.ttlMs)))
    this.#renewedAt = sentAt
    this.#hold = {
      since: grant.receivedAt,
      maxMs: config.isHoldDeferred ? Infinity : config.maxHoldMs,
    }
    this.#maxTtlMs = config.ttlMs
  }

  /** The state as of the last transition. See also {@link lossError}. */
  get state(): LeaseState {
    return this.#state
  }

  get isActive(): boolean {
    return this.#state === 'held' || this.#state === 'suspended'
  }

  /** Whether the lease was lost to `maxHold`, and this client still keeps its lock. */
  get isInGracePeriod(): boolean {
    return this.#gracePeriod !== undefined
  }

  /** The time at which the lease is lost unless it is renewed first. */
  get deadline(): LeaseInstant {
    return earliest(this.#validUntil, this.#maxHoldDeadline)
  }

  get heldSince(): LeaseInstant {
    return this.#hold.since
  }

  /** Whether the hold has a `maxHold`, even an infinite one, or has not begun yet. */
  get hasMaxHold(): boolean {
    return this.#hold.maxMs !== undefined
  }

  /** When the last successful `acquire` or `renew` was sent. */
  get renewedAt(): LeaseInstant {
    return this.#renewedAt
  }

  /** Whether an automatic renewal is in flight. */
  get isRenewing(): boolean {
    return this.#deps.renewer.isInFlight(this.#renewal)
  }

  /** See {@link Grant.secret}. */
  get secret(): string {
    return this.#grant.secret
  }

  /** Whether `release` was called, possibly after a loss. */
  get releaseCalled(): boolean {
    return this.#releasePromise !== undefined
  }

  /** Why the lease was lost. Reflects a passed deadline even before the expiry timer has fired. */
  get lossError(): LeaseLostError | undefined {
    return this.isActive ? this.#getLossErrorAt(this.#deps.clock.now()) : this.#lossError
  }

  /** Starts the automatic renewals and the expiry timer. */
  start(): void {
    const { sentAt, result } = this.#grant
    this.#renewal = this.#deps.renewer.add(
      this,
      result.fencingToken,
      this.#getRenewAt(sentAt, result.ttlMs),
    )
  }

  /**
   * Calls `listener` whenever `state` or `deadline` may have changed, before any application code
   * can see the change. It replaces an earlier listener, and must not use this lock.
   */
  setChangeListener(listener: () => void): void {
    this.#onChange = listener
  }

  /** Measures the holding time from now, with a new limit. */
  restartHoldTimer(maxHoldMs: number | undefined): void {
    this.#hold = { since: this.#deps.clock.now(), maxMs: maxHoldMs }
    this.#onChange?.()
    this.#deps.renewer.schedule(this.#renewal)
  }

  // Renewal

  /**
   * The TTL to request in a renewal. It covers the rest of a longer lease from `renew(ttlMs)`,
   * because a failover may keep the request but lose that renewal.
   */
  get ttlMs(): number {
    const { ttlMs, marginMs } = this.#config
    const remainingMs = msBetween(this.#deps.clock.now(), this.#validUntil)
    return Math.max(ttlMs, Math.floor(getTtlForValidityMs(remainingMs, marginMs)))
  }

  get intervalMs(): number {
    return this.#getIntervalMs(this.#config.ttlMs)
  }

  /**
   * Renews the lease immediately, in addition to the automatic renewals.
   *
   * @throws `LeaseLostError` if the renewal failed and the lease has expired.
   * @throws The backend's error, or `UNAVAILABLE` after a timeout, if the lease is still valid.
   */
  async renew(ttlMs: number = this.ttlMs, attempt?: SendOptions): Promise<void> {
    const { name } = this.#config
    this.#maxTtlMs = Math.max(this.#maxTtlMs, ttlMs)
    // Time in the dispatcher's queue counts against this lease, which errs on the safe side.
    const sentAt = this.#deps.clock.now()
    const options = {
      ...attempt,
      priority: this.priority,
      deadline: this.deadline,
      lockName: name,
    } as const
    let result: RenewResult
    try {
      result = await this.#deps.dispatcher.send({ op: 'renew', ref: this.ref, ttlMs }, options)
    } catch (error) {
      // A loss matters more to the caller than the error that caused it.
      throw this.expireIfDue() ?? error
    }
    this.handleRenewResult(result, sentAt, ttlMs)
  }

  handleRenewResult(result: RenewResult, sentAt: LeaseInstant, requestedTtlMs: number): void {
    this.expireIfDue()
    if (!this.isActive) return
    // Compare the fencing token too. After a force release, a duplicate of the `acquire` can be
    // queued again under the same owner token, and another owner may have held the lock in between.
    if (result.status !== 'held' || result.fencingToken !== this.ref.fencingToken) {
      return this.markLost(
        result.status === 'not-found' && result.forceReleased
          ? this.createError('force-released', 'was force-released by an operator.')
          : this.createError('not-found', NOT_FOUND_DETAIL),
      )
    }
    if (this.#createAbandonedError) return this.#deps.renewer.schedule(this.#renewal, NEVER)
    const grantedTtlMs = Math.min(requestedTtlMs, result.ttlMs)
    // Replies can arrive out of order, so neither time may move backwards.
    this.#validUntil = latest(this.#validUntil, addMs(sentAt, this.#getValidityMs(grantedTtlMs)))
    this.#renewedAt = latest(this.#renewedAt, sentAt)
    this.#onChange?.()
    this.#lastRenewError = undefined
    this.#deps.renewer.schedule(this.#renewal, this.#getRenewAt(sentAt, grantedTtlMs))
    this.#transitionTo('held')
    this.#observer.onRenewed()
  }

  /** The outcome of the renewal is unknown, so the deadline stays as it is until a retry succeeds. */
  handleRenewError(error: unknown): void {
    this.expireIfDue()
    if (!this.isActive) return
    // Retries close to the deadline have very short timeouts. Do not let such a timeout overwrite
    // an earlier, more specific error.
    if (this.#lastRenewError === undefined || !(error instanceof UnavailableError))
      this.#lastRenewError = error
    if (this.#createAbandonedError) this.#deps.renewer.schedule(this.#renewal, NEVER)
    else this.#deps.renewer.scheduleRetry(this.#renewal, error)
    this.#transitionTo('suspended', error)
  }

  /** Events are only hints, so this asks the server whether the lease still holds. */
  handleEvent(type: 'request-changed' | 'resync', dueAt?: LeaseInstant): void {
    this.expireIfDue()
    if (!this.isActive || this.#createAbandonedError) return
    // A force release must be noticed even while an earlier renewal is unanswered. A failure can be
    // ignored, because the next automatic renewal checks again.
    if (type === 'request-changed') this.renew().catch(() => {})
    else this.#deps.renewer.renewNow(this.#renewal, this.priority, dueAt)
  }

  /** Returns `NEVER` if the lease already lasts until `maxHold` and through the grace period. */
  #getRenewAt(sentAt: LeaseInstant, grantedTtlMs: number): LeaseInstant {
    const maxHoldAt = this.#maxHoldDeadline
    if (this.#validUntil >= maxHoldAt && this.#validUntil >= this.#getRenewUntil(maxHoldAt))
      return NEVER
    return addMs(sentAt, this.#getIntervalMs(Math.min(this.#config.ttlMs, grantedTtlMs)))
  }

  #getIntervalMs(ttlMs: number): number {
    const { renewalTtlMs = Infinity } = this.#config
    return this.#getValidityMs(Math.min(ttlMs, renewalTtlMs)) / RENEWALS_PER_LEASE
  }

  // Expiry

  handleDeadline(): void {
    this.expireIfDue()
  }

  /** Moves the lock to `lost` if its deadline has passed. Returns the loss, if there is one. */
  expireIfDue(now: LeaseInstant = this.#deps.clock.now()): LeaseLostError | undefined {
    const error = this.#getLossErrorAt(now)
    if (!error || !this.isActive) return error
    if (error.reason === 'max-hold') this.#endAtMaxHold(error, now)
    else this.markLost(error)
    return error
  }

  /** Ends an active lease with the given error. Does not release the lock. */
  markLost(error: LeaseLostError): void {
    if (!this.isActive) return
    this.#lossError = error
    this.#deps.renewer.remove(this.#renewal)
    this.#transitionTo('lost')
  }

  /**
   * Stops renewing without releasing, so that the lease expires. A lease with a `renewalTtlMs` is
   * shortened to that time, so that other owners do not wait for its long TTL.
   *
   * @param createError - Creates the error with which the lease is then lost.
   */
  abandon(createError: () => LeaseLostError): void {
    this.expireIfDue()
    if (!this.isActive) return this.leaveGracePeriodToServer()
    this.#createAbandonedError = createError
    const { renewalTtlMs } = this.#config
    if (renewalTtlMs !== undefined) {
      const now = this.#deps.clock.now()
      this.#validUntil = earliest(this.#validUntil, addMs(now, this.#getValidityMs(renewalTtlMs)))
      this.#onChange?.()
      void this.#sendRelease(renewalTtlMs, now)
    }
    this.#deps.renewer.schedule(this.#renewal, NEVER)
  }

  /** Lets the server block a lost lock until `release` is called, for at most `retainMs`. */
  retain(retainMs: number): void {
    void this.#sendRelease(retainMs, this.#deps.clock.now())
  }

  #getLossErrorAt(now: LeaseInstant): LeaseLostError | undefined {
    // Cached, so that all callers see the same error instance.
    if (this.isActive && now >= this.deadline) this.#lossError ??= this.#createExpiryError()
    return this.#lossError
  }

  #createExpiryError(): LeaseLostError {
    // After a long pause both deadlines may have passed. Report the earlier one.
    if (this.#maxHoldDeadline <= this.#validUntil) {
      const maxHold = formatDuration(this.#maxHoldMs)
      return this.createError('max-hold', `ended: it was held for its maxHold of ${maxHold}.`)
    }
    if (this.#createAbandonedError) return this.#createAbandonedError()
    const cause = this.#lastRenewError
    const elapsed = formatDuration(msBetween(this.#validUntil, this.#deps.clock.now()))
    const reason = cause === undefined ? '' : ` (${getErrorMessage(cause)})`
    const detail = `ended ${elapsed} ago: no renewal succeeded within its ttl of ${formatDuration(this.#config.ttlMs)}${reason}.`
    return this.createError('expired', detail + this.#describeStall(), cause)
  }

  /** Returns a sentence if this process itself has used up much of the time for a renewal. */
  #describeStall(): string {
    const stalledMs = this.#deps.renewer.getStalledMs(this.#renewedAt)
    if (stalledMs < this.intervalMs / 2) return ''
    return (
      ` For at least ${formatDuration(stalledMs)}, the event loop was blocked, the process was ` +
      'paused, or the clock jumped. Move long computations to a worker thread, or raise ttl.'
    )
  }

  // The grace period after `maxHold`

  /** Sets up the grace period first, because an abort listener may call `release()` at once. */
  #endAtMaxHold(error: LeaseLostError, now: LeaseInstant): void {
    // A function can end as soon as its signal aborts, while its query is still being canceled.
    const retainMs = this.#retentionMs
    this.#retainUntil = addMs(now, retainMs)
    // The function of an abandoned lease has had its grace period, since `close`.
    const hasGracePeriod = this.#deps.graceMs > retainMs && !this.#createAbandonedError
    if (hasGracePeriod) this.#startGracePeriod(now)
    this.markLost(error)
    if (!hasGracePeriod) void this.#sendRelease(retainMs, now)
  }

  #startGracePeriod(now: LeaseInstant): void {
    const endsAt = this.#deps.timing.runtime.monotonicMs() + this.#deps.graceMs
    this.#deps.renewer.remove(this.#renewal)
    this.#gracePeriod = new GracePeriod(this.#deps, {
      ref: this.ref,
      ttlMs: this.#config.ttlMs,
      endsAt,
      renewUntil: this.#getRenewUntil(now),
      validUntil: this.#validUntil,
      getValidityMs: (ttlMs) => this.#getValidityMs(ttlMs),
      getIntervalMs: (ttlMs) => this.#getIntervalMs(ttlMs),
      onEnd: (isHeld) =>
        isHeld
          ? this.leaveGracePeriodToServer()
          : this.#releaseFromGracePeriod(msBetween(this.#deps.clock.now(), this.#retainUntil)),
    })
    // The server may have granted less than the TTL.
    const intervalMs = Math.min(
      this.intervalMs,
      msBetween(this.#renewedAt, this.#validUntil) / RENEWALS_PER_LEASE,
    )
    this.#gracePeriod.start(addMs(this.#renewedAt, intervalMs))
  }

  /** Lets the server retain the lock for the rest of the grace period, if one is in progress. */
  leaveGracePeriodToServer(): void {
    const now = this.#deps.timing.runtime.monotonicMs()
    if (this.#gracePeriod) this.#releaseFromGracePeriod(this.#gracePeriod.endsAt - now)
  }

  #releaseFromGracePeriod(retainMs: number): void {
    const now = this.#deps.clock.now()
    this.#stopGracePeriod()
    this.#retainUntil = addMs(now, retainMs)
    void this.#sendRelease(Math.max(0, retainMs), now)
  }

  #stopGracePeriod(): void {
    if (!this.#gracePeriod) return
    this.#gracePeriod.stop()
    this.#gracePeriod = undefined
    this.#observer.onGracePeriodEnded()
  }

  /**
   * Returns until when the lock is renewed if its signal aborts at `abortedAt`. The last margin is
   * left to the server, because `run` rejects at the end of `grace`, which may end the process.
   */
  #getRenewUntil(abortedAt: LeaseInstant): LeaseInstant {
    return addMs(abortedAt, this.#deps.graceMs - this.#retentionMs)
  }

  /** The least time for which the lock outlasts `maxHold`: one margin. */
  get #retentionMs(): number {
    const { marginMs, ttlMs, renewalTtlMs = ttlMs } = this.#config
    return getMarginMs(renewalTtlMs, marginMs)
  }

  // Release

  /**
   * Releases the lock. Idempotent, and never rejects.
   *
   * The command is sent even if the lease is already lost locally, so that the next waiter does not
   * have to wait for the server-side expiry.
   *
   * @param loss - Becomes the `lossError`, if the holder may still be working.
   */
  release(loss?: LeaseLostError): Promise<ReleaseOutcome> {
    const now = this.#deps.clock.now()
    this.expireIfDue(now)
    if (this.#releasePromise) return this.#releasePromise
    const wasActive = this.isActive
    this.#lossError ??= loss
    this.#deps.renewer.remove(this.#renewal)
    this.#stopGracePeriod()
    this.#releasePromise = this.#confirmRelease(wasActive, now)
    if (wasActive) this.#transitionTo('released')
    return this.#releasePromise
  }

  async #confirmRelease(wasActive: boolean, now: LeaseInstant): Promise<ReleaseOutcome> {
    const heldMs = msBetween(this.#hold.since, now)
    const retainMs = Math.max(0, msBetween(now, this.#retainUntil))
    const reply = await this.#sendRelease(retainMs, now, retainMs === 0)
    let outcome: ReleaseOutcome = 'lost'
    let lateLoss: LeaseLostError | undefined
    if (wasActive && reply === 'not-found') {
      // The lease ended unnoticed. Record that, so that `run()` rejects.
      lateLoss = this.createError('not-found', NOT_FOUND_DETAIL)
      this.#lossError = lateLoss
    } else if (wasActive) {
      outcome = reply === 'removed' ? 'released' : 'unconfirmed'
    }
    this.#observer.onReleaseCompleted(outcome, heldMs, lateLoss)
    return outcome
  }

  #sendRelease(retainMs: number, now: LeaseInstant, endsRetention = false): Promise<ReleaseReply> {
    const tombstone = this.#grant.needsTombstone
    const command: ReleaseCommand = { op: 'release', ref: this.ref, retainMs, tombstone }
    const retryUntil = addMs(now, this.#maxTtlMs)
    return this.#deps.releaser.release(command, retryUntil, {
      stoppedHolder: endsRetention ? this.ref : undefined,
    })
  }

  // Helpers

  /** @param detail - Completes the sentence "the lease on NAME …". */
  createError(reason: LossReason, detail: string, cause?: unknown): LeaseLostError {
    const options = cause === undefined ? undefined : { cause }
    const fencingToken = BigInt(this.ref.fencingToken)
    return new LeaseLostError(this.#config.name, reason, fencingToken, detail, options)
  }

  get #maxHoldMs(): number {
    return this.#hold.maxMs ?? Infinity
  }

  get #maxHoldDeadline(): LeaseInstant {
    return addMs(this.#hold.since, this.#maxHoldMs)
  }

  #getValidityMs(ttlMs: number): number {
    return getValidityMs(ttlMs, this.#config.marginMs)
  }

  #transitionTo(state: LeaseState, renewError?: unknown): void {
    if (state === this.#state) return
    this.#state = state
    this.#onChange?.()
    this.#observer.onStateChange(state, renewError)
  }
}
