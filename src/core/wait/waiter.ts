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
import { getBackoffMs, getMaxOverloadBackoffMs, withJitter } from '../../errors/backoff.ts'
import { BackendError, ForceReleasedError } from '../../errors/errors.ts'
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
import { DATA_LOSS_GRACE_MS } from '../lease/data-loss-monitor.ts'
import { type LeaseDeps, LeaseHandle } from '../lease/lease-handle.ts'
import { endRetention } from '../lease/retention.ts'
import { CallDeadline } from '../request/call-deadline.ts'
import type { ResolvedOptions } from '../request/options.ts'
import type { ParentLock } from '../request/owner-info.ts'
import type { MetadataEncoder } from '../request/owner-metadata.ts'
import { getValidityMs } from '../request/validity.ts'
import type { Closable, Shutdown } from '../shutdown/shutdown.ts'
import { Attempt, type AttemptDeps, type AttemptOwner } from './attempt.ts'
import type { Caller } from './caller.ts'
import { createGiveUpError, findGiveUp, type WaitingCall } from './give-up.ts'
import { countAhead, getLookupDueAt, type HolderLookup, NO_LOOKUP } from './holder-lookup.ts'
import type { LocalQueue, LocalQueues, QueueMember } from './local-queue.ts'
import type { Delay, LockDelay } from './lock-delay.ts'
import { createRejectionError, findLocalRefusal } from './refusals.ts'
import {
  emitAcquireFailed,
  type ReportedCall,
  type ReporterDeps,
  WaitReporter,
} from './wait-reporter.ts'
import type { WaiterState } from './waiter-state.ts'

/** In a shorter queue, the timeouts are far enough apart to need no jitter. */
const CROWDED_QUEUE_LENGTH = 8
/** Many multi-locks can compete for a name with a short queue, while they wait for earlier names. */
const CROWDED_MULTI_LOCK_QUEUE_LENGTH = 2
/** One slow reply may be due to a pause, a failover or a new connection. */
const SLOW_REPLIES_OF_OVERLOAD = 2

/** A caller's place in the server's queue. */
type Position = Pick<WaitingResult, 'fencingToken' | 'ahead' | 'predecessor'>

const NOT_QUEUED: Position = { fencingToken: 0, ahead: 0 }
const DONE: WaiterState = { type: 'done' }

export interface WaiterDeps extends AttemptDeps, ReporterDeps {
  readonly backend: AttemptDeps['backend']
  readonly localQueues: LocalQueues
  readonly lockDelay: LockDelay
  readonly shutdown: Shutdown
  readonly leaseDeps: LeaseDeps
  readonly metadataEncoder: MetadataEncoder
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
  readonly outcome: Promise<LeaseHandle>

  readonly #deps: WaiterDeps
  readonly #settle: PromiseWithResolvers<LeaseHandle>
  readonly #outage = new CallerOutage()
  /** See `CallDeadline.overtimeMs`. The jitter of this name must not postpone its own timeout. */
  readonly #overtimeMs: number
  readonly #allowExit: () => void
  readonly #unregister: () => void
  readonly #removeAbortListener: (() => void) | undefined
  #state: WaiterState = { type: 'local' }
  #timer: TimerHandle | undefined
  #queue: LocalQueue | undefined
  #admittedAt: TimeoutInstant | undefined
  /** The place of its last request that the server has queued. */
  #position = NOT_QUEUED
  /** The length of the queue that the caller joined, in this client or on the server. */
  #joinedBehind = 0
  #waited = false
  #isSkipped = false
  #isUnsent = true
  /** The number of attempts in a row that have ended without a reply. */
  #retryCount = 0
  /** The number of replies in a row that took longer than the caller's lease is valid. */
  #slowReplyCount = 0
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
    this.#timer?.cancel()
    if (state.type === 'done') return
    this.#setTimer(earliest(findGiveUp(this.#deps, this, now).at, this.#wakeAt))
  }

  /** Makes the next attempt, unless the caller has to wait for the lock delay or a waiter slot. */
  #proceed(now: TimeoutInstant): void {
    const delay = this.#keepsPlaceInDelay ? undefined : this.#delay
    if (delay) return this.#pause({ type: 'delayed' }, delay.ended)
    if (this.#isUnsent && !this.#queue && !this.#enterLocalQueue(now)) return

    this.#isUnsent = false
    this.#outage.recordAttempt(now)
    const attempt = new Attempt(this.#deps, this, {
      metadata: this.#encodeMetadata(now),
      lostPlaceCount: this.#lostPlaceCount,
      withinMs: Math.min(this.#deps.limits.requestTimeoutMs, msBetween(now, this.replyDueAt)),
    })
    this.#moveTo({ type: 'sending', attempt }, now)
    if (attempt.call.isQueued) this.#report.watchSlowAcquire()
  }

  /** Waits in a state without a request, until its time is over or `isReady` resolves. */
  #pause(state: WaiterState, isReady?: Promise<unknown>): void {
    this.#moveTo(state, this.#now)
    if (isReady) this.#resumeAfter(isReady)
    this.#check()
  }

  #resumeAfter(isReady: Promise<unknown>): void {
    const state = this.#state
    void isReady.then(() => this.#state === state && this.#resume())
  }

  #resume(): void {
    if (!this.#check()) return
    this.#proceed(this.#now)
  }

  /** Returns whether the caller may send its request at once. A try takes no waiter slot. */
  #enterLocalQueue(now: TimeoutInstant): boolean {
    const { queueName, waitMs, capacity } = this.options
    const { localQueues } = this.#deps
    const queue = waitMs > 0 ? localQueues.getOrCreate(queueName) : localQueues.get(queueName)
    if (!queue) return true
    const refusal = findLocalRefusal(this.#deps, this.options, queue)
    if (refusal) this.fail(refusal)
    if (refusal || waitMs === 0) return !refusal

    this.#queue = queue
    this.#joinedBehind = queue.size
    // During an outage, what the server has told the other callers may be long out of date.
    if (queue.isBusy && !queue.outage.current) this.callDeadline.recordContention()
    const admission = queue.add(this, capacity)
    if (!admission) {
      this.#admittedAt = this.startedAt
      return true
    }
    const state: WaiterState = { type: 'local' }
    this.#moveTo(state, now)
    void admission.then(() => this.#state === state && this.#handleAdmission(queue))
    if (queue.isWaitingLocally(this)) this.#recordQueued(undefined)
    return false
  }

  #handleAdmission(queue: LocalQueue): void {
    const now = this.#now
    this.#admittedAt = now
    // The caller's time without a reply started when it called, not when it was admitted. And a
    // caller that is admitted just before its `wait` ends has no time to notice an outage itself.
    const isInherited = queue.outage.repliedAt < this.startedAt || this.options.hasExplicitTimeout
    this.#outage.inherit(isInherited ? queue.outage.getForCaller(this.startedAt) : undefined)
    // Local waiters observe the grace period after a data loss too. That includes those that called
    // after it, which would otherwise overtake the rest.
    const until = addMs(queue.dataLossAt, DATA_LOSS_GRACE_MS)
    if (until > now) return this.#pause({ type: 'backing-off', after: 'lost-place', until })
    this.#resume()
  }

  handleReply(attempt: Attempt, result: AcquireResult, sentAt: LeaseInstant): void {
    if (this.options.isDetached && attempt.call.wasInterrupted) return this.#replaceResent(attempt)
    const wasInOutage = this.#outage.current !== undefined
    const receivedAt = this.#deps.timing.clock.now()
    const { ttlMs, marginMs } = this.options
    const isSlow = msBetween(sentAt, receivedAt) >= getValidityMs(ttlMs, marginMs)
    this.#slowReplyCount = isSlow ? this.#slowReplyCount + 1 : 0
    this.#retryCount = 0
    this.#outage.recordReply(this.#now, this.#queue?.outage)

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
    if (fencingToken === previousToken) return this.#lowerPosition(ahead)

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
      return this.#pause({ type: 'delayed' }, Promise.all([isWithdrawn, this.#delay?.ended]))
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
    const grant = attempt.takeGrant(result, sentAt, now)
    if (!grant) {
      this.#handleQueued(attempt, toFirstPlace(result, 0), sentAt)
      return attempt.handleEvent('request-changed')
    }
    const lease = new LeaseHandle(this.#deps.leaseDeps, options, grant, this)
    if (lease.heldLock.deadline <= now) {
      attempt.cancel()
      return this.#handleLostPlace()
    }
    // From here on, the caller's signal has no effect.
    this.#moveTo(DONE, NEVER)
    // Starting a lease makes the client renew it, and release it on `close`.
    if (!options.isDetached) lease.start()
    if (!this.caller.isTentative) lease.announce()
    if (lease.loss) {
      // A listener has closed the client, or has blocked the process for the whole lease.
      void lease.release()
      return this.#handleLostPlace()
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
    this.#handleLostPlace({ isDataLoss: isEarly && !result.passedOver })
  }

  /** The request was passed over, or it or its grant has expired, or the server has lost its data. */
  #handleLostPlace({ isDataLoss = false } = {}): void {
    const now = this.#now
    this.#waited = true
    if (!isDataLoss) this.#lostPlaceCount += 1
    else if (this.#queue) this.#queue.dataLossAt = now
    // After a data loss, the previous holder needs time to stop.
    const graceMs = isDataLoss ? DATA_LOSS_GRACE_MS : 0
    const until = addMs(now, graceMs + (this.hasSlowReplies ? this.getOverloadBackoffMs() : 0))
    const isReady = until > now ? undefined : Promise.resolve()
    this.#pause({ type: 'backing-off', after: 'lost-place', until }, isReady)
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
    if (this.isRetrying) {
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
    const { dispatcher, timing } = this.#deps
    const { queueName: name, ttlMs } = this.options
    const cause = this.#outage.current?.cause
    // A server whose memory is full confirms the withdrawal at once, and rejects the next attempt.
    const delayMs = withJitter(getBackoffMs(this.#retryCount++), timing.runtime.random())
    const isReady = Promise.all([isWithdrawn, dispatcher.recovery.sleep({ name, cause, delayMs })])
    const until = addMs(this.#now, delayMs + ttlMs)
    this.#moveTo({ type: 'backing-off', after: 'no-reply', until }, this.#now)
    this.#resumeAfter(isReady)
    if (outage) this.#report.recordOutage(outage)
    if (this.#check()) this.#report.recordRetry(delayMs, cause)
  }

  handlePollFailure(error: unknown): void {
    this.#report.recordOutage(this.#recordFailure(error, DISTANT_PAST))
  }

  handleOverdue(): void {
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
    this.#leaveLocalQueue()
    this.#moveTo(DONE, NEVER)
    this.#finish()
    this.#settle.reject(error)
    if (!this.caller.isTentative)
      emitAcquireFailed(this.options, this.waitedMs, error, this.context)
  }

  #leaveLocalQueue(): void {
    if (!this.#queue) return
    // Only a timeout or an abort behind many other callers can be a sign of overload.
    if (this.#joinedBehind >= CROWDED_QUEUE_LENGTH && this.isContended) {
      const isAborted = this.options.signal?.aborted === true
      if (isAborted || this.#now >= this.timeoutAt) this.#queue.recordGiveUp(this, isAborted)
    }
    this.#queue = undefined
    this.#deps.localQueues.remove(this.options.queueName, this)
  }

  #finish(): void {
    this.#reporter?.stop()
    this.#removeAbortListener?.()
    this.#allowExit()
    this.#unregister()
    if (this.#queue) this.#deps.localQueues.remove(this.options.queueName, this)
    this.#queue = undefined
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
    if (state.type === 'backing-off') return this.#proceed(this.#now)
    // Under overload, the look-ups of the skipped callers of many clients would saturate the server.
    if (this.#now < this.callDeadline.waitEndsAt && !this.#isSkipped) this.lookUpHolders()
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

  setSkipped(isSkipped: boolean): void {
    this.#isSkipped = isSkipped
    this.#setTimer(
      earliest(
        findGiveUp(this.#deps, this, this.#now).at,
        this.#wakeAt > this.#now ? this.#wakeAt : NEVER,
      ),
    )
  }

  /** Reads the holders. That tells a crowded queue from a short one, and names the holder. */
  lookUpHolders(): void {
    // Without the look-up, the timeout has no jitter, and its error does not name the holder.
    this.#queue?.lookups.readOrReuse(this.#deps, this.options).then(
      (snapshot) => this.#lowerPosition(countAhead(this.#position, snapshot)),
      () => {},
    )
  }

  /** A request that is not sent right away records how long its caller has already waited. */
  #encodeMetadata(now: TimeoutInstant): string {
    const { options, caller } = this
    const { metadataEncoder } = this.#deps
    const traceparent = options.trace?.traceparent
    const waitedMs = Math.round(msBetween(this.callDeadline.startedAt, now))
    const isAtWaiterLimit = this.#queue?.isAtLimit === true
    if (waitedMs === 0 && !isAtWaiterLimit && !traceparent)
      return metadataEncoder.encode(options, caller.metadata)
    return metadataEncoder.encode(options, {
      ...caller.metadata,
      traceparent,
      ...(waitedMs > 0 && { waitedMs }),
      ...(isAtWaiterLimit && { isAtWaiterLimit }),
    })
  }

  // Facts

  get state(): WaiterState {
    return this.#state
  }

  get queue(): LocalQueue | undefined {
    return this.#queue
  }

  get admittedAt(): TimeoutInstant | undefined {
    return this.#admittedAt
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

  get isUnsent(): boolean {
    return this.#isUnsent
  }

  get isSkipped(): boolean {
    return this.#isSkipped
  }

  get isRetrying(): boolean {
    return this.#retryCount > 0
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

  get outage(): Outage | undefined {
    if (this.#state.type !== 'local') return this.#outage.current
    const { dispatcher, limits } = this.#deps
    const isSilent =
      !this.options.hasExplicitTimeout &&
      this.#admittedAt === undefined &&
      msBetween(dispatcher.progressAt, this.#now) >= limits.requestTimeoutMs
    const silentSince = isSilent ? dispatcher.progressAt : undefined
    return this.#queue?.outage.getForCaller(this.startedAt, silentSince)
  }

  get nameRepliedAt(): TimeoutInstant {
    return this.#queue?.outage.repliedAt ?? DISTANT_PAST
  }

  get isContended(): boolean {
    if (this.callDeadline.isContended) return true
    const isAnswered = this.fencingToken !== 0
    return !isAnswered && (this.#queue?.contendedAt ?? DISTANT_PAST) >= this.startedAt
  }

  get isCrowded(): boolean {
    const crowd = this.options.callDeadline ? CROWDED_MULTI_LOCK_QUEUE_LENGTH : CROWDED_QUEUE_LENGTH
    // The position includes the holders, of which a semaphore may have thousands.
    return Math.min(this.#joinedBehind, this.waiterCount) >= crowd
  }

  get waiterCount(): number {
    return Math.max(this.lastLookup.snapshot?.omittedWaiters ?? 0, this.#queue?.size ?? 0)
  }

  get lastLookup(): HolderLookup {
    const { waitEndsAt } = this.callDeadline
    return this.#queue?.lookups.getAtTimeout(this.options.waitMs, waitEndsAt) ?? NO_LOOKUP
  }

  get isDelayConfirmed(): boolean {
    return this.#delay?.isConfirmed === true
  }

  get hasSlowReplies(): boolean {
    return this.#slowReplyCount >= SLOW_REPLIES_OF_OVERLOAD
  }

  /**
   * Returns the delay before the next command while {@link hasSlowReplies}. The pacer limits only
   * one client, but many can overload a server with one command each.
   */
  getOverloadBackoffMs(): number {
    const { timing, limits } = this.#deps
    const doubledMs = this.options.ttlMs * 2 ** (this.#slowReplyCount - 1)
    const remainingMs = msBetween(this.#now, this.timeoutAt)
    const maxMs = getMaxOverloadBackoffMs(limits.requestTimeoutMs, remainingMs)
    return withJitter(Math.min(doubledMs, maxMs), timing.runtime.random())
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
