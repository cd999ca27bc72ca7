/** One attempt at a job, from the record of its start until that of its outcome. */

import type { ClientServices } from '../core/client-services.ts'
import { FAIL_FAST } from '../core/dispatch/retrier.ts'
import type { LeaseHandle } from '../core/lease/lease-handle.ts'
import { getBackoffMs, isPermanentError, isServerError, withJitter } from '../errors/backoff.ts'
import { getErrorMessage } from '../errors/error-info.ts'
import { HoldfastError, LeaseLostError } from '../errors/errors.ts'
import { addMs } from '../runtime/instant.ts'
import type { JobLog, NewRecord } from './log.ts'
import { type Attempt, getOriginalAt } from './records.ts'
import type { CountedAttempt } from './retries.ts'
import { wakeReplicas } from './wake-ups.ts'

interface Outcome {
  readonly record: NewRecord
  /** Removes the records that this one replaces. Call it when the server has confirmed this one. */
  readonly discardObsolete: () => void
}

/** Why a run's signal was aborted. It has no secrets, so its message is always stored. */
interface Interruption {
  readonly name: 'Interrupted'
  readonly code: string
  readonly message: string
}

export interface AttemptHooks {
  prepareSuccess(): Outcome
  prepareFailure(thrown: unknown, interruption: Interruption | undefined): Outcome
  onSucceeded(record: NewRecord): void
  onFailed(): void
}

/** The end of a job's function or command, and whether its lease had been lost by then. */
interface RunEnd {
  readonly success: Outcome
  readonly wasLost: boolean
  /** A renewal that asks the server whether the lock was removed during the run. Never rejects. */
  readonly confirmation: Promise<void> | undefined
}

/** An attempt whose start is recorded, and that has the job's lock. The caller must release it. */
export class ActiveAttempt {
  readonly status = 'active'
  readonly lease: LeaseHandle
  /** 1 for the first attempt at this occurrence. */
  readonly number: number
  /** Whether an operator has asked for this attempt. */
  readonly isTriggered: boolean
  /** The current occurrence in this job's zone, or `undefined` for a rerun of an earlier one. */
  readonly currentAt: number | undefined
  readonly #scheduledAt: number
  readonly #shutdowns: number | undefined
  readonly #client: ClientServices
  readonly #log: JobLog
  readonly #hooks: AttemptHooks
  /** Set once the run has an outcome. For a failure, it resolves when callers may stop waiting. */
  #recording: Promise<void> | undefined
  #hasSucceeded = false
  /** Set once a failure has been recorded for a run that was interrupted. */
  #interruption: Interruption | undefined

  constructor(
    client: ClientServices,
    log: JobLog,
    lease: LeaseHandle,
    attempt: Attempt,
    hooks: AttemptHooks,
  ) {
    this.#client = client
    this.#log = log
    this.lease = lease
    this.number = attempt.attempt
    this.isTriggered = attempt.triggerIds !== undefined
    this.currentAt = attempt.isRerun ? undefined : attempt.scheduledAt
    this.#scheduledAt = getOriginalAt(attempt)
    this.#shutdowns = attempt.shutdowns
    this.#hooks = hooks
  }

  /** How this attempt counts, once it has failed. */
  get counted(): CountedAttempt {
    const error = this.#interruption
    return { attempt: this.number, shutdowns: this.#shutdowns, ...(error && { error }) }
  }

  /** A new object each time, because a job's function could change it. */
  get scheduledAt(): Date {
    return new Date(this.#scheduledAt)
  }

  /** Call this as soon as the work has ended. A later expiry does not invalidate the run. */
  captureEnd(): RunEnd {
    const { loss, heldLock } = this.lease
    return {
      success: this.#hooks.prepareSuccess(),
      wasLost: loss !== undefined,
      // If the server does not reply, the local deadline has to suffice. The retries of
      // `lease.renew` would take a data loss after the run for one during the run.
      confirmation: loss ? undefined : heldLock.renew().catch(() => {}),
    }
  }

  /**
   * Records the run as a success. After one TTL, it continues to try in the background: a success
   * stays true after its lease has ended, and a late record still prevents a retry.
   *
   * @param onRetry - Called with the reason of each failed write that the caller waits out.
   * @returns A message for the operator if the server has not confirmed the record.
   * @throws `LeaseLostError` if the lease may have ended before `end`. Nothing is recorded then.
   */
  async recordSuccess(
    { success, wasLost, confirmation }: RunEnd,
    onRetry?: (reason: string) => void,
  ): Promise<string | undefined> {
    const { lease } = this
    const { clock } = this.#client.timing
    if (wasLost) throw lease.loss
    await confirmation
    if (wasRemovedEarly(lease)) throw lease.loss
    this.#recording = Promise.resolve()
    this.#hasSucceeded = true
    // A full server refuses the record but renews the lease, so its end is not a sufficient limit.
    const giveUpAt = addMs(clock.now(), lease.remainingMs)
    const problem = await this.#write(
      success,
      () => !!lease.loss || clock.now() >= giveUpAt,
      onRetry,
    )
    if (problem === undefined) return undefined
    void this.#write(success, 'background')
    return `"${lease.name}" has succeeded, but the server has not confirmed its record (${problem}). It may run again for this occurrence.`
  }

  /**
   * Returns a message for the operator if the lease was found missing after the run had counted as
   * a success. The caller must not report a failure then, which would contradict the record.
   */
  describeLateLoss(): string | undefined {
    const { name, loss } = this.lease
    if (!this.#hasSucceeded || !wasRemovedEarly(this.lease)) return undefined
    return `"${name}" has succeeded, and its lease was then found to be lost (${loss?.reason}). If that happened before the end of the run, another run may have overlapped with it.`
  }

  /**
   * Records the run as a failure, unless it has an outcome already. Tries once while the caller
   * waits, if the lease is still held, and then continues in the background. Never rejects.
   *
   * @param signal - The function's signal. Its reason says more than the `AbortError` of Node's I/O.
   */
  recordFailure(thrown: unknown, signal?: AbortSignal): Promise<void> {
    return (this.#recording ??= this.#writeFailure(thrown, signal))
  }

  async #writeFailure(thrown: unknown, signal: AbortSignal | undefined): Promise<void> {
    if (signal?.aborted) this.#interruption = toInterruption(signal.reason)
    const failure = this.#hooks.prepareFailure(thrown, this.#interruption)
    this.#hooks.onFailed()
    // After an expiry, the server is probably unavailable.
    const mayWait = this.lease.loss?.reason !== 'expired'
    if (mayWait && (await this.#write(failure, () => true)) === undefined) return
    void this.#write(failure, 'background')
  }

  /** Wakes the other replicas if a shutdown has interrupted this run, so that one takes over. */
  async handOver(): Promise<void> {
    if (this.#interruption?.code === 'CLOSED') await wakeReplicas(this.#client, this.#log.queueName)
  }

  /** Returns why a failed run was interrupted or has lost its lease, unless its error says so. */
  explainFailure(error: unknown): string | undefined {
    const { loss } = this.lease
    if (loss) return isLossOf(this.lease, error) ? undefined : toInterruption(loss).message
    // The abort reason explains itself.
    return error instanceof HoldfastError ? undefined : this.#interruption?.message
  }

  /**
   * Writes an outcome, with retries.
   *
   * @param limit - Says after each failure whether to give up. A write in the background does not
   *   keep the process alive, and gives up when the client is closed.
   * @returns Why it has given up, or `undefined` after a success.
   */
  async #write(
    outcome: Outcome,
    limit: 'background' | (() => boolean),
    onRetry?: (reason: string) => void,
  ): Promise<string | undefined> {
    const { dispatcher, log, shutdown, timing } = this.#client
    const { record } = outcome
    const { name } = this.lease
    const keepsAlive = limit !== 'background'
    // The lease's last renewal may reset the connection, which must not hide the server's answer.
    let refusal: string | undefined
    for (let retryCount = 0; ; retryCount += 1) {
      if (!keepsAlive && shutdown.isDisconnected) return 'the client was closed'
      try {
        await (keepsAlive
          ? this.#log.append(record, FAIL_FAST)
          : this.#log.appendInBackground(record))
        break
      } catch (cause) {
        const reason = getErrorMessage(cause).replace(`"${name}": `, '')
        if (isPermanentError(cause, true)) return reason
        if (isServerError(cause)) refusal = reason
        if (keepsAlive && limit()) return refusal ?? reason
        onRetry?.(reason)
        const delayMs = withJitter(getBackoffMs(retryCount), timing.runtime.random())
        log.retry(`the outcome of job "${name}"`, delayMs)
        await dispatcher.recovery.sleep({ name: this.#log.queueName, cause, delayMs, keepsAlive })
      }
    }
    // In the batch of the release, which PostgreSQL would otherwise execute a round trip later.
    if (this.lease.heldLock.isActive)
      this.lease.addInternalListener('releasing', outcome.discardObsolete)
    else outcome.discardObsolete()
    if (record.stored.type === 'succeeded') this.#hooks.onSucceeded(record)
    return undefined
  }
}

const INTERRUPTION_MESSAGES: Readonly<Record<string, string>> = {
  CLOSED: 'its client was closed, as in a shutdown',
  closed: 'its client was closed, as in a shutdown',
  STOPPED: 'an operator requested its release',
  'force-released': 'an operator forced its release',
  'max-hold': 'it exceeded maxHold',
  expired: 'its lease expired',
  'not-found': 'the server no longer had its lease',
  released: 'it released its own lease',
}

function toInterruption(abortReason: unknown): Interruption {
  const { code, reason = code } = abortReason as { code: string; reason?: string }
  return { name: 'Interrupted', code, message: INTERRUPTION_MESSAGES[reason] ?? reason }
}

function isLossOf({ name }: LeaseHandle, error: unknown): boolean {
  return error instanceof LeaseLostError && error.lockName === name
}

/** Whether the server has removed a lease before its deadline, at an unknown time. */
function wasRemovedEarly({ loss }: LeaseHandle): boolean {
  return loss?.reason === 'not-found' || loss?.reason === 'force-released'
}
