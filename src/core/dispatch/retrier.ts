/**
 * Decides whether a call outlasts an outage or fails fast. A server that refuses connections gets
 * one request timeout, like one that hangs, so that a restart goes unnoticed.
 *
 * | Sender of the command                              | Retried until                           |
 * | -------------------------------------------------- | --------------------------------------- |
 * | a public method                                    | one request timeout, or its `wait` ends |
 * | a try, a health check, a diagnosis, the dashboard  | never: it exists to report the outage   |
 * | an acquisition, a poll, or other background work   | never here: it has a loop of its own    |
 *
 * The last two use the dispatcher directly, or pass {@link FAIL_FAST} to shared code.
 *
 * Only a command is retried, never an operation of several. It keeps its tokens, so it is idempotent.
 */

import { getQueueName } from '../../command.ts'
import type { Command, CommandResult } from '../../contract.ts'
import { getBackoffMs, isTimeout, withJitter } from '../../errors/backoff.ts'
import { getErrorCode } from '../../errors/error-info.ts'
import { ClosedError, UnavailableError } from '../../errors/errors.ts'
import type { Log } from '../../log/log.ts'
import { addMs, DISTANT_PAST, msBetween, type TimeoutInstant } from '../../runtime/instant.ts'
import type { Timing } from '../../runtime/timing.ts'
import { onAbort } from '../../util/abort.ts'
import type { Dispatcher, SendOptions } from './dispatcher.ts'
import type { Backoff } from './recovery-monitor.ts'

/** A retry gets only the remaining time, but at least this share of a request timeout. */
const MIN_TIMEOUT_FRACTION = 1 / 5
const CLOSED = Symbol('closed')

/** When the retries of a command end. The first attempt is always made. */
export interface RetryLimit {
  /**
   * The end of an explicit `wait`, which also covers missing replicas.
   *
   * @defaultValue one request timeout after the first attempt
   */
  readonly until?: TimeoutInstant | undefined
  /** Ends the retries early. The call then rejects with the last error. */
  readonly signal?: AbortSignal | undefined
}

export const FAIL_FAST: RetryLimit = { until: DISTANT_PAST }

interface RetryOptions extends RetryLimit {
  /** The queue of the command. */
  readonly queueName: string
  /** The lock to name in an error. */
  readonly lockName?: string | undefined
}

/** The options with which one attempt sends its command. */
export type AttemptOptions = Pick<SendOptions, 'timeoutMs' | 'keepsAlive'>

export class Retrier {
  readonly #dispatcher: Dispatcher
  readonly #timing: Timing
  readonly #log: Log
  readonly #requestTimeoutMs: number
  readonly #stopping = new AbortController()
  #firstAttempt: AttemptOptions = {}

  constructor(dispatcher: Dispatcher, timing: Timing, log: Log, requestTimeoutMs: number) {
    this.#dispatcher = dispatcher
    this.#timing = timing
    this.#log = log
    this.#requestTimeoutMs = requestTimeoutMs
  }

  /** Executes a command, with retries. Throws like {@link run}. */
  send<C extends Command>(
    command: C,
    options: SendOptions,
    limit?: RetryLimit,
  ): Promise<CommandResult<C>> {
    return this.run(
      { ...limit, queueName: getQueueName(command), lockName: options.lockName },
      (attempt) => this.#dispatcher.send(command, { ...options, ...attempt }),
    )
  }

  /**
   * Repeats `attempt` during an outage. A result of `false` means that a release has found nothing.
   *
   * @throws The error of the last attempt, or `CLOSED` if the client is closed during a backoff.
   * @throws `UNAVAILABLE` if a retry returns `false`, because an earlier attempt may have worked.
   */
  async run<T>(
    options: RetryOptions,
    attempt: (options: AttemptOptions) => Promise<T>,
  ): Promise<T> {
    const { timeouts, runtime } = this.#timing
    const { queueName, lockName, signal } = options
    const until = options.until ?? addMs(timeouts.now(), this.#requestTimeoutMs)
    const isStopped = () => this.#stopping.signal.aborted || signal?.aborted
    let cause: unknown
    for (let retryCount = 0; ; retryCount += 1) {
      try {
        if (retryCount === 0) return await attempt(this.#firstAttempt)
        const result = await rejectOnAbort(
          attempt({ timeoutMs: this.#getRetryTimeoutMs(until) }),
          signal,
          cause,
        )
        if (result !== false) return result
        break
      } catch (error) {
        if (!isRetryable(error, options)) throw error
        // The timeout of a retry may have been short, and says less than the error before it.
        cause = isTimeout(error) ? (cause ?? error) : error
      }
      const remainingMs = msBetween(timeouts.now(), until)
      if (remainingMs <= 0 || isStopped()) throw cause
      const delayMs = Math.min(withJitter(getBackoffMs(retryCount), runtime.random()), remainingMs)
      this.#log.retry(`a command for "${lockName ?? queueName}"`, delayMs, cause)
      await this.#backOff({ name: queueName, cause, delayMs }, signal)
      if (this.#stopping.signal.reason === CLOSED) throw new ClosedError(lockName)
      if (isStopped()) throw cause
    }
    const message = `"${lockName}": the lease has ended, but it may have expired before this release, which an outage interrupted. Check that the token is right, and whether another holder has overlapped with its work`
    throw new UnavailableError(lockName, message, { cause })
  }

  /** Ends all retries, now and later. Each call rejects with its last error. */
  stop(): void {
    this.#stopping.abort()
  }

  /** Like {@link stop}, but a call that is backing off rejects with `CLOSED`. */
  handleClose(): void {
    this.#stopping.abort(CLOSED)
  }

  /** Returns a copy with which every call fails fast, and makes its one attempt with `options`. */
  withoutRetries(options: AttemptOptions): Retrier {
    const copy = new Retrier(this.#dispatcher, this.#timing, this.#log, this.#requestTimeoutMs)
    copy.#firstAttempt = options
    copy.stop()
    return copy
  }

  #getRetryTimeoutMs(until: TimeoutInstant): number {
    const remainingMs = msBetween(this.#timing.timeouts.now(), until)
    const minMs = MIN_TIMEOUT_FRACTION * this.#requestTimeoutMs
    return Math.min(Math.max(remainingMs, minMs), this.#requestTimeoutMs)
  }

  async #backOff(backoff: Backoff, signal: AbortSignal = this.#stopping.signal): Promise<void> {
    const cleanUps = [this.#timing.runtime.stayAlive()]
    await new Promise<void>((wake) => {
      for (const each of [signal, this.#stopping.signal]) cleanUps.push(onAbort(each, () => wake()))
      void this.#dispatcher.recovery.sleep(backoff).then(wake)
    })
    for (const cleanUp of cleanUps) cleanUp()
  }
}

/** Settles like `work`, but rejects with `error` as soon as `signal` aborts. */
function rejectOnAbort<T>(
  work: Promise<T>,
  signal: AbortSignal | undefined,
  error: unknown,
): Promise<T> {
  return new Promise((resolve, reject) => {
    const stopListening = signal && onAbort(signal, () => reject(error))
    void work.then(resolve, reject).finally(stopListening)
  })
}

function isRetryable(error: unknown, { until }: RetryLimit): boolean {
  const code = getErrorCode(error)
  return code === 'UNAVAILABLE' || (code === 'NOT_REPLICATED' && until !== undefined)
}
