/** Implements `Locks.checkHealth`. */
import type { Client } from '../core/client.ts'
import { BackendError, HoldfastError, UnavailableError } from '../errors.ts'
import { msBetween } from '../runtime/instant.ts'
import type { Duration } from '../util/duration.ts'
import { getErrorMessage } from '../util/error-info.ts'
import { formatDuration } from '../util/format.ts'

/** Options for `locks.checkHealth()`. */
export interface HealthOptions {
  /**
   * How long to wait for the server, including the time to connect. A number is in milliseconds.
   * Keep it below the timeout of the probe that calls it.
   *
   * @defaultValue `'1s'`
   */
  readonly timeout?: Duration | undefined
}

/** The result of `locks.checkHealth()`. */
export type Health =
  | {
      /** The server has replied. */
      readonly ok: true
      /** How long this check waited for the reply. */
      readonly latencyMs: number
    }
  | {
      /** The server has not replied in time or has reported an error, or the client is closed. */
      readonly ok: false
      /** The reason. Its `code` is usually `UNAVAILABLE`, `PERMISSION_DENIED` or `CLOSED`. */
      readonly error: HoldfastError
    }

/** No lock has this queue name, so the read never waits for a writer. */
const PROBE_COMMAND = { op: 'inspect', name: 'diagnose:', maxWaiters: 0 } as const

/**
 * Checks that the server replies. All checks of a client share one read, so they do not pile up
 * during an outage.
 */
export class HealthChecker {
  readonly #client: Pick<Client, 'backend' | 'dispatcher' | 'shutdown' | 'timing'>
  /** The checks that wait for the probe. One that times out removes itself. */
  readonly #pendingChecks = new Set<(error: HoldfastError | undefined) => void>()
  /** Identifies the probe in flight. */
  #probe: object | undefined

  constructor(client: Pick<Client, 'backend' | 'dispatcher' | 'shutdown' | 'timing'>) {
    this.#client = client
  }

  /** Resolves within `timeoutMs`, and never rejects. */
  check(timeoutMs: number): Promise<Health> {
    const { backend, shutdown, timing } = this.#client
    if (shutdown.isClosed)
      return shutdown.rejectClosed().catch((error: HoldfastError) => ({ ok: false, error }))
    return new Promise((resolve) => {
      const startedAt = timing.timeouts.now()
      const allowExit = timing.runtime.stayAlive()
      const finish = (error: HoldfastError | undefined): void => {
        this.#pendingChecks.delete(finish)
        timer.cancel()
        allowExit()
        const latencyMs = msBetween(startedAt, timing.timeouts.now())
        resolve(error ? { ok: false, error } : { ok: true, latencyMs })
      }
      const timer = timing.timeouts.scheduleAfter(timeoutMs, () =>
        finish(createTimeoutError(backend.kind, timeoutMs)),
      )
      this.#pendingChecks.add(finish)
      if (!this.#probe) this.#sendProbe()
    })
  }

  /**
   * The probe has the client's request timeout, not that of a check. A short timeout would make the
   * dispatcher reset a slow connection that locks depend on.
   */
  #sendProbe(): void {
    const { backend, dispatcher, timing } = this.#client
    const probe = (this.#probe = {})
    const settle = (error: HoldfastError | undefined): void => {
      if (this.#probe !== probe) return
      this.#probe = undefined
      for (const finish of this.#pendingChecks) finish(error)
    }
    dispatcher.submit(PROBE_COMMAND, {
      // It overtakes the backlog, so that an overloaded client does not report an outage.
      priority: 'urgent',
      deadline: timing.clock.now(),
      onResult: () => settle(undefined),
      onError: (error) => settle(toHoldfastError(backend.kind, error)),
      onTimeout: () => {
        this.#probe = undefined
        // A check that has joined recently still has time, and the server may have recovered.
        if (this.#pendingChecks.size > 0) this.#sendProbe()
      },
    })
  }
}

function createTimeoutError(kind: string, timeoutMs: number): UnavailableError {
  const message = `the server (${kind}) did not respond within ${formatDuration(timeoutMs)}`
  return new UnavailableError(undefined, message)
}

/** A custom backend may reject with any value. */
function toHoldfastError(kind: string, cause: unknown): HoldfastError {
  if (cause instanceof HoldfastError) return cause
  return new BackendError('UNAVAILABLE', `${kind}: ${getErrorMessage(cause)}`, { cause })
}
