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
import { BackendError, ForceReleasedError, type HoldfastError } from '../../errors/errors.ts'
import { type AsyncContext, captureContext } from '../../runtime/async-context.ts'
import {
  addMs,
  DISTANT_PAST,
  earliest,
  type LeaseInstant,
  msBetween,
  NEVER,
  type TimeoutInstant,
} from '../../runtime/instant.ts'
import type { TimerHandle } from '../../runtime/timer-queue.ts'
import { onAbort } from '../../util/abort.ts'
import { CallerOutage, type Outage } from '../dispatch/outages.ts'
import { type LeaseDeps, LeaseHandle } from '../lease/lease-handle.ts'
import { endRetention } from '../lease/retention.ts'
import { CallDeadline } from '../request/call-deadline.ts'
import type { ResolvedOptions } from '../request/options.ts'
import type { ParentLock } from '../request/owner-info.ts'
import type { Closable, Shutdown } from '../shutdown/shutdown.ts'
import { Attempt, type AttemptDeps, type AttemptOwner } from './attempt.ts'
import type { Caller } from './caller.ts'
import { createGiveUpError, CROWDED_QUEUE_LENGTH, findGiveUp, type WaitingCall } from './give-up.ts'
import { countAhead, getLookupDueAt } from './holder-lookup.ts'
import type { LocalQueue, LocalQueues, QueueMember } from './local-queue.ts'
import type { Delay, LockDelay } from './lock-delay.ts'
import { createRejectionError, findLocalRefusal } from './refusals.ts'
import { RetryBackoff } from './retry-backoff.ts'
import {
  emitAcquireFailed,
  type ReportedCall,
  type ReporterDeps,
  WaitReporter,
} from './wait-reporter.ts'
import type { WaiterState } from './waiter-state.ts'

/** A caller's place in the server's queue. */
type Position = Pick<WaitingResult, 'fencingToken' | 'ahead' | 'predecessor'>

const NOT_QUEUED: Position = { fencingToken: 0, ahead: 0 }
const NEW: WaiterState = { type: 'new' }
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
  if (!deps.shutdown.isClosed) return new Waiter(deps, options, caller).outcome
  return deps.shutdown.rejectClosed(options.name).catch((error: unknown) => {
    if (!caller.isTentative) emitAcquireFailed(options, 0, error)
    throw error
  })
}

class Waiter implements AttemptOwner, QueueMember, WaitingCall, ReportedCall, Closable {
  readonly options: ResolvedOptions
  readonly caller: Caller
  /** The caller's async context, in which its events and warnings are emitted. */
  readonly context: AsyncContext = captureContext()
  readonly startedAt: TimeoutInstant
  readonly callDeadline: CallDeadline
  readonly backoff: RetryBackoff
  readonly outcome: Promise<LeaseHandle>

  readonly #deps: WaiterDeps
  readonly #settle: PromiseWithResolvers<LeaseHandle>
  readonly #outage = new CallerOutage()
  /** See `CallDeadline.overtimeMs`. The jitter of this name must not postpone its own timeout. */
  readonly #overtimeMs: number
  readonly #allowExit: () => void
  readonly #unregister: () => void
  readonly #removeAbortListener: (() => void) | undefined
  #state: WaiterState = NEW
  #timer: TimerHandle | undefined
  #queue: LocalQueue | undefined
  #firstSentAt: TimeoutInstant | undefined
  /** The place of its last request that the server has queued. */
  #position = NOT_QUEUED
  #joinedBehind = 0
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
    if (caller.wasRefused) this.callDeadline.recordContention()
    if (options.signal?.aborted) this.fail(options.signal.reason)
    else this.#proceed(this.startedAt)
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
    const delay = this.#keepsPlaceInDelay ? undefined : this.#delay
    if (delay) return this.#waitForDelay(delay.ended)
    const isNew = !this.#queue && this.#firstSentAt === undefined
    const refusal = isNew ? this.#enterLocalQueue() : undefined
    if (refusal) return this.fail(refusal)

    const queue = this.#queue
    if (queue && !queue.admitted.hasTurn(this)) return this.#waitLocally(queue, now)
    if (queue && now < queue.graceEndsAt)
      return this.#moveTo(
        { type: 'backing-off', after: 'lost-place', until: queue.graceEndsAt },
        now,
      )

    this.#firstSentAt ??= now
    this.#outage.recordAttempt(now)
    const attempt = new Attempt(this.#deps, this, {
      waitedMs: Math.round(msBetween(this.callDeadline.startedAt, now)),
      isAtWaiterLimit: queue?.isAtLimit === true,
      lostPlaceCount: this.#lostPlaceCount,
      withinMs: Math.min(this.#deps.limits.requestTimeoutMs, msBetween(now, this.replyDueAt)),
    })
    this.#moveTo({ type: 'sending', attempt }, now)
    if (attempt.call.isQueued) this.#report.watchSlowAcquire()
  }

  /** Returns the caller's error if its client refuses it. A try takes no place in the queue. */
  #enterLocalQueue(): HoldfastError | undefined {
    const { queueName, waitMs, capacity } = this.options
    const { localQueues } = this.#deps
    const queue = waitMs > 0 ? localQueues.getOrCreate(queueName) : localQueues.get(queueName)
    const refusal = queue && findLocalRefusal(this.#deps, this.options, queue)
    if (!queue || refusal || waitMs === 0) return refusal
    this.#queue = queue
    this.#joinedBehind = queue.size
    // During an outage, what the server has told the other callers may be long out of date.
    if (queue.isBusy && !queue.outage.current) this.callDeadline.recordContention()
    queue.add(this, capacity)
    return undefined
  }

  #waitLocally(queue: LocalQueue, now: TimeoutInstant): void {
    this.#outage.inherit(undefined)
    this.#moveTo({ type: 'local' }, now)
    if (queue.isWaitingForSlot(this)) this.#recordQueued(undefined)
    else this.#report.watchSlowAcquire()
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
    const shared = this.#queue?.outage
    // The caller's time without a reply started when it called, not when its turn came. And a
    // caller whose turn comes just before its `wait` ends has no time to notice an outage itself.
    const isUnanswered = shared && shared.repliedAt < this.startedAt
    if (this.isWaitingLocally && (isUnanswered || this.options.hasExplicitTimeout))
      this.#outage.inherit(shared?.getForCaller(this.startedAt))
    // The later callers then follow in the same batch.
    this.#queue?.admitted.resumeInOrder()
    this.#proceed(this.#now)
  }

  leavePlace(): void {
    const attempt = this.#attempt
    if (!attempt || !this.#queue) return
    attempt.cancel()
    this.#waitLocally(this.#queue, this.#now)
  }

  handleReply(attempt: Attempt, result: AcquireResult, sentAt: LeaseInstant): void {
    if (this.options.isDetached && attempt.call.wasInterrupted) return this.#replaceResent(attempt)
    const wasInOutage = this.#outage.current !== undefined
    const receivedAt = this.#deps.timing.clock.now()
    this.backoff.recordReply(msBetween(sentAt, receivedAt))
    this.#outage.recordReply(this.#now, this.#queue?.outage)
    this.#queue?.admitted.resumeInOrder()

    if (result.status === 'not-found')
      return this.#handleNotFound(attempt, result, wasInOutage || receivedAt < attempt.queuedUntil)
    if (this.#delay) return this.#handleReplyInDelay(attempt, result, sentAt)
    if (result.status === 'held') return this.#handleGrant(attempt, result, sentAt, receivedAt)
    if (result.status === 'waiting') return this.#handleQueued(attempt, result, sentAt)
    attempt.discard()
    if (result.reason !== 'capacity-mismatch') this.#report.recordHolder(result.holderMetadata)
    this.#finishWithError(createRejectionError(this.#deps, this.options, result))
  }

  #handleQueued(attempt: Attempt, result: WaitingResult, sentAt: LeaseInstant): void {
    const { fencingToken, ahead } = result
    const previousToken = this.fencingToken
    attempt.stayQueued(result, sentAt)
    if (this.#state.type === 'queued' && fencingToken === previousToken)
      return this.#lowerPosition(ahead)

    const now = this.#now
    this.#position = result
    this.#joinedBehind = Math.max(this.#joinedBehind, ahead)
    this.#moveTo({ type: 'queued', attempt, since: now }, now)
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
    if (this.#queue?.admitted.hasOvertaken(this, result.fencingToken, options.capacity)) {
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
    this.#queue?.recordGrant(this)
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
    this.#queue?.recordDataLoss(this.#now)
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
    if (!this.#check()) return
    this.#queue?.admitted.recordRejoin(this, now)
    if (delayMs <= 0) this.#resumeAfter(Promise.resolve())
  }

  /** The outcome of the `acquire` is unknown. The next attempt has a new owner token. */
  handleNoReply(attempt: Attempt, error: unknown): void {
    const { dispatcher } = this.#deps
    const progressAt = dispatcher.getProgressAt(attempt.call)
    if (error === undefined) dispatcher.abandon(attempt.call)
    const isWithdrawn = attempt.withdraw()
    this.#backOff(isWithdrawn, this.#recordFailure(error, progressAt))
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
    this.#outage.recordProgress(this.#now)
    this.#backOff(attempt.withdraw())
  }

  /**
   * Waits for a backoff, and until the server has confirmed the withdrawal of the last request. Each
   * caller thus has only one command pending, however long an outage lasts.
   */
  #backOff(isWithdrawn: Promise<void>, outage?: Outage): void {
    const { dispatcher } = this.#deps
    const { queueName: name, ttlMs } = this.options
    const cause = this.#outage.current?.cause
    // A server whose memory is full confirms the withdrawal at once, and rejects the next attempt.
    const delayMs = this.backoff.recordNoReply()
    const isReady = Promise.all([isWithdrawn, dispatcher.recovery.sleep({ name, cause, delayMs })])
    const until = addMs(this.#now, delayMs + ttlMs)
    this.#moveTo({ type: 'backing-off', after: 'no-reply', until }, this.#now)
    this.#resumeAfter(isReady)
    if (outage) this.#report.recordOutage(outage)
    if (!this.#check()) return
    this.#queue?.admitted.recordRejoin(this, this.#now)
    this.#report.recordRetry(delayMs, cause)
  }

  handlePollFailure(error: unknown): void {
    this.#report.recordOutage(this.#recordFailure(error, DISTANT_PAST))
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
    // Only a timeout or an abort behind many other callers can be a sign of overload.
    if (this.#joinedBehind >= CROWDED_QUEUE_LENGTH && this.isContended) {
      const isAborted = this.options.signal?.aborted === true
      if (isAborted || this.remainingMs <= 0) this.#queue?.recordGiveUp(this, isAborted)
    }
    this.#moveTo(DONE, NEVER)
    this.#finish()
    this.#settle.reject(error)
    if (!this.caller.isTentative)
      emitAcquireFailed(this.options, this.waitedMs, error, this.context)
  }

  #finish(): void {
    this.#reporter?.stop()
    this.#removeAbortListener?.()
    this.#allowExit()
    this.#unregister()
    if (this.#queue) this.#deps.localQueues.remove(this.options.queueName, this)
  }

  // The timer

  /** When the state itself needs the timer: to end a backoff, or to look up the holders. */
  get #wakeAt(): TimeoutInstant {
    const state = this.#state
    if (state.type === 'backing-off') return state.until
    const isInLine = state.type === 'local' || state.type === 'queued'
    return isInLine && this.options.waitMs > 0
      ? getLookupDueAt(this.options.waitMs, this.callDeadline.waitEndsAt)
      : NEVER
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
      this.#outage.recordProgress(dispatcher.getProgressAt(state.attempt.call))
    if (!this.#check() || this.#now < this.#wakeAt) return
    if (state.type === 'backing-off') return this.resume()
    // Under overload, the look-ups of the skipped callers of many clients would saturate the server.
    if (this.#now < this.callDeadline.waitEndsAt && !this.#queue?.isSkipped(this))
      this.lookUpHolders()
  }

  /** Gives up if that is due, or else sets the timer. Returns whether the caller keeps waiting. */
  #check(): boolean {
    const state = this.#state
    if (state === DONE) return false
    const now = this.#now
    const { at, reason } = findGiveUp(this.#deps, this, now)
    if (at > now) this.#setTimer(earliest(at, this.#wakeAt > now ? this.#wakeAt : NEVER))
    else if (reason === 'no-reply' && state.type === 'sending')
      this.handleNoReply(state.attempt, undefined)
    else this.fail(createGiveUpError(this.#deps, this, reason))
    return at > now
  }

  // Records

  #recordFailure(cause: unknown, progressAt: TimeoutInstant): Outage {
    const { dispatcher, limits } = this.#deps
    const { timeoutDetail } = dispatcher.outage
    const { requestTimeoutMs } = limits
    const failure = { cause, progressAt, timeoutDetail, now: this.#now, requestTimeoutMs }
    return this.#outage.recordFailure(failure, this.#queue?.outage)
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
    if (ahead < this.#position.ahead) this.#position = { ...this.#position, ahead }
  }

  /** Reads the holders. That tells a crowded queue from a short one, and names the holder. */
  lookUpHolders(): void {
    // Without the look-up, the timeout has no jitter, and its error does not name the holder.
    this.#queue?.lookups.readOrReuse(this.#deps, this.options).then(
      (snapshot) => this.#lowerPosition(countAhead(this.#position, snapshot)),
      () => {},
    )
  }

  // Facts

  get state(): WaiterState {
    return this.#state
  }

  get queue(): LocalQueue | undefined {
    return this.#queue
  }

  get firstSentAt(): TimeoutInstant | undefined {
    return this.#firstSentAt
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
    return !this.caller.isUnordered && !this.backoff.hasSlowReplies
  }

  get isWaitingLocally(): boolean {
    return this.#state.type === 'local'
  }

  hasPlaceSince(time: TimeoutInstant): boolean {
    return this.#attempt !== undefined && !this.#outage.current && this.#outage.progressAt >= time
  }

  mayBeBehind(fencingToken: number): boolean {
    const state = this.#state
    if (state.type === 'sending') return state.attempt.call.wasInterrupted
    // On etcd, concurrent readers can swap places, and then hold the lock together.
    return state.type !== 'queued' || (this.fencingToken > fencingToken && !this.isReader)
  }

  get parentLock(): ParentLock | undefined {
    return this.caller.metadata?.parentLock
  }

  get fencingToken(): number {
    return this.#position.fencingToken
  }

  get ahead(): number {
    return this.#queue?.countAhead(this) ?? this.#position.ahead
  }

  get predecessor(): number | undefined {
    // If the process exits right after an early claim, the lock stays blocked for this TTL.
    return this.options.ttlMs <= DEFAULT_TTL_MS ? this.#position.predecessor : undefined
  }

  get timeoutAt(): TimeoutInstant {
    return addMs(this.callDeadline.waitEndsAt, this.#overtimeMs)
  }

  /** When the caller gives up unless the server replies. */
  get replyDueAt(): TimeoutInstant {
    const { waitMs, hasExplicitTimeout } = this.options
    if (waitMs > 0 && hasExplicitTimeout) return this.timeoutAt
    const since = this.#outage.current?.since ?? NEVER
    return addMs(since, waitMs === 0 ? 0 : this.#deps.limits.requestTimeoutMs)
  }

  get remainingMs(): number {
    return msBetween(this.#now, this.timeoutAt)
  }

  get outage(): Outage | undefined {
    return this.#outage.current
  }

  get isContended(): boolean {
    if (this.callDeadline.isContended) return true
    const isAnswered = this.fencingToken !== 0
    return !isAnswered && (this.#queue?.contendedAt ?? DISTANT_PAST) >= this.startedAt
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
