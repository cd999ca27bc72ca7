/** Implements `Locks.ping`. */

import { createSharedRequest } from '../command.ts'
import type { LockRequest } from '../contract.ts'
import type { ClientServices } from '../core/client-services.ts'
import type { CallHandler } from '../core/dispatch/call.ts'
import { getErrorMessage } from '../errors/error-info.ts'
import { BackendError, HoldfastError, UnavailableError } from '../errors/errors.ts'
import { DISTANT_PAST, msBetween, type TimeoutInstant } from '../runtime/instant.ts'
import { formatDuration } from '../util/format.ts'
import type { Duration } from '../validation/duration.ts'

/** Options for `locks.ping()`. */
export interface PingOptions {
  /**
   * How long to wait for the server, including the time to connect. A number is in milliseconds.
   * Keep it below the timeout of the probe that calls it.
   *
   * @defaultValue `'1s'`
   */
  readonly timeout?: Duration | undefined
}

/** The result of `locks.ping()`. It is an object, because a latency of 0 would be falsy. */
export interface PingResult {
  /** How long this check has waited for the server, in milliseconds. */
  readonly latencyMs: number
}

/** No lock has this queue name, so the read never waits for a writer. */
const READ_COMMAND = { op: 'inspect', name: 'diagnose:', maxWaiters: 0 } as const
/** How long a trial lock that was granted counts as proof that the server accepts writes. */
const TRIAL_LOCK_INTERVAL_MS = 30_000
const TRIAL_LOCK_TTL_MS = 1000

/** One run of the steps of a check. */
interface Probe {
  /** What the server has yet to do, for the message of a timeout. */
  awaiting: 'respond' | 'confirm a write'
}

/**
 * Checks that the server can grant locks. A probe has three steps:
 *
 * 1. A read, which also replaces a dead connection.
 * 2. `Backend.checkWritable`, which asks for the server's role and alarms.
 * 3. A trial lock, if one is due. Only a write reveals a full disk or a missing permission.
 *
 * All checks of a client share one probe, so they do not pile up during an outage.
 */
export class HealthChecker {
  readonly #client: Pick<ClientServices, 'backend' | 'dispatcher' | 'shutdown' | 'timing'>
  /** The checks that wait for the probe. One that times out removes itself. */
  readonly #pendingChecks = new Set<(error: HoldfastError | undefined) => void>()
  /** The probe in flight. */
  #probe: Probe | undefined
  /** Why the last probe failed. A backend may need longer than a check's timeout to find out. */
  #lastError: HoldfastError | undefined
  /** Set until the trial lock has a result. A retry repeats it, and so stores nothing new. */
  #trialRequest: LockRequest | undefined
  /** The queue of the trial lock. Each client has its own, so that their checks do not contend. */
  readonly #trialName: string
  #trialGrantedAt: TimeoutInstant = DISTANT_PAST

  constructor(client: Pick<ClientServices, 'backend' | 'dispatcher' | 'shutdown' | 'timing'>) {
    this.#client = client
    this.#trialName = `diagnose:${client.timing.runtime.token()}`
  }

  /** Settles within `timeoutMs`. Rejects with a `HoldfastError` if the server cannot grant locks. */
  check(timeoutMs: number): Promise<PingResult> {
    const { shutdown, timing } = this.#client
    if (shutdown.isClosed) return shutdown.rejectClosed()
    return new Promise((resolve, reject) => {
      const startedAt = timing.timeouts.now()
      const allowExit = timing.runtime.stayAlive()
      const finish = (error: HoldfastError | undefined): void => {
        this.#pendingChecks.delete(finish)
        timer.cancel()
        allowExit()
        if (error) reject(error)
        else resolve({ latencyMs: msBetween(startedAt, timing.timeouts.now()) })
      }
      const timer = timing.timeouts.scheduleAfter(timeoutMs, () =>
        finish(this.#createTimeoutError(timeoutMs)),
      )
      this.#pendingChecks.add(finish)
      if (!this.#probe) this.#sendProbe()
    })
  }

  /**
   * Each step has the client's request timeout, not that of a check. A short timeout would make the
   * dispatcher reset a slow connection that locks depend on.
   */
  #sendProbe(): void {
    const { dispatcher, timing } = this.#client
    const probe: Probe = (this.#probe = { awaiting: 'respond' })
    const writeIfDue = (): void => {
      const sinceGrantMs = msBetween(this.#trialGrantedAt, timing.timeouts.now())
      if (sinceGrantMs < TRIAL_LOCK_INTERVAL_MS) this.#settle(probe, undefined)
      else this.#sendTrialLock(probe)
    }
    const checkWritable = (): void => dispatcher.checkWritable(this.#createStep(probe, writeIfDue))
    dispatcher.submit(READ_COMMAND, this.#createStep(probe, checkWritable))
  }

  #sendTrialLock(probe: Probe): void {
    const { dispatcher, timing } = this.#client
    probe.awaiting = 'confirm a write'
    // The lock is shared, so an earlier trial whose release was lost cannot block it.
    const request = (this.#trialRequest ??= createSharedRequest(
      { name: this.#trialName, ownerToken: timing.runtime.token() },
      TRIAL_LOCK_TTL_MS,
    ))
    const release = (): void => {
      this.#trialRequest = undefined
      this.#trialGrantedAt = timing.timeouts.now()
      const succeed = this.#createStep(probe, () => this.#settle(probe, undefined))
      dispatcher.submit({ op: 'release', ref: request, retainMs: 0 }, succeed)
    }
    dispatcher.submit({ op: 'acquire', request }, this.#createStep(probe, release))
  }

  /** Returns a handler that calls `next` after a result, unless the probe has timed out. */
  #createStep(probe: Probe, next: () => void): CallHandler<unknown> {
    const { backend, timing } = this.#client
    return {
      // It overtakes the backlog, so that an overloaded client does not report an outage.
      priority: 'urgent',
      deadline: timing.clock.now(),
      onResult: () => {
        if (this.#probe === probe) next()
      },
      onError: (error) => this.#settle(probe, toHoldfastError(backend.kind, error)),
      onTimeout: () => {
        this.#probe = undefined
        // A check that has joined recently still has time, and the server may have recovered.
        if (this.#pendingChecks.size > 0) this.#sendProbe()
      },
    }
  }

  #settle(probe: Probe, error: HoldfastError | undefined): void {
    if (this.#probe !== probe) return
    this.#probe = undefined
    this.#lastError = error
    for (const finish of this.#pendingChecks) finish(error)
  }

  #createTimeoutError(timeoutMs: number): UnavailableError {
    const { kind } = this.#client.backend
    const problem = `did not ${this.#probe?.awaiting} within ${formatDuration(timeoutMs)}`
    const lastError = this.#lastError ? `; the last error was: ${this.#lastError.message}` : ''
    return new UnavailableError(undefined, `the server (${kind}) ${problem}${lastError}`)
  }
}

/** A faulty backend may reject with any value. */
function toHoldfastError(kind: string, cause: unknown): HoldfastError {
  if (cause instanceof HoldfastError) return cause
  return new BackendError('UNAVAILABLE', `${kind}: ${getErrorMessage(cause)}`, { cause })
}
