/**
 * The state of one caller across all of its attempts: its deadline, its cancellation, its backoff
 * during an outage, and the error to report. All times are readings of the timeout clock.
 */
import type { BackendPolicy, QueueSnapshot } from '../../contract.ts'
import { ClosedError, UnavailableError, WaitTimeoutError } from '../../errors.ts'
import type { AsyncContext } from '../../runtime/async-context.ts'
import { captureContext } from '../../runtime/async-context.ts'
import type { TimerHandle } from '../../runtime/timer-queue.ts'
import type { Timing } from '../../runtime/timing.ts'
import { onAbort } from '../../util/abort.ts'
import { getBackoffMs, isPermanentError, isServerError, withJitter } from '../../util/backoff.ts'
import { getErrorMessage } from '../../util/error-info.ts'
import { formatDuration } from '../../util/format.ts'
import type { Log } from '../../util/log.ts'
import { sampleBlockers } from './blocker-sampler.ts'
import type { Call, Dispatcher } from '../transport/dispatcher.ts'
import { emit } from '../lease/events.ts'
import { DATA_LOSS_GRACE_MS } from '../lease/data-loss-monitor.ts'
import type { LeaseHandle } from '../lease/lease.ts'
import type { LocalQueue, LocalQueues, Outage, Waiter } from './local-queue.ts'
import type { ResolvedOptions } from '../request/options.ts'
import type { OwnerMetadata, ParentLock } from '../request/owner-info.ts'
import { decodeOwnerInfo, formatExpiryHint, formatOwner } from '../request/owner-info.ts'
import type { Closable, Shutdown } from '../shutdown.ts'

/** The holder is looked up this long before `wait` ends, so that the error can name it. */
const HOLDER_LOOKUP_LEAD_MS = 500

/** The code that is acquiring a lock. */
export interface Caller {
  /** The leases of the caller and its enclosing code. */
  readonly heldLeases: readonly LeaseHandle[]
  /** The stack trace of the call. Only captured for a possible self-deadlock. */
  readonly stack?: string | undefined
  /** Metadata to add to the default description of this process. */
  readonly metadata?: Partial<OwnerMetadata> | undefined
  /**
   * Whether the caller may roll back a grant, or retry after a failure. Neither emits an event. A
   * caller that keeps the lease calls its `announce`.
   */
  readonly isTentative?: boolean
  /**
   * Whether the server has already replied to this call, for an earlier name of a multi-lock. If
   * `wait` then ends while a command is in flight, that is a timeout and not an outage.
   */
  readonly hasProgress?: boolean
}

export interface AcquisitionDeps {
  readonly timing: Timing
  readonly log: Log
  readonly dispatcher: Dispatcher
  readonly localQueues: LocalQueues
  readonly shutdown: Shutdown
  readonly backend: { readonly kind: string; readonly policy: BackendPolicy }
  readonly requestTimeoutMs: number
  /** See `LockRequest.waiterTtlMs`. */
  readonly waiterTtlMs: number
  /** Called when a caller first has to wait. The returned handle is cancelled when it is done. */
  watchSlowAcquire(acquisition: Acquisition): TimerHandle
}

export class Acquisition implements Waiter, Closable {
  readonly options: ResolvedOptions
  readonly caller: Caller
  /** The caller's async context, in which its events and warnings are emitted. */
  readonly context: AsyncContext = captureContext()
  readonly startedAt: number
  /** The fencing token of its request on the server, or 0 if it has not been queued there. */
  fencingToken = 0
  /** Whether another holder may have come first. */
  waited = false
  /** How often its request or its grant has expired. */
  lostPlaceCount = 0
  /** Ends the current step when the caller aborts or the client is closed. */
  onCancel: ((error: unknown) => void) | undefined

  readonly #deps: AcquisitionDeps
  readonly #allowExit: () => void
  readonly #unregister: () => void
  readonly #removeAbortListener: (() => void) | undefined
  #queue: LocalQueue | undefined
  #call: Call | undefined
  #aheadOnServer = 0
  /** The last sign of progress, or the start of the current attempt if that is later. */
  #progressAt: number
  #hasProgress: boolean
  #outage: Outage | undefined
  #retryCount = 0
  #slowAcquireWatch: TimerHandle | undefined
  #blockerSampler: TimerHandle | undefined

  /** Keeps the process alive until `end` is called. */
  constructor(deps: AcquisitionDeps, options: ResolvedOptions, caller: Caller) {
    const { signal } = options
    this.#deps = deps
    this.options = options
    this.caller = caller
    this.startedAt = deps.timing.timeouts.now()
    this.#progressAt = this.startedAt
    this.#hasProgress = caller.hasProgress ?? false
    this.#removeAbortListener = signal && onAbort(signal, () => this.onCancel?.(signal.reason))
    this.#allowExit = deps.timing.runtime.stayAlive()
    this.#unregister = deps.shutdown.register(this)
  }

  end(): void {
    this.#slowAcquireWatch?.cancel()
    this.#blockerSampler?.cancel()
    this.#removeAbortListener?.()
    this.#allowExit()
    this.#unregister()
    this.leaveLocalQueue()
  }

  handleClose(): void {
    this.onCancel?.(new ClosedError(this.options.name))
  }

  get weight(): number {
    return this.options.weight
  }

  get isUnsent(): boolean {
    return this.#call === undefined
  }

  get parentLock(): ParentLock | undefined {
    return this.caller.metadata?.parentLock
  }

  get ahead(): number {
    return this.#queue?.countAhead(this) ?? this.#aheadOnServer
  }

  /** Whether this caller has taken the last waiter slot, so that later ones wait locally. */
  get isAtWaiterLimit(): boolean {
    return this.#queue?.isFull === true
  }

  get waitedMs(): number {
    return this.#now - this.startedAt
  }

  /**
   * When the caller gives up unless the server replies. An explicit `wait` also covers outages.
   * Otherwise an outage may last for one request timeout, and a try gives up at once.
   */
  get deadline(): number {
    const { waitMs, hasExplicitTimeout } = this.options
    if (waitMs > 0 && hasExplicitTimeout) return this.startedAt + waitMs
    if (!this.#outage) return Infinity
    return this.#outage.since + (waitMs === 0 ? 0 : this.#deps.requestTimeoutMs)
  }

  /** Describes the current outage, if there is one. */
  get outageMessage(): string | undefined {
    const isLocalWaiter = this.#queue?.countAhead(this) !== undefined
    const outage = isLocalWaiter ? this.#queue?.outage : this.#outage
    const isStuck = this.#call?.isQueued && !this.#deps.dispatcher.isProgressing(this.#call)
    if (!outage && !isStuck) return undefined
    const cause = outage?.cause
    return isServerError(cause) ? cause.message : this.#describeOutage(cause, 'is not responding')
  }

  get isInOutage(): boolean {
    return this.#outage !== undefined
  }

  /** Whether the previous attempt ended without a reply. */
  get isRetrying(): boolean {
    return this.#retryCount > 0
  }

  /** Whether the `acquire` command is waiting in the dispatcher's queue. */
  get isThrottled(): boolean {
    return this.#call?.isQueued === true
  }

  // Local queue

  /** Takes a waiter slot. Returns a promise if the caller has to wait for one. */
  enterLocalQueue(): Promise<void> | undefined {
    const queue = this.#deps.localQueues.getOrCreate(this.options.queueName)
    this.#queue = queue
    const admission = queue.add(this)
    return admission && this.#waitLocally(queue, admission)
  }

  /** Frees the waiter slot, or the place in the local queue. Idempotent. */
  leaveLocalQueue(): void {
    if (!this.#queue) return
    this.#queue = undefined
    this.#deps.localQueues.remove(this.options.queueName, this)
  }

  async #waitLocally(queue: LocalQueue, admission: Promise<void>): Promise<void> {
    let timeout: TimerHandle | undefined
    try {
      await new Promise<void>((resolve, reject) => {
        const fail = (error: unknown): void => {
          this.leaveLocalQueue()
          reject(error)
        }
        this.onCancel = fail
        timeout = this.options.hasExplicitTimeout
          ? this.scheduleWaitTimeout(fail, () => this.#adoptOutage(queue, !queue.hasReply))
          : this.#watchOutageLocally(queue, fail)
        void admission.then(resolve)
        if (queue.countAhead(this) !== undefined) this.#recordQueued(undefined)
      })
    } finally {
      timeout?.cancel()
    }
    this.#hasProgress ||= queue.hasReply || this.#getDispatcherProgressAt() !== undefined
    // The caller's time without a reply started when it called, not when it was admitted.
    if (queue.repliedAt < this.startedAt) this.#adoptOutage(queue, false)
    // Local waiters observe the grace period after a data loss too. That includes those that called
    // after it, which would otherwise overtake the rest.
    const graceEndsAt = queue.dataLossAt + DATA_LOSS_GRACE_MS
    if (graceEndsAt <= this.#now) return
    await this.#sleepUntil(graceEndsAt)
    this.checkAfterExpiry()
  }

  /**
   * Fails a local waiter without an explicit `wait` when a waiter on the server would fail: after
   * one request timeout if the server has not replied since the call, and otherwise when its
   * request would have expired.
   */
  #watchOutageLocally(queue: LocalQueue, fail: (error: unknown) => void): TimerHandle {
    const { timing, requestTimeoutMs, waiterTtlMs } = this.#deps
    const check = (): void => {
      const expiresAt =
        queue.repliedAt >= this.startedAt ? queue.repliedAt + waiterTtlMs : -Infinity
      const outage = this.#now >= expiresAt ? this.#adoptOutage(queue, true) : undefined
      if (outage && this.#now >= this.deadline) return fail(this.#createOutageError(outage))
      this.#outage = undefined
      timer = timing.timeouts.scheduleAt(Math.max(expiresAt, this.#now + requestTimeoutMs), check)
    }
    let timer = timing.timeouts.scheduleAt(this.startedAt + requestTimeoutMs, check)
    return { cancel: () => timer.cancel() }
  }

  /**
   * Gives a local waiter the outage of the admitted callers, if there is one.
   *
   * @param mayBeSilent - Whether the server may be unresponsive before any command has timed out.
   */
  #adoptOutage({ outage }: LocalQueue, mayBeSilent: boolean): Outage | undefined {
    const progressAt = this.#getDispatcherProgressAt()
    const isSilent =
      mayBeSilent && this.#now - (progressAt ?? -Infinity) >= this.#deps.requestTimeoutMs
    if (!outage && !isSilent) return undefined
    const since = Math.max(outage?.since ?? progressAt ?? 0, this.startedAt)
    // An error that a poll tolerates could be permanent for a new request, which should find out.
    const cause = isPermanentError(outage?.cause) ? undefined : outage?.cause
    this.#outage = { since, cause }
    return this.#outage
  }

  #getDispatcherProgressAt(): number | undefined {
    return this.#deps.dispatcher.getProgressSince(this.startedAt)
  }

  // Attempts

  /** @throws The reason against another attempt, if there is one. */
  checkBeforeAttempt(): void {
    const { signal, name } = this.options
    signal?.throwIfAborted()
    if (this.#deps.shutdown.isClosed) throw new ClosedError(name)
    const outage = this.#outage
    if (!outage) return
    // A new request would fail with this error at once.
    if (isPermanentError(outage.cause)) throw outage.cause
    if (this.#now >= this.deadline) throw this.#createOutageError(outage)
  }

  /** Returns how soon the new attempt needs a reply. */
  beginAttempt(isFirst: boolean): number {
    if (!isFirst) this.#progressAt = this.#now
    return Math.min(this.#deps.requestTimeoutMs, this.deadline - this.#progressAt)
  }

  recordSubmitted(call: Call): void {
    this.#call = call
    if (call.isQueued) this.#slowAcquireWatch ??= this.#deps.watchSlowAcquire(this)
  }

  /** Returns the error for a caller whose `wait` ends while a healthy server is busy. */
  createBusyError(): WaitTimeoutError | undefined {
    if (!this.#hasProgress || this.#outage) return undefined
    return new WaitTimeoutError(this.options.name, this.waitedMs, undefined)
  }

  /** Called when a request or its grant has expired. Throws if there is no time for another. */
  checkAfterExpiry(): void {
    const { name, waitMs, ttlMs } = this.options
    this.waited = true
    if (this.waitedMs < waitMs) return
    if (this.#deps.shutdown.isClosed) throw new ClosedError(name)
    if (waitMs > 0) throw new WaitTimeoutError(name, this.waitedMs, undefined)
    const message = `"${name}": connecting and waiting for the reply used up the ttl of ${formatDuration(ttlMs)}; use a longer ttl, or set wait`
    throw new UnavailableError(name, message)
  }

  /** Records a reply to one of this caller's commands, which ends an outage. */
  recordReply(): void {
    this.#hasProgress = true
    this.#outage = undefined
    this.#retryCount = 0
    if (!this.#queue) return
    this.#queue.hasReply = true
    this.#queue.outage = undefined
    if (this.#queue.localCount > 0) this.#queue.repliedAt = this.#now
  }

  /** Records that the server is working through the commands ahead of this caller's. */
  recordProgress(at: number | undefined): void {
    if (at === undefined) return
    this.#progressAt = Math.max(this.#progressAt, at)
    this.#hasProgress = true
    // Progress on other commands says nothing about an error such as `STORE_FULL`.
    if (this.#outage && !isServerError(this.#outage.cause)) this.#outage = undefined
  }

  /**
   * Records a command that failed, or timed out if `cause` is `undefined`.
   *
   * @param progressAt - The last progress while the command was pending.
   */
  recordFailure(cause: unknown, progressAt: number = -Infinity): void {
    const since = this.#outage?.since ?? Math.max(this.#progressAt, progressAt)
    this.#outage = { since, cause: cause ?? this.#outage?.cause }
    // A caller with a short `wait` gives up before the silence amounts to an outage.
    const isOutageOfQueue = cause !== undefined || this.#now - since >= this.#deps.requestTimeoutMs
    if (this.#queue && isOutageOfQueue)
      this.#queue.outage = { ...this.#outage, since: this.#queue.outage?.since ?? since }
    const { name, kind } = this.options
    emit('holdfast:unavailable', this.context, () => ({
      lockName: name,
      kind,
      unavailableMs: this.#now - since,
      message: `"${name}" has to wait: ${this.outageMessage}`,
    }))
    this.#slowAcquireWatch ??= this.#deps.watchSlowAcquire(this)
  }

  /** Records the caller's place in the server's queue. */
  recordPosition(fencingToken: number, ahead: number): void {
    this.#progressAt = this.#now
    this.#aheadOnServer = ahead
    if (fencingToken === this.fencingToken) return
    // A caller that comes from the local queue has been reported already.
    const isReported = this.waited && this.fencingToken === 0
    this.fencingToken = fencingToken
    this.options.onQueued?.()
    if (!isReported) this.#recordQueued(fencingToken)
  }

  #recordQueued(fencingToken: number | undefined): void {
    const { name, kind, trace } = this.options
    this.waited = true
    if (trace?.traceparent)
      this.#blockerSampler ??= sampleBlockers(this, trace, this.#deps.timing.timeouts)
    this.#slowAcquireWatch ??= this.#deps.watchSlowAcquire(this)
    emit('holdfast:queued', this.context, () => ({
      lockName: name,
      kind,
      fencingToken: fencingToken === undefined ? undefined : BigInt(fencingToken),
      ahead: this.ahead,
    }))
  }

  /**
   * Waits before the next attempt, with backoff and until the last one has been cancelled on the
   * server. Each caller thus has only one command pending, however long an outage lasts.
   */
  async backOff(cancelled: Promise<void>): Promise<void> {
    const { dispatcher, log, timing } = this.#deps
    const name = this.options.queueName
    const cause = this.#outage?.cause
    // A server whose memory is full confirms the cancellation at once, and rejects the next attempt.
    const backoffMs = withJitter(getBackoffMs(this.#retryCount++), timing.runtime.random())
    log.retry(`the acquisition of "${name}"`, backoffMs, cause)
    const backoff = dispatcher.recovery.sleep({ name, cause, delayMs: backoffMs })
    const isReady = Promise.all([cancelled, backoff])
    await this.#sleepUntil(this.#now + backoffMs + this.options.ttlMs, isReady)
  }

  /** Gives the previous holder time to stop after the server has lost the queue. */
  awaitGracePeriod(): Promise<void> {
    const now = this.#now
    if (this.#queue) this.#queue.dataLossAt = now
    return this.#sleepUntil(now + DATA_LOSS_GRACE_MS)
  }

  /** Sleeps until `time`, `isReady`, the deadline or a cancellation, whichever comes first. */
  async #sleepUntil(time: number, isReady?: Promise<unknown>): Promise<void> {
    const { deadline } = this
    if (deadline <= this.#now || this.#deps.shutdown.isClosed || this.options.signal?.aborted)
      return
    await this.#deps.timing.sleepUntil(Math.min(time, deadline), (wake) => {
      this.onCancel = wake
      void isReady?.then(wake)
    })
  }

  // Timeout

  /** Reads the holders. Waiters for one name share a read, because there may be thousands. */
  inspect(): Promise<QueueSnapshot | null> {
    const queue = this.#queue
    if (queue?.pendingSnapshot) return queue.pendingSnapshot
    const command = { op: 'inspect', name: this.options.queueName, maxWaiters: 0 } as const
    const snapshot = this.#deps.dispatcher.send(command, { priority: 'background' })
    if (!queue) return snapshot
    return (queue.pendingSnapshot = snapshot.finally(() => (queue.pendingSnapshot = undefined)))
  }

  /** Calls `onTimeout` with the caller's error when `wait` ends while the caller is queued. */
  scheduleWaitTimeout(
    onTimeout: (error: unknown) => void,
    beforeTimeout?: () => void,
  ): TimerHandle | undefined {
    const { waitMs } = this.options
    if (waitMs === Infinity) return undefined
    const { timeouts } = this.#deps.timing
    const timeoutAt = this.startedAt + waitMs
    let snapshot: QueueSnapshot | null = null
    let snapshotAt = 0
    const timeOut = (): void => {
      beforeTimeout?.()
      onTimeout(this.#createTimeoutError(snapshot, snapshotAt))
    }
    let timer = timeouts.scheduleAt(timeoutAt - Math.min(HOLDER_LOOKUP_LEAD_MS, waitMs / 2), () => {
      this.inspect().then(
        (result) => {
          snapshot = result
          snapshotAt = this.#now
        },
        // The error then simply does not name the holder.
        () => {},
      )
      timer = timeouts.scheduleAt(timeoutAt, timeOut)
    })
    return { cancel: () => timer.cancel() }
  }

  #createTimeoutError(snapshot: QueueSnapshot | null, snapshotAt: number): Error {
    if (this.#outage) return this.#createOutageError(this.#outage)
    const holder = snapshot?.holders.find(({ fencingToken }) => fencingToken !== this.fencingToken)
    const owner = decodeOwnerInfo(holder?.metadata)
    const expiresInMs = holder && !holder.retained ? snapshotAt + holder.remainingMs - this.#now : 0
    return new WaitTimeoutError(this.options.name, this.waitedMs, this.ahead, formatOwner(owner), {
      expiryHint:
        expiresInMs > 0
          ? formatExpiryHint(owner, formatDuration(expiresInMs), this.#deps.backend.policy)
          : undefined,
    })
  }

  #createOutageError(outage: Outage): Error {
    const { name, waitMs, hasExplicitTimeout } = this.options
    const { cause } = outage
    const outageMs = this.#now - outage.since
    // The wait has ended while a command was pending, which is normal for a healthy server.
    if (this.#hasProgress && cause === undefined && outageMs < this.#deps.requestTimeoutMs)
      return new WaitTimeoutError(name, this.waitedMs, undefined)
    if (isServerError(cause)) return cause
    const isRefused = cause !== undefined && outageMs < 1000
    const problem = isRefused
      ? 'cannot be reached'
      : `did not respond within ${formatDuration(outageMs)}`
    const advice = waitMs > 0 && !hasExplicitTimeout ? '. To retry during an outage, set wait' : ''
    const message = `"${name}": ${this.#describeOutage(cause, problem)}${advice}`
    return new UnavailableError(name, message, cause === undefined ? undefined : { cause })
  }

  #describeOutage(cause: unknown, problem: string): string {
    const reason = cause === undefined ? '' : `: ${getErrorMessage(cause)}`
    return `the server (${this.#deps.backend.kind}) ${problem}${reason}`
  }

  get #now(): number {
    return this.#deps.timing.timeouts.now()
  }
}
