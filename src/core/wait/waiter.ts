/**
 * One caller, from its call until it holds the lock or fails. It has one state (`waiter-state.ts`),
 * which only `#moveTo` changes, and one timer. `give-up.ts` decides when and why it stops waiting.
 *
 * A free lock takes one `acquire` command. If a request is lost, or the outcome of its command stays
 * unknown, the caller makes a new attempt with a new owner token.
 */

import {
  type AcquireResult,
  DEFAULT_TTL_MS,
  type HeldResult,
  type NotFoundResult,
  type WaitingResult,
} from '../../contract.ts'
import { BackendError, ForceReleasedError } from '../../errors/errors.ts'
import { type AsyncContext, captureContext } from '../../runtime/async-context.ts'
import {
  addMs,
  DISTANT_PAST,
  earliest,
  latest,
  type LeaseInstant,
  msBetween,
  NEVER,
  type TimeoutInstant,
} from '../../runtime/instant.ts'
import type { TimerHandle } from '../../runtime/timer-queue.ts'
import { onAbort } from '../../util/abort.ts'
import type { Outage } from '../dispatch/outages.ts'
import { type LeaseDeps, LeaseHandle } from '../lease/lease-handle.ts'
import { endRetention } from '../lease/retention.ts'
import { CallDeadline } from '../request/call-deadline.ts'
import type { ResolvedOptions } from '../request/options.ts'
import type { ParentLock } from '../request/owner-info.ts'
import type { Closable, Shutdown } from '../shutdown/shutdown.ts'
import { hasJoinedLate } from './admission-control.ts'
import { Attempt, type AttemptDeps, type AttemptOwner } from './attempt.ts'
import type { Caller } from './caller.ts'
import { createGiveUpError, CROWDED_QUEUE_LENGTH, findGiveUp, type WaitingCall } from './give-up.ts'
import { countAhead, getLookupDueAt } from './holder-lookup.ts'
import type { LocalQueue, LocalQueues, QueueMember } from './local-queue.ts'
import type { Delay, LockDelay } from './lock-delay.ts'
import { createRejectionError, refuseExcess, refuseOvertaking } from './refusals.ts'
import { RetryBackoff } from './retry-backoff.ts'
import {
  reportFailure,
  type ReportedCall,
  type ReporterDeps,
  WaitReporter,
} from './wait-reporter.ts'
import { isInLine, type WaiterState } from './waiter-state.ts'

/** A caller's place in the server's queue. */
type Position = Pick<WaitingResult, 'fencingToken' | 'ahead' | 'predecessor'>

const NOT_QUEUED: Position = { fencingToken: 0, ahead: 0 }
const NEW: WaiterState = { type: 'new' }
const LOCAL: WaiterState = { type: 'local' }
const DONE: WaiterState = { type: 'done' }

export interface WaiterDeps extends AttemptDeps, ReporterDeps {
  readonly backend: AttemptDeps['backend']
  readonly localQueues: LocalQueues
  readonly lockDelay: LockDelay
  readonly shutdown: Shutdown
  readonly leaseDeps: LeaseDeps
}

/** Queues a request, and waits until the lock is granted. See `Locks.acquire` for the errors. */
export function acquire(
  deps: WaiterDeps,
  options: ResolvedOptions,
  caller: Caller,
): Promise<LeaseHandle> {
  const { name, signal, waitMs } = options
  if (deps.shutdown.isClosed)
    return deps.shutdown.rejectClosed(name).catch(refuse.bind(undefined, options, caller))
  if (signal?.aborted) return refuse(options, caller, signal.reason)
  const refusal = waitMs > 0 ? refuseExcess(deps, options) : undefined
  return refusal ? refuse(options, caller, refusal) : new Waiter(deps, options, caller).outcome
}

function refuse(options: ResolvedOptions, caller: Caller, error: unknown): Promise<never> {
  reportFailure({ options, caller, waitedMs: 0, context: captureContext() }, error)
  return Promise.reject(error)
}

class Waiter implements AttemptOwner, QueueMember, WaitingCall, ReportedCall, Closable {
  readonly options: ResolvedOptions
  readonly caller: Caller
  /** The caller's async context, in which its events and warnings are emitted. */
  readonly context: AsyncContext = captureContext()
  readonly startedAt: TimeoutInstant
  readonly callDeadline: CallDeadline
  readonly queue: LocalQueue
  readonly backoff: RetryBackoff
  readonly outcome: Promise<LeaseHandle>

  readonly #deps: WaiterDeps
  readonly #settle: PromiseWithResolvers<LeaseHandle>
  /** See `CallDeadline.overtimeMs`. The jitter of this name must not postpone its own timeout. */
  readonly #overtimeMs: number
  readonly #allowExit: () => void
  readonly #unregister: () => void
  readonly #removeAbortListener: (() => void) | undefined
  #state: WaiterState = NEW
  #timer: TimerHandle | undefined
  /** When it last sent an `acquire`, or had a reply or another sign of progress. */
  #progressAt: TimeoutInstant = DISTANT_PAST
  #firstSentAt: TimeoutInstant | undefined
  #firstQueuedAt: TimeoutInstant | undefined
  /** The place of its last request that the server has queued. */
  #position = NOT_QUEUED
  #joinedBehind: number
  #waited = false
  /** How often a request or a grant of this caller has expired. */
  #lostPlaceCount = 0
  #reporter: WaitReporter | undefined

  /** Starts the call. It keeps the process alive until it is done. */
  constructor(deps: WaiterDeps, options: ResolvedOptions, caller: Caller) {
    this.#deps = deps
    this.options = options
    this.caller = caller
    this.startedAt = deps.timing.timeouts.now()
    this.callDeadline = options.callDeadline ?? new CallDeadline(this.startedAt, options, deps)
    this.#overtimeMs = this.callDeadline.overtimeMs
    this.backoff = new RetryBackoff(deps, options)
    this.#settle = Promise.withResolvers()
    this.outcome = this.#settle.promise
    this.#removeAbortListener = options.signal && onAbort(options.signal, () => this.#check())
    this.#allowExit = deps.timing.runtime.stayAlive()
    this.#unregister = deps.shutdown.register(this)
    const { localQueues } = deps
    const queue =
      options.waitMs > 0 ? localQueues.getOrCreate(options.queueName) : localQueues.createPrivate()
    this.queue = queue
    this.#joinedBehind = queue.size
    // During an outage, what the server has told the other callers may be long out of date.
    if (caller.wasRefused || (queue.isBusy && !queue.outage.current))
      this.callDeadline.recordContention()
    queue.add(this, options.capacity)
    this.#proceed(this.startedAt)
  }

  // Transitions

  /** Changes the state, and sets the timer for the new one. */
  #moveTo(state: WaiterState, now: TimeoutInstant): void {
    this.#state = state
    if (state.type === 'done') this.#timer?.cancel()
    else this.#setTimer(earliest(findGiveUp(this.#deps, this, now).at, this.#wakeAt))
  }

  /** Makes the next attempt, unless the caller has to wait for something else first. */
  #proceed(now: TimeoutInstant): void {
    const { queue } = this
    if (queue.isWaitingForSlot(this)) {
      this.#moveTo(LOCAL, now)
      return this.#recordQueued(undefined)
    }
    const delay = this.#keepsPlaceInDelay ? undefined : this.#delay
    if (delay) return this.#waitForDelay(delay.ended)
    // In an outage, a new caller finds out whether the server is back. The first may hang for long.
    const isProbe = this.#state === NEW && queue.outage.current !== undefined
    if (!isProbe && !queue.admitted.hasTurn(this)) return this.#waitForTurn()
    const until = queue.graceEndsAt
    if (now < until) return this.#moveTo({ type: 'backing-off', after: 'lost-place', until }, now)
    const refusal = this.options.waitMs === 0 && refuseOvertaking(this.#deps, this.options)
    if (refusal) return this.fail(refusal)

    queue.admitted.makeWayFor(this)
    const isFirst = this.#firstSentAt === undefined
    this.#firstSentAt ??= now
    this.#progressAt = now
    const remainingMs = msBetween(now, findGiveUp(this.#deps, this, now).at)
    const attempt = new Attempt(this.#deps, this, {
      waitedMs: Math.round(msBetween(this.callDeadline.startedAt, now)),
      isAtWaiterLimit: queue.isAtLimit,
      lostPlaceCount: this.#lostPlaceCount,
      withinMs: Math.min(this.#deps.limits.requestTimeoutMs, remainingMs),
    })
    this.#moveTo({ type: 'sending', attempt, isFirst }, now)
    if (attempt.call.isQueued) this.#report.watchSlowAcquire()
  }

  #waitForTurn(): void {
    this.#moveTo(LOCAL, this.#now)
    this.#report.watchSlowAcquire()
  }

  #waitForDelay(isOver: Promise<unknown>): void {
    this.#moveTo({ type: 'delayed' }, this.#now)
    this.#resumeAfter(isOver)
  }

  #resumeAfter(isReady: Promise<unknown>): void {
    const state = this.#state
    void isReady.then(() => this.#state === state && this.resume())
  }

  resume(): void {
    if (!this.#check()) return
    this.#proceed(this.#now)
    this.queue.admitted.resumeInOrder()
  }

  leavePlace(): void {
    if (this.isWaitingLocally) return
    this.#attempt?.cancel()
    this.#waitForTurn()
  }

  handleReply(attempt: Attempt, result: AcquireResult, sentAt: LeaseInstant): void {
    if (this.options.isDetached && attempt.call.wasInterrupted) return this.#replaceResent(attempt)
    const wasInOutage = this.queue.outage.current !== undefined
    const receivedAt = this.#deps.timing.clock.now()
    this.backoff.recordReply(msBetween(sentAt, receivedAt))
    this.#progressAt = this.#now
    this.queue.outage.recordReply(this.#progressAt)
    this.queue.admitted.resumeInOrder()

    if (result.status === 'not-found')
      return this.#handleNotFound(attempt, result, wasInOutage || receivedAt < attempt.queuedUntil)
    if (this.#delay) return this.#handleReplyInDelay(attempt, result, sentAt)
    if (result.status === 'held') return this.#handleGrant(attempt, result, sentAt, receivedAt)
    if (result.status === 'waiting') return this.#handleQueued(attempt, result, sentAt)
    attempt.discard()
    this.#report.recordHolder(result.holderMetadata)
    this.#finishWithError(createRejectionError(this.#deps, this.options, result))
  }

  #handleQueued(attempt: Attempt, result: WaitingResult, sentAt: LeaseInstant): void {
    const { fencingToken, ahead } = result
    const previousToken = this.fencingToken
    attempt.stayQueued(result, sentAt)
    if (this.isQueued && fencingToken === previousToken) return this.#lowerPosition(ahead)

    this.#position = result
    this.#firstQueuedAt ??= this.#progressAt
    this.#joinedBehind = Math.max(this.#joinedBehind, ahead)
    this.#moveTo({ type: 'queued', attempt }, this.#progressAt)
    this.options.onQueued?.()
    // The first lock on a new server must look like any free lock.
    if (ahead === 0 && this.#delay?.isConfirmed === false) return
    this.#report.compareLimits()
    // A caller that comes from the local queue has been reported already.
    const isReported = this.#waited && previousToken === 0
    if (!isReported && this.options.waitMs > 0) this.#recordQueued(BigInt(fencingToken))
  }

  /** Neither a grant nor a refusal is final, because the holder may give up before it starts. */
  #handleReplyInDelay(
    attempt: Attempt,
    result: Exclude<AcquireResult, NotFoundResult>,
    sentAt: LeaseInstant,
  ): void {
    if (result.status === 'rejected' || !this.#keepsPlaceInDelay) {
      const isWithdrawn = this.#deps.dispatcher.waitWhileProgressing(attempt.withdraw())
      return this.#waitForDelay(Promise.all([isWithdrawn, this.#delay?.ended]))
    }
    if (result.status === 'waiting') return this.#handleQueued(attempt, result, sentAt)
    this.#handleQueued(attempt, toFirstPlace(result, attempt.intervalMs), sentAt)
  }

  #handleGrant(
    attempt: Attempt,
    result: HeldResult,
    sentAt: LeaseInstant,
    now: LeaseInstant,
  ): void {
    const { options } = this
    if (this.queue.admitted.hasOvertaken(this, result.fencingToken, options.capacity)) {
      attempt.cancel()
      return this.#rejoin()
    }
    const grant = attempt.takeGrant(result, sentAt, now)
    if (!grant) {
      this.#handleQueued(attempt, toFirstPlace(result, 0), sentAt)
      return attempt.handleEvent('request-changed')
    }
    const lease = new LeaseHandle(this.#deps.leaseDeps, options, grant, this)
    if (lease.heldLock.deadline <= now) {
      attempt.cancel()
      return this.#handleExpiry()
    }
    // From here on, the caller's signal has no effect.
    this.#moveTo(DONE, NEVER)
    // Starting a lease makes the client renew it, and release it on `close`.
    if (!options.isDetached) lease.start()
    if (!this.caller.isTentative) lease.announce()
    if (lease.loss) {
      // A listener has closed the client, or has blocked the process for the whole lease.
      void lease.release()
      return this.#handleExpiry()
    }
    this.queue.recordGrant(this)
    this.#finish()
    this.#settle.resolve(lease)
  }

  /** @param isEarly - Whether the request should still have been there. */
  #handleNotFound(attempt: Attempt, result: NotFoundResult, isEarly: boolean): void {
    attempt.discard()
    if (result.forceReleased) {
      // If the server had granted the lock, it retains it for work that has never started.
      const { fencingToken } = this
      void endRetention(this.#deps.dispatcher, { name: attempt.ref.name, fencingToken })
      return this.#finishWithError(new ForceReleasedError(this.options.name))
    }
    if (result.passedOver || !isEarly) return this.#handleExpiry()
    this.queue.recordDataLoss(this.#now)
    this.#rejoin()
  }

  /** The request was passed over, or it or its grant has expired, as after a pause. */
  #handleExpiry(): void {
    this.#lostPlaceCount += 1
    this.#rejoin()
  }

  /** Joins the server's queue again, with a new request. */
  #rejoin(): void {
    const { backoff } = this
    const now = this.#now
    const delayMs = backoff.hasSlowReplies ? backoff.getOverloadDelayMs(this.remainingMs) : 0
    this.#waited = true
    this.#moveTo({ type: 'backing-off', after: 'lost-place', until: addMs(now, delayMs) }, now)
    this.queue.admitted.recordLostPlace(this, now)
    if (this.#check() && delayMs <= 0) this.#resumeAfter(Promise.resolve())
  }

  /** The outcome of the `acquire` is unknown. The next attempt has a new owner token. */
  handleNoReply(attempt: Attempt, error: unknown): void {
    const { dispatcher } = this.#deps
    this.#progressAt = latest(this.#progressAt, dispatcher.getProgressAt(attempt.call))
    const isWithdrawn = attempt.withdraw()
    this.#backOff(isWithdrawn, this.#recordFailure(error))
  }

  /**
   * Gives up a detached request whose `acquire` was resent. The first copy may arrive after the
   * lease has ended, which only a tombstone prevents. A release by token must not write one, because
   * its token is untrusted. If the next attempt is interrupted too, that counts as an outage.
   */
  #replaceResent(attempt: Attempt): void {
    if (this.backoff.isRetrying) {
      const error = new BackendError('UNAVAILABLE', 'the connection keeps closing')
      return this.handleNoReply(attempt, error)
    }
    this.queue.outage.recordProgress()
    this.#backOff(attempt.withdraw())
  }

  /**
   * Waits for a backoff, and until the server has confirmed the withdrawal of the last request. Each
   * caller thus has only one command pending, however long an outage lasts.
   */
  #backOff(isWithdrawn: Promise<void>, outage?: Outage): void {
    const { dispatcher } = this.#deps
    const { queueName: name, ttlMs } = this.options
    const cause = outage?.cause
    // A server whose memory is full confirms the withdrawal at once, and rejects the next attempt.
    const delayMs = this.backoff.recordNoReply()
    const isReady = Promise.all([isWithdrawn, dispatcher.recovery.sleep({ name, cause, delayMs })])
    const until = addMs(this.#now, delayMs + ttlMs)
    this.#moveTo({ type: 'backing-off', after: 'no-reply', until }, this.#now)
    this.#resumeAfter(isReady)
    if (outage) this.#report.recordOutage(outage)
    if (this.#check()) this.#report.recordRetry(delayMs, cause)
  }

  handlePollFailure(error: unknown): void {
    this.#report.recordOutage(this.#recordFailure(error))
    this.#check()
  }

  handleClose(): void {
    this.#check()
  }

  fail(error: unknown): void {
    this.#attempt?.cancel()
    this.#finishWithError(error)
  }

  #finishWithError(error: unknown): void {
    // Only a timeout or an abort behind many callers, or after a late join, can be due to overload.
    const isInCrowd = Math.max(this.#joinedBehind, this.ahead) >= CROWDED_QUEUE_LENGTH
    if ((isInCrowd || hasJoinedLate(this, this.#now)) && this.isContended) {
      const isAborted = this.options.signal?.aborted === true
      if (isAborted || this.remainingMs <= 0) this.queue.recordGiveUp(this, isAborted)
    }
    this.#moveTo(DONE, NEVER)
    this.#finish()
    this.#settle.reject(error)
    reportFailure(this, error)
  }

  #finish(): void {
    this.#reporter?.stop()
    this.#removeAbortListener?.()
    this.#allowExit()
    this.#unregister()
    this.queue.remove(this)
    this.#deps.localQueues.deleteIfEmpty(this.options.queueName)
  }

  // The timer

  /** When the state itself needs the timer: to end a backoff, or to look up the holders. */
  get #wakeAt(): TimeoutInstant {
    const state = this.#state
    if (state.type === 'backing-off') return state.until
    const { waitEndsAt } = this.callDeadline
    return isInLine(state) ? getLookupDueAt(this.options.waitMs, waitEndsAt) : NEVER
  }

  #setTimer(at: TimeoutInstant): void {
    this.#timer?.cancel()
    if (at < NEVER)
      this.#timer = this.#deps.timing.timeouts.scheduleAt(at, () => this.#handleTimer())
  }

  #handleTimer(): void {
    const { dispatcher } = this.#deps
    const state = this.#state
    if (state.type === 'sending' && dispatcher.isProgressing(state.attempt.call))
      this.queue.outage.recordProgress()
    if (!this.#check() || this.#now < this.#wakeAt) return
    if (state.type === 'backing-off') return this.resume()
    // Under overload, the look-ups of many clients would saturate the server.
    if (this.#now < this.callDeadline.waitEndsAt && !this.queue.isOverloaded) this.lookUpHolders()
  }

  /** Gives up if that is due, or else sets the timer. Returns whether the caller keeps waiting. */
  #check(): boolean {
    if (this.#state === DONE) return false
    const now = this.#now
    const { at, reason } = findGiveUp(this.#deps, this, now)
    if (at > now) this.#setTimer(earliest(at, this.#wakeAt > now ? this.#wakeAt : NEVER))
    else this.fail(createGiveUpError(this.#deps, this, reason))
    return at > now
  }

  // Records

  /** Records a command that has failed, or has timed out if `cause` is `undefined`. */
  #recordFailure(cause: unknown): Outage {
    const { timeoutDetail } = this.#deps.dispatcher.outage
    return this.queue.outage.recordFailure({ since: this.#progressAt, cause, timeoutDetail })
  }

  /**
   * Records that the server has told this call to wait. The answer counts for the other calls even
   * if this one has ended: in a crowd, each call may get its waiter slot just before its deadline.
   */
  recordContention(): void {
    this.callDeadline.recordContention()
    this.#deps.localQueues.get(this.options.queueName)?.recordContention(this.#now)
  }

  #recordQueued(fencingToken: bigint | undefined): void {
    this.#waited = true
    this.#report.recordQueued(fencingToken)
  }

  /** A position may be an upper bound, which must not replace one that a look-up has counted. */
  #lowerPosition(ahead: number): void {
    this.#position = { ...this.#position, ahead: Math.min(ahead, this.#position.ahead) }
  }

  /** Reads the holders. That tells a crowded queue from a short one, and names the holder. */
  lookUpHolders(): void {
    // Without the look-up, the timeout has no jitter, and its error does not name the holder.
    this.queue.lookups.readOrReuse(this.#deps, this.options).then(
      (snapshot) => this.#lowerPosition(countAhead(this.#position, snapshot)),
      () => {},
    )
  }

  // Facts

  get state(): WaiterState {
    return this.#state
  }

  get firstSentAt(): TimeoutInstant | undefined {
    return this.#firstSentAt
  }

  get answeredAt(): TimeoutInstant {
    return this.#firstQueuedAt ?? this.queue.contendedAt
  }

  get joinedBehind(): number {
    return this.#joinedBehind
  }

  /** Whether another holder may have come first. */
  get waited(): boolean {
    return this.#waited
  }

  get waitedMs(): number {
    return msBetween(this.startedAt, this.#now)
  }

  get weight(): number {
    return this.options.weight
  }

  get isReader(): boolean {
    return this.options.mode === 'shared'
  }

  /** Behind a caller whose grants expire in flight, later ones could wait forever. */
  get isOrdered(): boolean {
    return !this.backoff.hasSlowReplies
  }

  get isWaitingLocally(): boolean {
    return this.#state.type === 'local'
  }

  get isQueued(): boolean {
    return this.#state.type === 'queued'
  }

  hasPlaceSince(time: TimeoutInstant): boolean {
    const state = this.#state
    // A repeated request may fail again, so it counts only once the server has queued it.
    const hasRequest = state.type === 'sending' ? state.isFirst : this.isQueued
    return hasRequest && !this.queue.outage.current && this.#progressAt >= time
  }

  mayBeBehind(fencingToken: number): boolean {
    if (!this.isQueued) return this.#attempt?.call.wasInterrupted !== false
    // On etcd, concurrent readers can swap places, and then hold the lock together.
    return this.fencingToken > fencingToken && !this.isReader
  }

  get parentLock(): ParentLock | undefined {
    return this.caller.metadata?.parentLock
  }

  get fencingToken(): number {
    return this.#position.fencingToken
  }

  get ahead(): number {
    return this.queue.countAhead(this) ?? this.#position.ahead
  }

  get predecessor(): number | undefined {
    // If the process exits right after an early claim, the lock stays blocked for this TTL.
    return this.options.ttlMs <= DEFAULT_TTL_MS ? this.#position.predecessor : undefined
  }

  get timeoutAt(): TimeoutInstant {
    return addMs(this.callDeadline.waitEndsAt, this.#overtimeMs)
  }

  get giveUpAt(): TimeoutInstant {
    return findGiveUp(this.#deps, this, this.#now).at
  }

  get remainingMs(): number {
    return msBetween(this.#now, this.timeoutAt)
  }

  get isContended(): boolean {
    if (this.callDeadline.isContended) return true
    const isAnswered = this.fencingToken !== 0
    return !isAnswered && this.queue.contendedAt >= this.startedAt
  }

  get #attempt(): Attempt | undefined {
    const state = this.#state
    return state.type === 'sending' || state.type === 'queued' ? state.attempt : undefined
  }

  /** The lock delay that is in force for this name, if any. */
  get #delay(): Delay | undefined {
    return this.#deps.lockDelay.find(this.options.queueName)
  }

  /** Whether the caller stays queued during the lock delay, where its grant is held back. */
  get #keepsPlaceInDelay(): boolean {
    return this.options.waitMs > 0 && !this.caller.isUnordered
  }

  /** Created on first use, because a free lock has nothing to report. */
  get #report(): WaitReporter {
    return (this.#reporter ??= new WaitReporter(this.#deps, this))
  }

  get #now(): TimeoutInstant {
    return this.#deps.timing.timeouts.now()
  }
}

/** Treats a grant that the caller cannot take yet as the first place in the queue. */
function toFirstPlace(grant: HeldResult, retryAfterMs: number): WaitingResult {
  return { ...grant, status: 'waiting', ahead: 0, retryAfterMs }
}
