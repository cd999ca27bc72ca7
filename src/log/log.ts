/** Routes a client's warnings and debug messages to its logger, to `NODE_DEBUG`, or to Node. */

import { getErrorCode } from '../errors/error-info.ts'
import { HoldfastError } from '../errors/errors.ts'
import { escapeControlChars, escapeMessage } from '../util/escape.ts'
import { formatDuration } from '../util/format.ts'
import { WarningLimiter } from './warning-limiter.ts'

/**
 * A logger, such as pino, winston or `console`. pino and winston also get structured fields. Any
 * other logger is called with one string, which suits every argument order.
 *
 * Without a logger, warnings are process warnings, which Node.js prints to stderr. Each has a
 * `code`, and a message that says what to do.
 *
 * After these warnings, check whether the work was done, and done only once:
 *
 * - `HOLDFAST_LEASE_LOST`: a lease was lost or exceeded `maxHold`, and no rejection reports that:
 *   it came from `acquire`, it was the term of a campaign, or its function threw another error.
 *   A leader that an operator has removed campaigns again. To keep it out, stop its process.
 * - `HOLDFAST_GRACE_PERIOD_EXCEEDED`: a function or a leader is still running `grace` after its
 *   signal aborted. Make it stop on the signal, or set a longer `grace`.
 * - `HOLDFAST_JOB_FAILED`: an attempt of a started job threw or was interrupted, or the job cannot
 *   reach the server. It is also emitted by the process that finds a crashed attempt.
 * - `HOLDFAST_JOB_COMPLETION_UNCONFIRMED`: a run succeeded, but the server did not confirm its
 *   record within one `ttl`. Another replica may repeat it.
 * - `HOLDFAST_FENCING_TABLE_CREATED`: a guard has created its missing table. That is normal on first
 *   use. If the table was dropped, the guard has forgotten its tokens, and may accept a stale holder.
 *
 * This one reports a function that hangs, or a missing `release()`:
 *
 * - `HOLDFAST_LONG_HOLD`: a lock without `maxHold` has been held for over a minute. The message
 *   names the lock, its label and the function, and `NODE_DEBUG=holdfast` adds the stack of the
 *   call. The same code is reported once an hour. With `file:`, the warning only goes to a `logger`.
 *
 * These report a long wait. If `holdfast:slow-acquire` has a subscriber, it gets the message
 * instead:
 *
 * - `HOLDFAST_SLOW_ACQUIRE`: a caller has waited for 5 s for the server, or for the holder of a
 *   lock, whom the message names. Waiting for a holder is not logged with a finite `wait`, or for a
 *   semaphore or an election. It is emitted once an hour for each of up to 100 names.
 * - `HOLDFAST_DEADLOCK`: two clients each hold a lock that the other waits for. Acquire the locks
 *   in the same order everywhere, or all in one call.
 * - `HOLDFAST_SELF_DEADLOCK`: the enclosing code or a parent process holds the lock. Acquire it
 *   only once, and pass the lease down.
 *
 * These concern jobs and elections:
 *
 * - `HOLDFAST_JOB_MISSED`: no attempt could start in time for an occurrence, and not because the
 *   previous run was still going. Check for downtime or an outage. A paused job misses nothing.
 * - `HOLDFAST_JOB_OVERDUE`: a run without a finite `maxHold` has taken 90% of the time between two
 *   occurrences. Check whether it hangs, and set `maxHold`.
 * - `HOLDFAST_JOB_CLOCK_SKEW`: on etcd, another replica's clock is over 5 s ahead, so the job runs
 *   early. Synchronize the clocks.
 * - `HOLDFAST_CAMPAIGN_FAILED`: `onStoppedLeading` threw, or the server refused the campaign at its
 *   start, so this process has left the election. Handle the rejection of `candidate.done`.
 * - `HOLDFAST_CAMPAIGN_RETRYING`: an error that does not end the campaign. If `onStartedLeading`
 *   threw, the leader resigns and campaigns again, so check how far its work got. An error of
 *   `onNewLeader` or `onError` is only reported. An error of the server is retried without end,
 *   and reported once an hour for each code.
 * - `HOLDFAST_TASK_REPLACED`: a client has started a job or a campaign of the same name again, which
 *   stops the earlier one. Give each its own name. To replace one on purpose, call `stop()` first.
 *
 * These concern the configuration:
 *
 * - `HOLDFAST_TOO_MANY_CLIENTS`: ten clients with the same URL and prefix are open, each with its
 *   own connections. Call `connect()` once, and share the client. All driver clients of one backend
 *   count as one URL. The warning is emitted once an hour for each URL and prefix, with the calling
 *   line, and never in Cloudflare Workers.
 * - `HOLDFAST_DURATION_WITHOUT_UNIT`: a number counts as milliseconds, but probably means seconds.
 *   Add the unit. It is emitted once, for a `wait` below 100 whose timeout is no error, as in
 *   `tryRun`.
 * - `HOLDFAST_SHARED_DATABASE`: the MySQL table of the locks is in the application's database,
 *   where a migration tool may drop it. Give the locks their own database, or exclude the table.
 * - `HOLDFAST_SEMAPHORE_LIMIT_MISMATCH`: a caller found a semaphore busy, and a holder has another
 *   limit. Unless a deploy is changing the limit, set the same one everywhere. It is emitted once
 *   an hour for each of up to 100 names.
 * - `HOLDFAST_INSTRUMENTED_TOO_EARLY`: `instrument()` from `holdfast/otel` ran before the meter
 *   provider was registered, so it records no metrics. Call it after the SDK has started. This is
 *   always a process warning.
 * - `HOLDFAST_JOBS_NOT_LISTED`: `instrument({ locks })` could not list the jobs. Unless the server is
 *   down, allow the account to run `holdfast ls`. This is a process warning, at most once an hour.
 * - `HOLDFAST_TRACING_FAILED`: the tracer or a span processor threw, so a span is missing. The lock
 *   is not affected. The same error is reported once an hour.
 *
 * @example
 * ```ts
 * import type { Logger } from 'holdfast'
 * import { connect } from 'holdfast'
 *
 * const logger: Logger = { warn: (message) => console.warn(message), debug() {} }
 * const locks = connect({ logger })
 * ```
 */
export interface Logger {
  /** Logs a problem that needs an operator or a change of code. */
  warn(message: string): unknown
  /** Logs a connection event, a retry or a backoff. */
  debug(message: string): unknown
}

/** Only text, because an error or a command may refer to an owner token or a password. */
type LogFields = Readonly<Record<string, string>>

const WARNING_TYPE = 'HoldfastWarning'

/** The result of `debuglog` of `node:util`. */
interface DebugPrinter {
  (format: string, message: string): void
  readonly enabled: boolean
}

/** Creates a warning in the form that Node passes to the listeners of `warning`. */
export function createWarning(code: string, message: string): Error {
  return Object.assign(new Error(message), { name: WARNING_TYPE, code: `HOLDFAST_${code}` })
}

/** The log of one client. Its methods never throw. */
export class Log {
  /** Receives the cause of each retry. The CLI tells its user about an outage. */
  onRetry: ((cause: unknown) => void) | undefined
  readonly #logger: Logger | undefined
  readonly #printDebug: DebugPrinter | undefined
  readonly #clock: { monotonicMs(): number }
  /** Wraps each call of the logger or of the `warning` listeners, to choose its async context. */
  readonly #callApplication: (fn: () => unknown) => unknown
  readonly #limiterByCode = new Map<string, WarningLimiter>()
  readonly #warnedOnce = new Set<string>()

  constructor(
    clock: { monotonicMs(): number },
    logger?: Logger,
    printDebug?: DebugPrinter,
    callApplication = (fn: () => unknown): unknown => fn(),
  ) {
    this.#callApplication = callApplication
    this.#clock = clock
    this.#printDebug = printDebug
    this.#logger = logger
  }

  get hasLogger(): boolean {
    return this.#logger !== undefined
  }

  /** Whether `NODE_DEBUG` includes `holdfast`. */
  get isNodeDebugEnabled(): boolean {
    return this.#printDebug?.enabled === true
  }

  /** Logs a warning. Without a working logger, Node prints it to stderr, followed by `detail`. */
  warn(code: string, text: string, detail?: string): void {
    const message = escapeMessage(text)
    const fields = createFields(code, detail)
    if (!this.#warnThroughLogger(message, fields))
      this.#callApplication(() => process.emitWarning(message, { type: WARNING_TYPE, ...fields }))
  }

  /** Like `warn`, but at most once an hour for each code and subject. */
  warnHourly(code: string, message: string, subject = ''): void {
    const limiter = this.#limiterByCode.get(code) ?? new WarningLimiter(this.#clock)
    this.#limiterByCode.set(code, limiter)
    if (limiter.reserve(subject)) this.warn(code, message)
  }

  /** Like `warn`, but only once for each code and subject. The set of subjects must be bounded. */
  warnOnce(code: string, message: string, subject: string): void {
    const key = `${code} ${subject}`
    if (this.#warnedOnce.has(key)) return
    this.#warnedOnce.add(key)
    this.warn(code, message)
  }

  /** Like `warn`, but synchronous, because the caller may exit the process before the next tick. */
  warnSync(code: string, text: string, detail?: string): void {
    const message = escapeMessage(text)
    const fields = createFields(code, detail)
    if (this.#warnThroughLogger(message, fields)) return
    const warning = Object.assign(createWarning(code, message), fields)
    try {
      this.#callApplication(() => process.emit('warning', warning))
    } catch (error) {
      // As with `process.emitWarning`, the error of a listener is an uncaught exception.
      queueMicrotask(() => {
        throw error
      })
    }
  }

  /** Logs at debug level. `createMessage` is only called with a logger or `NODE_DEBUG`. */
  debug(createMessage: () => string): void {
    if (!this.#logger && !this.isNodeDebugEnabled) return
    const message = escapeMessage(createMessage())
    this.#print(message)
    this.#write('debug', message, {})
  }

  /** Logs at debug level that `operation` has failed, and is retried after a backoff. */
  retry(operation: string, backoffMs: number, cause?: unknown): void {
    this.onRetry?.(cause)
    this.debug(() => {
      const reason = cause === undefined ? '' : `: ${describeFailure(cause)}`
      return `retrying ${operation} in ${formatDuration(backoffMs)}${reason}`
    })
  }

  /** Prints the text as one line for `NODE_DEBUG`. */
  #print(text: string): void {
    this.#printDebug?.('%s', escapeControlChars(text))
  }

  #warnThroughLogger(message: string, fields: LogFields): boolean {
    const isLogged = this.#write('warn', message, fields)
    if (isLogged) this.#print(formatLine(message, fields))
    return isLogged
  }

  /** Returns whether a logger has accepted the message. */
  #write(level: keyof Logger, message: string, fields: LogFields): boolean {
    const logger = this.#logger
    if (!logger) return false
    try {
      const result = this.#callApplication(() =>
        callLogger(logger, level, `holdfast: ${message}`, fields),
      )
      // An asynchronous logger that fails must not end the process with an unhandled rejection.
      Promise.resolve(result).catch(() => {})
      return true
    } catch {
      // A faulty logger must not break a lock. A warning falls back to a process warning.
      return false
    }
  }
}

/** Describes an error for the log. A driver's own message is left out: it may echo a command. */
export function describeFailure(error: unknown): string {
  if (error instanceof HoldfastError) return error.message
  return getErrorCode(error) ?? 'an error of the driver'
}

/** No argument follows the message, because loggers would interpolate it for a `%s` in a name. */
function callLogger(
  logger: Logger,
  level: keyof Logger,
  message: string,
  fields: LogFields,
): unknown {
  const call = (...args: unknown[]): unknown => Reflect.apply(logger[level], logger, args)
  const isPino = Reflect.has(logger, Symbol.for('pino.serializers'))
  if (isPino) return call(fields, message)
  const isWinston = Array.isArray(Reflect.get(logger, 'transports'))
  return call(isWinston ? { ...fields, message } : formatLine(message, fields))
}

function createFields(code: string, detail: string | undefined): LogFields {
  return { code: `HOLDFAST_${code}`, ...(detail && { detail: escapeMessage(detail) }) }
}

function formatLine(message: string, { code, detail }: LogFields): string {
  return `${code ? `[${code}] ` : ''}${message}${detail ? `\n${detail}` : ''}`
}
