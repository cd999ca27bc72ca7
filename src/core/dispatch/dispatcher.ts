/**
 * The only way to the backend. Under overload it makes callers wait instead of fail.
 *
 * - **Batching.** The commands of one tick are sent together.
 * - **Flow control.** An adaptive window limits the commands in flight. The rest waits in
 *   `call-queue.ts`.
 * - **Timeouts.** `call-timeouts.ts` finds the commands and the connections that are overdue.
 * - **Resending.** A command whose connection ends is resent, unless it fails twice in quick
 *   succession or runs out of time. It keeps its owner token, which makes the retry idempotent.
 * - **Validation.** A result that breaks the contract becomes an error.
 * - **Async context.** The backend runs in the background context, because its batches and
 *   connections serve many callers.
 */

import { getQueueName } from '../../command.ts'
import type {
  Backend,
  BackendEvent,
  Command,
  CommandResult,
  Diagnostic,
  HolderNeeds,
  QueueSnapshot,
} from '../../contract.ts'
import { isServerError, isTimeout } from '../../errors/backoff.ts'
import { getErrorMessage, isProgrammingError } from '../../errors/error-info.ts'
import { BackendError, HoldfastError, UnavailableError } from '../../errors/errors.ts'
import { describeFailure, type Log } from '../../log/log.ts'
import { runInBackground } from '../../runtime/async-context.ts'
import {
  addMs,
  DISTANT_PAST,
  earliest,
  msBetween,
  NEVER,
  type TimeoutInstant,
} from '../../runtime/instant.ts'
import type { Timing } from '../../runtime/timing.ts'
import { formatCount, formatDuration } from '../../util/format.ts'
import { LinkedList } from '../../util/linked-list.ts'
import { AdaptiveWindow } from './adaptive-window.ts'
import { CallQueue } from './call-queue.ts'
import { CallTimeouts, type Findings } from './call-timeouts.ts'
import {
  type Call,
  type CallHandler,
  type CallOptions,
  PendingCall,
  type Priority,
  type Work,
} from './call.ts'
import { ClientOutage } from './outages.ts'
import { MIN_SILENCE_MS, ProgressTracker } from './progress-tracker.ts'
import { RecoveryMonitor } from './recovery-monitor.ts'
import { getNextResendAt, ResetPolicy } from './reset-policy.ts'
import { createInvalidResultError, isValidResult, isValidSnapshot } from './result-check.ts'
import { ShardBreaker } from './shard-breaker.ts'

/**
 * A batch of this size is sent without waiting for the end of the tick, so that the server can
 * start while this process creates more commands. With 64 names, that is 1.6 times as fast.
 */
const EAGER_BATCH_SIZE = 32
/** The sequential requests that `Backend.diagnose` may need. MySQL has the most, about 25. */
const DIAGNOSE_ROUND_TRIPS = 40

export interface DispatcherLimits {
  /** How long a command may go without progress. */
  readonly requestTimeoutMs: number
  /** The upper bound of the window. */
  readonly maxInFlight: number
  /** Whether `close` leaves the backend open, because it belongs to the application. */
  readonly isBackendBorrowed?: boolean | undefined
}

/** Facts for the error of a caller that has had no reply. */
export interface ServerLoad {
  readonly backendKind: string
  readonly inFlightCount: number
  readonly queuedCount: number
  /** The time since the last reply, or `Infinity`. */
  readonly silentMs: number
  /** The highest recent latency, as of that reply. */
  readonly latencyMs: number
  /** See `ClientOutage.timeoutDetail`. */
  readonly timeoutDetail: string
}

export interface SendOptions extends Partial<CallOptions> {
  /** The lock to name in a timeout error. */
  readonly lockName?: string | undefined
  /** Set to `false` if the process may exit before the reply. */
  readonly keepsAlive?: boolean
}

interface TaskOptions {
  /**
   * Extends the timeout by this many times the server's latency, because most replies within a task
   * are not seen as progress.
   */
  readonly roundTrips?: number
  readonly pingOptions?: SendOptions | undefined
}

/**
 * Puts `normal` calls last. A command may wait for the earlier ones of its batch, and on etcd, an
 * `acquire` waits in turn for the client's earlier ones. That must not delay a renewal or a release.
 */
function compareBatchOrder(a: PendingCall, b: PendingCall): number {
  return Number(a.handler.priority === 'normal') - Number(b.handler.priority === 'normal')
}

export class Dispatcher {
  /** Retries sleep through this, so that they wake when the server is back. */
  readonly recovery: RecoveryMonitor
  readonly outage: ClientOutage

  readonly #backend: Backend
  readonly #timing: Timing
  readonly #log: Log
  readonly #limits: DispatcherLimits
  readonly #progress: ProgressTracker
  readonly #resets: ResetPolicy
  readonly #shards: ShardBreaker
  readonly #queue: CallQueue
  readonly #timeouts: CallTimeouts
  /** The calls in flight, including those that have timed out recently. */
  readonly #inFlight = new LinkedList<PendingCall>()
  readonly #window: AdaptiveWindow
  /** The calls that have a slot, and are sent at the end of this tick. */
  #batch: PendingCall[] = []
  #closedError: BackendError | undefined
  #isFlushScheduled = false

  constructor(backend: Backend, timing: Timing, log: Log, limits: DispatcherLimits) {
    this.#backend = backend
    this.#timing = timing
    this.#log = log
    this.#limits = limits
    this.#progress = new ProgressTracker(limits.requestTimeoutMs)
    this.#resets = new ResetPolicy(backend, this.#progress, limits.requestTimeoutMs)
    this.#shards = new ShardBreaker(backend, this.#progress, limits.requestTimeoutMs)
    this.#window = new AdaptiveWindow(limits.maxInFlight)
    this.#queue = new CallQueue(this.#window, () => this.#scheduleFlush())
    this.#timeouts = new CallTimeouts(
      {
        backend,
        timers: timing.timeouts,
        progress: this.#progress,
        resets: this.#resets,
        queue: this.#queue,
        inFlight: this.#inFlight,
        requestTimeoutMs: limits.requestTimeoutMs,
      },
      (findings, now) => this.#handleTimeoutCheck(findings, now),
    )
    this.outage = new ClientOutage(timing.timeouts, limits.requestTimeoutMs)
    this.recovery = new RecoveryMonitor(timing, async (name) => {
      const { status } = await this.sendInBackground({ op: 'inspect', name, maxWaiters: 0 })
      return status === 'fulfilled'
    })
  }

  get load(): ServerLoad {
    const { repliedAt } = this.#progress
    return {
      backendKind: this.#backend.kind,
      inFlightCount: this.#inFlight.size,
      queuedCount: this.#queue.size,
      silentMs: msBetween(repliedAt, this.#timing.timeouts.now()),
      latencyMs: this.#progress.peakLatencyMs,
      timeoutDetail: this.outage.timeoutDetail,
    }
  }

  /** Submits a command, and reports its outcome to `handler`. Does not keep the process alive. */
  submit<C extends Command>(command: C, handler: CallHandler<CommandResult<C>>): Call {
    return this.#submit(command, handler)
  }

  /**
   * Executes a command, and fails fast in an outage. A public method normally uses `Retrier`.
   *
   * @throws `UNAVAILABLE` if the server is unreachable, or after `requestTimeoutMs` without
   *   progress. Any other `HoldfastError` of the backend is thrown as it is.
   */
  send<C extends Command>(command: C, options: SendOptions = {}): Promise<CommandResult<C>> {
    return this.#submitAndWait(command, options)
  }

  /** Executes a command that no caller waits for. Does not keep the process alive, or reject. */
  sendInBackground<C extends Command>(command: C): Promise<PromiseSettledResult<CommandResult<C>>> {
    return new Promise((resolve) => {
      this.submit(command, {
        priority: 'background',
        onResult: (value) => resolve({ status: 'fulfilled', value }),
        onError: (reason) => resolve({ status: 'rejected', reason }),
        onTimeout: () => resolve({ status: 'rejected', reason: this.#createTimeoutError() }),
      })
    })
  }

  /** Records that the caller gives up on a silent connection, which a later command may overtake. */
  abandon(call: Call): void {
    const pending = call as PendingCall
    if (this.#backend.resetConnections) pending.wasInterrupted = true
  }

  /** Withdraws a command that was not sent yet, and prevents a resend of one that was. */
  cancel(call: Call): void {
    const pending = call as PendingCall
    pending.mayResendAt = NEVER
    if (!pending.wasSent) this.#queue.settle(pending)
  }

  /** Returns the last progress for a call. */
  getProgressAt(call: Call): TimeoutInstant {
    return this.#progress.getProgressAt((call as PendingCall).record)
  }

  /** Whether a call has seen progress in the second half of its wait, or only a normal silence. */
  isProgressing(call: Call): boolean {
    return this.#progress.isProgressing((call as PendingCall).record, this.#timing.timeouts.now())
  }

  /** The last progress on any command. */
  get progressAt(): TimeoutInstant {
    return this.#progress.progressAt
  }

  /**
   * Waits for `work`, but gives up after a request timeout without progress. Never rejects.
   *
   * @param getProgressAt - Returns when `work` last made progress.
   */
  async waitWhileProgressing(
    work: Promise<unknown>,
    getProgressAt = (): TimeoutInstant => DISTANT_PAST,
  ): Promise<void> {
    const { requestTimeoutMs } = this.#limits
    let wake = (): void => {}
    let isDone = false
    const finish = (): void => {
      isDone = true
      wake()
    }
    work.then(finish, finish)
    let remainingMs = requestTimeoutMs
    while (remainingMs > 0) {
      await this.#timing.sleep(remainingMs, (endSleep) => (wake = endSleep))
      if (isDone) return
      const giveUpAt = addMs(getProgressAt(), requestTimeoutMs)
      remainingMs = msBetween(this.#timing.timeouts.now(), giveUpAt)
    }
  }

  /** Subscribes to backend events. Returns a function that unsubscribes. */
  subscribe(listener: (event: BackendEvent) => void): () => void {
    return this.#backend.subscribe(
      (event) => {
        if (event.type === 'contention' && this.#inFlight.size > 0)
          this.#progress.recordContention(event.name, this.#timing.timeouts.now())
        listener(event)
      },
      (task) =>
        new Promise((resolve, reject) => {
          const onTimeout = (): void => reject(this.#createTimeoutError())
          this.#submit(task, {
            priority: 'background',
            onResult: resolve,
            onError: reject,
            onTimeout,
          })
        }),
    )
  }

  /** See `Backend.watch`. Returns `undefined` if the backend has no notifications. */
  watch(name: string, listener: () => void): (() => void) | undefined {
    const unwatch = runInBackground(() => this.#backend.watch?.(name, listener))
    return unwatch && (() => runInBackground(unwatch))
  }

  /** See `Backend.announce`. It bypasses flow control, because nothing waits for its reply. */
  announce(name: string): void {
    runInBackground(() => this.#backend.announce?.(name))
  }

  /** See `Backend.setHolderNeeds`. */
  setHolderNeeds(needs: HolderNeeds): void {
    runInBackground(() => this.#backend.setHolderNeeds?.(needs))
  }

  /** Returns a function that fetches the next page of a listing. */
  list(
    prefixes: readonly string[],
    maxWaiters: number,
  ): (pingOptions?: SendOptions) => Promise<IteratorResult<readonly QueueSnapshot[]>> {
    const pages = this.#backend.list(prefixes, maxWaiters)[Symbol.asyncIterator]()
    const { timeouts } = this.#timing
    let fetchedAt: TimeoutInstant = DISTANT_PAST
    const fetchPage = async (): Promise<IteratorResult<readonly QueueSnapshot[]>> => {
      const page = await pages.next()
      fetchedAt = timeouts.now()
      if (page.done || page.value.every(isValidSnapshot)) return page
      throw createInvalidResultError(this.#backend.kind, 'list')
    }
    // A page that has just arrived says as much about the connection as a ping. A connection can
    // still die unnoticed while the consumer pauses.
    return (pingOptions) =>
      msBetween(fetchedAt, timeouts.now()) < MIN_SILENCE_MS
        ? this.#submitAndWait(fetchPage, {
            ...pingOptions,
            timeoutMs: this.#limits.requestTimeoutMs,
          })
        : this.#runAfterPing(fetchPage, { pingOptions })
  }

  diagnose(): Promise<readonly Diagnostic[]> {
    return this.#runAfterPing(() => this.#backend.diagnose(), { roundTrips: DIAGNOSE_ROUND_TRIPS })
  }

  /** Runs `Backend.checkWritable`, and reports to `handler`. Does not keep the process alive. */
  checkWritable(handler: CallHandler<unknown>): void {
    this.#submit(async () => this.#backend.checkWritable?.(), handler)
  }

  /** See `Backend.flush`. Does not keep the process alive. */
  async flush(): Promise<void> {
    const flush = this.#backend.flush?.bind(this.#backend)
    if (flush) await this.#submitAndWait(flush, { priority: 'urgent', keepsAlive: false })
  }

  /** Fails queued and later calls, and closes the backend. Takes a bounded time. Never rejects. */
  close(): Promise<void> {
    const error = new BackendError('CLOSED', `${this.#backend.kind}: the client was closed`)
    this.#closedError = error
    for (const call of this.#queue.backlog) {
      this.#queue.settle(call)
      call.handler.onError(error)
    }
    if (this.#limits.isBackendBorrowed) return Promise.resolve()
    return this.waitWhileProgressing(runInBackground(() => this.#backend.close()))
  }

  /** Runs a task. A task cannot be resent, so a command first replaces a dead connection. */
  async #runAfterPing<T>(
    task: () => Promise<T>,
    { roundTrips = 0, pingOptions }: TaskOptions,
  ): Promise<T> {
    const { timeouts } = this.#timing
    const ping = (): Promise<unknown> =>
      this.send({ op: 'inspect', name: 'diagnose:' }, pingOptions)
    let silentSince = timeouts.now()
    let timeoutMs = this.#limits.requestTimeoutMs
    try {
      if (this.#backend.resetConnections) await ping()
      silentSince = timeouts.now()
      if (roundTrips > 0) {
        // The first ping may have included connecting.
        await ping()
        timeoutMs += roundTrips * msBetween(silentSince, timeouts.now())
      }
    } catch (error) {
      // Unless the ping timed out, run the task anyway, because its own error is more specific.
      if (isTimeout(error)) throw error
    }
    return this.#submitAndWait(task, { ...pingOptions, timeoutMs }, silentSince)
  }

  #submitAndWait<T>(work: Work, options: SendOptions, submittedAt?: TimeoutInstant): Promise<T> {
    const { timeoutMs = this.#limits.requestTimeoutMs, keepsAlive = true } = options
    const allowExit = keepsAlive ? this.#timing.runtime.stayAlive() : undefined
    return new Promise((resolve, reject) => {
      const onError = (error: unknown): void => {
        allowExit?.()
        // Callers get one class for an outage, whether the server hangs or refuses connections.
        const isOutage =
          error instanceof BackendError
            ? error.code === 'UNAVAILABLE'
            : !(error instanceof HoldfastError)
        reject(
          isOutage
            ? new UnavailableError(options.lockName, getErrorMessage(error), { cause: error })
            : error,
        )
      }
      const handler: CallHandler<T> = {
        priority: options.priority ?? 'normal',
        deadline: options.deadline,
        timeoutMs,
        onResult(result) {
          allowExit?.()
          resolve(result)
        },
        onError,
        onTimeout: () => onError(this.#createTimeoutError(options.lockName, timeoutMs)),
      }
      this.#submit(work, handler, submittedAt)
    })
  }

  #createTimeoutError(
    lockName?: string,
    timeoutMs = this.#limits.requestTimeoutMs,
  ): UnavailableError {
    const timeout = formatDuration(timeoutMs)
    const message = `the server (${this.#backend.kind}) did not respond within ${timeout}${this.outage.timeoutDetail}`
    return new UnavailableError(lockName, message)
  }

  // Admission

  #submit(
    work: Work,
    handler: CallHandler<unknown>,
    submittedAt = this.#timing.timeouts.now(),
  ): PendingCall {
    const call = new PendingCall(work, handler, submittedAt)
    this.#window.recordUsage(this.#queue.usedSlotCount, submittedAt)
    if (this.#queue.add(call) === 'queued') {
      this.#timeouts.scheduleCheck(addMs(submittedAt, MIN_SILENCE_MS))
      return call
    }
    this.#batch.push(call)
    if (this.#batch.length === EAGER_BATCH_SIZE) runInBackground(this.#flush)
    else this.#scheduleFlush()
    return call
  }

  /** Whether a command of this priority would join the next batch instead of the backlog. */
  canSkipQueue(priority: Priority): boolean {
    return this.#queue.canSkip(priority)
  }

  // Transmission

  #scheduleFlush(): void {
    if (this.#isFlushScheduled) return
    this.#isFlushScheduled = true
    // Not `queueMicrotask`, which the fake timers of a test hold back.
    void Promise.resolve().then(this.#flushAtEndOfTick)
  }

  readonly #flushAtEndOfTick = (): void => {
    this.#isFlushScheduled = false
    for (let call = this.#queue.takeNext(); call; call = this.#queue.takeNext()) {
      this.#progress.recordDequeue(call.record)
      this.#batch.push(call)
    }
    runInBackground(this.#flush)
  }

  readonly #flush = (): void => {
    if (this.#batch.length === 0) return
    const batch = this.#batch.sort(compareBatchOrder)
    this.#batch = []
    const now = this.#timing.timeouts.now()
    const sentAt = this.#timing.clock.now()
    const calls: PendingCall[] = []
    const commands: Command[] = []
    for (const call of batch) {
      if (call.isSettled) continue
      // The first copy of a resent command may have been executed, so leases count from then.
      call.sentAt = earliest(call.sentAt, sentAt)
      this.#progress.recordTransmission(call.record, now)
      call.aheadCount = this.#inFlight.size
      call.inFlightNode = this.#inFlight.push(call)
      const timeoutAt = addMs(call.record.progressAt, this.#timeouts.getTimeoutMs(call))
      this.#timeouts.scheduleCheck(earliest(addMs(now, MIN_SILENCE_MS), timeoutAt))
      if (this.#closedError) {
        this.#observe(call, Promise.reject(this.#closedError))
        continue
      }
      if (typeof call.work === 'function') {
        this.#observe(call, Promise.resolve().then(call.work))
        continue
      }
      const hungShard = this.#shards.admit(call.work, call, now)
      if (hungShard === undefined) {
        calls.push(call)
        commands.push(call.work)
      } else {
        const message = `${this.#backend.kind}: the cluster node ${hungShard} is unresponsive`
        this.#observe(call, Promise.reject(new BackendError('UNAVAILABLE', message)))
      }
    }
    if (commands.length === 0) return
    const results = this.#execute(commands)
    calls.forEach((call, index) => this.#observe(call, results[index] as Promise<unknown>))
  }

  #execute(commands: readonly Command[]): readonly Promise<unknown>[] {
    try {
      return this.#backend.execute(commands)
    } catch (error) {
      // The contract forbids this, but the callers of a faulty backend must not hang.
      return commands.map(() => Promise.reject(error))
    }
  }

  #observe(call: PendingCall, result: Promise<unknown>): void {
    result.then(
      (value) => this.#handleResult(call, value),
      (error: unknown) => this.#handleError(call, error),
    )
  }

  #handleResult(call: PendingCall, result: unknown): void {
    if (call.command && !isValidResult(call.command.op, result)) {
      const subject = `${call.command.op} for ${getQueueName(call.command)}`
      return this.#handleError(call, createInvalidResultError(this.#backend.kind, subject))
    }
    this.#inFlight.remove(call.inFlightNode)
    if (call.command) {
      const now = this.#timing.timeouts.now()
      this.outage.recordResult()
      const latencyMs = this.#progress.recordReply(call.record, now)
      this.#resets.recordReply(call.record)
      this.#shards.recordReply(call.command, call)
      this.#window.recordUsage(this.#queue.usedSlotCount, now)
      const reply = { op: call.command.op, latencyMs, aheadCount: call.aheadCount }
      this.#window.recordLatency(reply, this.#queue.size > 0, now)
    }
    this.#queue.settle(call)
    if (result === false && call.wasInterrupted) {
      // The first copy may have removed the request, so "not found" proves nothing.
      const message = `${this.#backend.kind}: the connection ended before the reply`
      call.handler.onError(new BackendError('UNAVAILABLE', message))
    } else {
      call.handler.onResult(result, call.sentAt)
    }
  }

  #handleError(call: PendingCall, cause: unknown): void {
    // Any other error that the backend has not classified counts as an outage.
    const error = isProgrammingError(cause)
      ? new BackendError('UNKNOWN', `${this.#backend.kind}: ${getErrorMessage(cause)}`, { cause })
      : cause
    this.#inFlight.remove(call.inFlightNode)
    this.#shards.recordError(call, error)
    const isConnectionError =
      call.command !== undefined &&
      this.#backend.resetConnections !== undefined &&
      !isServerError(error)
    if (isConnectionError) {
      call.wasInterrupted = true
      const now = this.#timing.timeouts.now()
      this.outage.recordFailure(error, now)
      if (now >= call.mayResendAt) {
        call.mayResendAt = getNextResendAt(call.record, this.#timeouts.getWithinMs(call), now)
        this.#log.debug(() => `resending ${call.command?.op}: ${describeFailure(error)}`)
        // It keeps its slot, unless it has given that up by stalling.
        this.#batch.push(call)
        this.#scheduleFlush()
        return
      }
    }
    this.#queue.settle(call)
    call.handler.onError(error)
  }

  // Timeouts

  #handleTimeoutCheck({ resetError, ping, timedOut }: Findings, now: TimeoutInstant): void {
    if (resetError) this.outage.recordFailure(resetError, now)
    if (ping) {
      this.#batch.push(ping)
      this.#scheduleFlush()
    }
    if (timedOut.length === 0) return
    this.outage.recordFailure(undefined, now)
    this.#log.debug(() => `${formatCount(timedOut.length, 'command')} timed out`)
    for (const call of timedOut) call.handler.onTimeout()
  }
}
