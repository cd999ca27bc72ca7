/**
 * The retry policy of one acquisition across all of its attempts: the deadline, the backoff during
 * an outage, and the error to report.
 */
import type { QueueSnapshot } from '../contract.ts'
import { BackendError, ClosedError, UnavailableError, WaitTimeoutError } from '../errors.ts'
import { getErrorMessage } from '../util/error-info.ts'
import { emit } from './events.ts'
import { inspectQueue } from '../admin/inspect.ts'
import type { ResolvedOptions } from './options.ts'
import type { TimerHandle } from '../runtime/timer-queue.ts'
import type { ClientContext } from './client-context.ts'
import { RETRY_FIRST_MS, RETRY_LONGEST_MS, isPermanentError } from './client-context.ts'
import { formatDuration } from '../util/format.ts'
import type { Caller } from '../observability/slow-acquire.ts'
import { watchSlowAcquire } from '../observability/slow-acquire.ts'
import { formatOwnerFromMetadata } from './owner-info.ts'

/**
 * How long a waiter pauses before it queues again when the server has lost its entry. The previous
 * holder may still be working. It needs up to a second to notice the loss (`CHECK_MS` and
 * `RENEWAL_RETRY_MS` in `client-context.ts`), and has the rest of this time to stop.
 */
const DATA_LOSS_GRACE_MS = 2000
/** How long a join may lose its races against others. A process that is far away may never win one, and its caller should hear of that. */
const CROWD_MS = 60_000

export class AcquireRetry {
  /** By the clock of patience, like all times here. */
  readonly startedAt: number
  /** The fence of our place in the queue, and how many were ahead of it by the last answer. */
  fencingToken = 0
  ahead = 0
  /** Somebody else was first, in one of the attempts. */
  waited: boolean = false
  readonly #session: ClientContext
  readonly #request: ResolvedOptions
  readonly #caller: Caller
  #telling: TimerHandle | undefined
  /** When the last answer came; if there was none, when the last attempt began. */
  #answeredAt = 0
  /** The holder that blocks the caller, and when its lease expires if it has stopped renewing. */
  #holder:
    | { readonly description: string | undefined; readonly expiresAt: number | undefined }
    | undefined
  /** The server has not answered since then; `undefined`: it answers. */
  #silentSince: number | undefined
  /** The last error of a request. A later request that gets no answer at all does not change it. */
  #cause: unknown
  /** The server has answered since the caller began to wait. */
  #isAnswered = false
  #pauseMs = RETRY_FIRST_MS

  constructor(session: ClientContext, request: ResolvedOptions, caller: Caller) {
    this.#caller = caller
    this.#session = session
    this.#request = request
    this.startedAt = session.timeouts.now()
  }

  /**
   * When the caller gives up if no answer comes. A `wait` that was set also covers the time in which the server is away. Without it, the
   * server may be away for as long as one request may take. With `wait: 0` the caller gives up at once.
   */
  get deadline(): number {
    const { waitMs, hasExplicitTimeout } = this.#request
    if (waitMs > 0 && hasExplicitTimeout) return this.startedAt + waitMs
    if (this.#silentSince === undefined) return Infinity
    return waitMs === 0
      ? this.#silentSince
      : this.#silentSince + this.#session.options.requestTimeoutMs
  }

  /** The last request was not answered. */
  get isSilent(): boolean {
    return this.#silentSince !== undefined
  }

  /** @throws the reason against another attempt */
  checkBeforeAttempt(): void {
    const { signal, name } = this.#request
    signal?.throwIfAborted()
    if (this.#session.closed) throw new ClosedError(name)
    // Our place is gone, and a new request would end with this error at once.
    if (isPermanentError(this.#cause)) throw this.#cause
    if (this.deadline === Infinity || this.#session.timeouts.now() < this.deadline) return
    const error = this.#error()
    if (error !== undefined) throw error
  }

  /** An attempt begins. @returns how long its join may take */
  begin(): number {
    this.#answeredAt = this.#session.timeouts.now()
    return Math.min(this.#session.options.requestTimeoutMs, this.deadline - this.#answeredAt)
  }

  /** The join is late, and the server last answered somebody else `at` that time. @returns how much longer the join may take */
  prolong(at: number): number {
    if (at > this.#answeredAt) this.answered(at)
    return (
      Math.min(this.#answeredAt + this.#session.options.requestTimeoutMs, this.deadline) -
      this.#session.timeouts.now()
    )
  }

  /** The server answers, but the join has lost a race. */
  busy(): void {
    if (this.waitedMs < Math.min(this.#request.waitMs, CROWD_MS)) this.answered()
  }

  /** The last attempt had a place or a lease, and it is gone. @throws if there is no time for another one */
  checkAfterExpiry(): void {
    const { name, waitMs, ttlMs } = this.#request
    if (this.waitedMs < waitMs) return
    if (this.#session.closed) throw new ClosedError(name)
    if (waitMs > 0) throw new WaitTimeoutError(name, this.waitedMs, undefined)
    const text = `"${name}": the server responds too slowly for a ttl of ${formatDuration(ttlMs)}; use a longer one`
    throw new UnavailableError(name, text)
  }

  /**
   * A request was not answered.
   *
   * @param cause the error of the request; `undefined`: no answer came
   */
  unanswered(cause: unknown): void {
    this.#silentSince ??= this.#answeredAt
    this.#cause = cause ?? this.#cause
    const { name, kind } = this.#request
    emit('holdfast:unavailable', () => ({
      name,
      kind,
      unavailableMs: this.#silentMs,
      message: `"${name}" has to wait: ${this.outageMessage}`,
    }))
    this.#tell()
  }

  /** Why the server grants nothing. `undefined`: it answers. */
  get outageMessage(): string | undefined {
    if (!this.isSilent) return undefined
    return this.#serverError?.message ?? this.#text('is not responding')
  }

  /** We have a place in the queue. */
  stands(fencingToken: number, ahead: number): void {
    this.waited = true
    this.fencingToken = fencingToken
    this.ahead = ahead
    this.#tell()
  }

  /** The caller gets the lock, or an error. */
  end(): void {
    this.#telling?.cancel()
  }

  #tell(): void {
    this.#telling ??= watchSlowAcquire(this.#session, this.#request, this.#caller, this)
  }

  answered(at: number = this.#session.timeouts.now()): void {
    this.#answeredAt = at
    this.#isAnswered = true
    this.#silentSince = undefined
    this.#cause = undefined
    this.#pauseMs = RETRY_FIRST_MS
  }

  /**
   * The server did not answer: wait until it does. Meanwhile `session.leave` retries to give up the place of the last attempt, and its answer
   * ends the wait. So each caller has only one request on its way, however long the server is away.
   *
   * @param left resolves with that answer
   */
  async backOff(left: Promise<void>): Promise<void> {
    // Longer each time. A server whose memory is full answers the `leave` at once, but would refuse the next attempt as well.
    const pauseMs = this.#pauseMs * (0.5 + this.#session.runtime.random() / 2)
    this.#pauseMs = Math.min(2 * this.#pauseMs, RETRY_LONGEST_MS)
    const isOver = Promise.all([left, this.#session.sleep(pauseMs, undefined, false)])
    await this.#pause(pauseMs + this.#request.ttlMs, isOver)
  }

  /** Gives the previous holder time to stop after the server has lost the queue. */
  async awaitGracePeriod(): Promise<void> {
    await this.#pause(DATA_LOSS_GRACE_MS)
  }

  /** Wait for `ms`, or until `isOver` resolves, the caller gives up, or the locks are closed. */
  async #pause(ms: number, isOver?: Promise<unknown>): Promise<void> {
    const { signal } = this.#request
    const session = this.#session
    const remainingMs = this.deadline - session.timeouts.now()
    if (remainingMs <= 0 || session.closed || signal?.aborted) return
    let end = (): void => {}
    const stop = { handleClose: (): void => end() }
    session.register(stop)
    await session.sleep(Math.min(ms, remainingMs), (early) => {
      end = early
      signal?.addEventListener('abort', early, { once: true })
      void isOver?.then(early)
    })
    signal?.removeEventListener('abort', end)
    session.unregister(stop)
  }

  /** `wait` is nearly over. Ask who holds the lock, because the error should say that. */
  findHolder(): void {
    const { name, queueName } = this.#request
    const seen = (view: QueueSnapshot | undefined): void => {
      const holder = view?.holders.find(({ fencingToken }) => fencingToken !== this.fencingToken)
      const { backend, timeouts } = this.#session
      // A local backend frees the lock of a process that has ended.
      const expiresAt =
        holder && !holder.retained && !backend.isLocal
          ? timeouts.now() + holder.remainingMs
          : undefined
      this.#holder = { description: formatOwnerFromMetadata(holder?.metadata), expiresAt }
    }
    inspectQueue(this.#session, name, queueName).then(seen, () => {})
  }

  /** The error when `wait` is over: somebody else held the lock, or the server has stopped answering. */
  tooLong(): unknown {
    const { description, expiresAt = 0 } = this.#holder ?? {}
    const remainingMs = expiresAt - this.#session.timeouts.now()
    const expiresInMs = remainingMs > 0 ? remainingMs : undefined
    return (
      this.#error() ??
      new WaitTimeoutError(this.#request.name, this.waitedMs, this.ahead, description, expiresInMs)
    )
  }

  /** The error for a caller that gives up now; `undefined`: the server answers. */
  #error(): unknown {
    if (this.#silentSince === undefined) return undefined
    const { name, waitMs, hasExplicitTimeout } = this.#request
    const cause = this.#cause
    // The wait ended in the middle of a request, as it may at any time. Nothing is wrong with the server.
    if (
      this.#isAnswered &&
      cause === undefined &&
      this.#silentMs < this.#session.options.requestTimeoutMs
    )
      return new WaitTimeoutError(name, this.waitedMs, undefined)
    if (this.#serverError) return this.#serverError
    const advice = waitMs > 0 && !hasExplicitTimeout ? '. To retry during an outage, set wait' : ''
    const isRefused = cause !== undefined && this.#silentMs < 1000
    const text = this.#text(
      isRefused ? 'cannot be reached' : `did not respond within ${formatDuration(this.#silentMs)}`,
    )
    return new UnavailableError(
      name,
      `"${name}": ${text}${advice}`,
      cause === undefined ? undefined : { cause },
    )
  }

  /** The error of a server that did answer: its memory is full, or replicas are missing. */
  get #serverError(): BackendError | undefined {
    const cause = this.#cause
    return cause instanceof BackendError && cause.code !== 'UNAVAILABLE' ? cause : undefined
  }

  get waitedMs(): number {
    return this.#session.timeouts.now() - this.startedAt
  }

  get #silentMs(): number {
    return this.#session.timeouts.now() - this.#silentSince!
  }

  #text(what: string): string {
    const why = this.#cause === undefined ? '' : `: ${getErrorMessage(this.#cause)}`
    return `the server (${this.#session.backend.kind}) ${what}${why}`
  }
}
