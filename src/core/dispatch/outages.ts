/**
 * The records of outages: one for the client, and one for each name that has callers. Other modules
 * report replies and failures to them, and keep no record of their own.
 *
 * The two differ because a server can fail for only some names, as when one shard is down.
 */

import { isServerError } from '../../errors/backoff.ts'
import { getErrorMessage } from '../../errors/error-info.ts'
import { addMs, DISTANT_PAST, latest, type TimeoutInstant } from '../../runtime/instant.ts'
import type { TimerQueue } from '../../runtime/timer-queue.ts'

/** A period in which the server has not executed commands. */
export interface Outage {
  readonly since: TimeoutInstant
  /** The last error, or `undefined` if the commands only timed out. */
  readonly cause: unknown
  /** `ClientOutage.timeoutDetail` at the last failure. The reply to a cancellation would clear it. */
  readonly timeoutDetail: string
}

interface Failure {
  readonly cause: unknown
  readonly at: TimeoutInstant
}

const NO_FAILURE: Failure = { cause: undefined, at: DISTANT_PAST }

/** Whether a connection has failed, or a command has timed out, since the client's last result. */
export class ClientOutage {
  readonly #clock: Pick<TimerQueue<'timeout'>, 'now'>
  readonly #memoryMs: number
  #failure = NO_FAILURE

  constructor(clock: Pick<TimerQueue<'timeout'>, 'now'>, requestTimeoutMs: number) {
    this.#clock = clock
    // An idle client gets no result, and must not blame a later outage on an old error.
    this.#memoryMs = 2 * requestTimeoutMs
  }

  /** `cause` is the last connection error, or `undefined` if there were only timeouts. */
  get current(): Pick<Outage, 'cause'> | undefined {
    const failure = this.#failure
    return this.#clock.now() < addMs(failure.at, this.#memoryMs) ? failure : undefined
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
    this.#failure = NO_FAILURE
  }

  /** Records a connection error, or a timeout if `cause` is `undefined`. */
  recordFailure(cause: unknown, now: TimeoutInstant): void {
    if (cause !== undefined || !this.current) this.#failure = { cause, at: now }
  }
}

/** What the callers of one name have seen of the server. Those that send nothing rely on it too. */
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

  /** Returns the part of the outage that a caller has waited through. */
  getSince(calledAt: TimeoutInstant): Outage | undefined {
    const outage = this.#current
    return outage && { ...outage, since: latest(outage.since, calledAt) }
  }

  recordReply(at: TimeoutInstant): void {
    this.#current = undefined
    this.#repliedAt = at
  }

  /** Records that the server is working through the commands ahead of a caller's. */
  recordProgress(): void {
    // Progress on other commands says nothing about an error such as `STORE_FULL`.
    if (!isServerError(this.#current?.cause)) this.#current = undefined
  }

  /** An outage starts with the first failure in a row, and keeps its cause through timeouts. */
  recordFailure({ since, cause = this.#current?.cause, timeoutDetail }: Outage): Outage {
    return (this.#current = { since: this.#current?.since ?? since, cause, timeoutDetail })
  }
}
