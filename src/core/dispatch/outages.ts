/**
 * The records of outages: of a client, of a name, and of one caller. Other modules report replies
 * and failures to them, and keep no record of their own.
 *
 * They differ because a server can fail for only some commands: one shard may be down, and a full
 * memory rejects new requests, but not renewals.
 */

import { isPermanentError, isServerError } from '../../errors/backoff.ts'
import { getErrorMessage } from '../../errors/error-info.ts'
import {
  addMs,
  DISTANT_PAST,
  latest,
  msBetween,
  type TimeoutInstant,
} from '../../runtime/instant.ts'
import type { TimerQueue } from '../../runtime/timer-queue.ts'

/** A period in which the server has not executed commands. */
export interface Outage {
  readonly since: TimeoutInstant
  /** The last error, or `undefined` if the commands only timed out. */
  readonly cause: unknown
  /** `ClientOutage.timeoutDetail` at the last failure. The reply to a cancellation would clear it. */
  readonly timeoutDetail?: string
}

/** Whether a connection has failed, or a command has timed out, since the client's last result. */
export class ClientOutage {
  readonly #clock: Pick<TimerQueue<'timeout'>, 'now'>
  readonly #memoryMs: number
  #failure: { readonly cause: unknown; readonly at: TimeoutInstant } | undefined

  constructor(clock: Pick<TimerQueue<'timeout'>, 'now'>, requestTimeoutMs: number) {
    this.#clock = clock
    // An idle client gets no result, and must not blame a later outage on an old error.
    this.#memoryMs = 2 * requestTimeoutMs
  }

  /** `cause` is the last connection error, or `undefined` if there were only timeouts. */
  get current(): Pick<Outage, 'cause'> | undefined {
    const failure = this.#failure
    return failure && this.#clock.now() < addMs(failure.at, this.#memoryMs) ? failure : undefined
  }

  /**
   * The end of a timeout's message: the last connection error since the last result, or nothing.
   * A resend or a race hides that error from the caller, although it often names the cause.
   */
  get timeoutDetail(): string {
    const cause = this.current?.cause
    return cause === undefined ? '' : `; the last error was: ${getErrorMessage(cause)}`
  }

  recordResult(): void {
    this.#failure = undefined
  }

  /** Records a connection error, or a timeout if `cause` is `undefined`. */
  recordFailure(cause: unknown, now: TimeoutInstant): void {
    if (cause !== undefined || !this.current) this.#failure = { cause, at: now }
  }
}

/** What the callers of one name have seen of the server. Those that send nothing rely on it. */
export class NameOutage {
  #current: Outage | undefined
  #repliedAt: TimeoutInstant = DISTANT_PAST

  get current(): Outage | undefined {
    return this.#current
  }

  /** The last reply to any caller of the name. */
  get repliedAt(): TimeoutInstant {
    return this.#repliedAt
  }

  /**
   * Returns the outage as it applies to a caller that has sent nothing.
   *
   * @param silentSince - Set if the client has had no reply for a whole request timeout, which is an
   *   outage even before a command has timed out.
   */
  getForCaller(calledAt: TimeoutInstant, silentSince?: TimeoutInstant): Outage | undefined {
    const since = this.#current?.since ?? silentSince
    if (since === undefined) return undefined
    const cause = this.#current?.cause
    // An error that a poll tolerates could be permanent for a new request, which should find out.
    return { since: latest(since, calledAt), cause: isPermanentError(cause) ? undefined : cause }
  }

  recordReply(at: TimeoutInstant): void {
    this.#current = undefined
    this.#repliedAt = at
  }

  recordFailure(outage: Outage): void {
    this.#current = { ...outage, since: this.#current?.since ?? outage.since }
  }
}

/** What has happened to the commands of one caller, across its attempts. */
export class CallerOutage {
  #current: Outage | undefined
  #progressAt: TimeoutInstant = DISTANT_PAST

  get current(): Outage | undefined {
    return this.#current
  }

  /** The last sign of progress, or the start of the current attempt if that is later. */
  get progressAt(): TimeoutInstant {
    return this.#progressAt
  }

  /** Starts with what the other callers of the name have seen. See `NameOutage.getForCaller`. */
  inherit(outage: Outage | undefined): void {
    this.#current = outage
  }

  recordAttempt(now: TimeoutInstant): void {
    this.#progressAt = now
  }

  recordReply(now: TimeoutInstant, name: NameOutage | undefined): void {
    this.#current = undefined
    this.#progressAt = now
    name?.recordReply(now)
  }

  /** Records that the server is working through the commands ahead of this caller's. */
  recordProgress(at: TimeoutInstant): void {
    this.#progressAt = latest(this.#progressAt, at)
    // Progress on other commands says nothing about an error such as `STORE_FULL`.
    if (!isServerError(this.#current?.cause)) this.#current = undefined
  }

  /** Returns the outage, which starts with the first failure in a row. */
  recordFailure(failure: Failure, name: NameOutage | undefined): Outage {
    const { cause, progressAt, timeoutDetail, now, requestTimeoutMs } = failure
    const since = this.#current?.since ?? latest(this.#progressAt, progressAt)
    this.#current = { since, cause: cause ?? this.#current?.cause, timeoutDetail }
    // A caller with a short `wait` gives up before the silence amounts to an outage.
    if (cause !== undefined || msBetween(since, now) >= requestTimeoutMs)
      name?.recordFailure(this.#current)
    return this.#current
  }
}

/** A command that has failed, or has timed out if `cause` is `undefined`. */
interface Failure {
  readonly cause: unknown
  /** The last progress while the command was pending. */
  readonly progressAt: TimeoutInstant
  readonly timeoutDetail: string
  readonly now: TimeoutInstant
  readonly requestTimeoutMs: number
}
