/**
 * Keeps a lock on the server after `maxHold` has ended its lease, while the holder is stopping.
 *
 * One release with a retention of `grace` would be simpler, but a retained request has no owner.
 * The next holder would then wait for all of `grace`, even if the work had stopped at once.
 */

import type { RenewResult, RequestRef } from '../../contract.ts'
import { addMs, earliest, latest, type LeaseInstant, NEVER } from '../../runtime/instant.ts'
import type { LeaseRenewer, Renewable, RenewalEntry } from './lease-renewer.ts'

interface GracePeriodDeps {
  readonly clock: { now(): LeaseInstant }
  readonly renewer: Pick<LeaseRenewer, 'add' | 'remove' | 'schedule' | 'scheduleRetry' | 'renewNow'>
}

interface GracePeriodOptions {
  readonly ref: Required<RequestRef>
  readonly ttlMs: number
  /** When the grace period ends, on the monotonic clock. The lease clock jumps with the wall clock. */
  readonly endsAt: number
  /** When the renewals end. The server retains the lock for the rest of the grace period. */
  readonly renewUntil: LeaseInstant
  /** The lock is safe without a renewal until this time. */
  readonly validUntil: LeaseInstant
  /** Returns for how long a renewal with this TTL makes the lock safe. */
  readonly getValidityMs: (ttlMs: number) => number
  /** Returns the time from a renewal with this TTL until the next one. */
  readonly getIntervalMs: (ttlMs: number) => number
  /** Called when the renewals have ended by themselves, or have found the lock missing. */
  onEnd(isHeld: boolean): void
}

export class GracePeriod implements Renewable {
  readonly priority = 'renewal'
  readonly ref: Required<RequestRef>
  readonly ttlMs: number
  readonly endsAt: number

  readonly #deps: GracePeriodDeps
  readonly #options: GracePeriodOptions
  /** The time by which a renewal has to succeed. The renewer derives its timeouts from it. */
  #renewBy: LeaseInstant
  #renewal: RenewalEntry | undefined

  constructor(deps: GracePeriodDeps, options: GracePeriodOptions) {
    this.ref = options.ref
    this.ttlMs = options.ttlMs
    this.endsAt = options.endsAt
    this.#deps = deps
    this.#options = options
    this.#renewBy = options.validUntil
  }

  get intervalMs(): number {
    return this.#options.getIntervalMs(this.ttlMs)
  }

  get deadline(): LeaseInstant {
    return earliest(this.#renewBy, this.#options.renewUntil)
  }

  /** @param renewAt - When the lease's next renewal was due. */
  start(renewAt: LeaseInstant): void {
    const isCovered = this.#renewBy >= this.#options.renewUntil
    this.#renewal = this.#deps.renewer.add(this, this.ref.fencingToken, isCovered ? NEVER : renewAt)
  }

  stop(): void {
    this.#deps.renewer.remove(this.#renewal)
    this.#renewal = undefined
  }

  handleRenewResult(result: RenewResult, sentAt: LeaseInstant): void {
    if (!this.#renewal) return
    if (result.status !== 'held' || result.fencingToken !== this.ref.fencingToken)
      return this.#options.onEnd(false)
    const { getValidityMs, getIntervalMs, renewUntil } = this.#options
    const grantedTtlMs = Math.min(this.ttlMs, result.ttlMs)
    const validUntil = addMs(sentAt, getValidityMs(grantedTtlMs))
    this.#renewBy = latest(this.#renewBy, validUntil)
    const renewAt = validUntil >= renewUntil ? NEVER : addMs(sentAt, getIntervalMs(grantedTtlMs))
    this.#deps.renewer.schedule(this.#renewal, renewAt)
  }

  handleRenewError(error: unknown): void {
    this.#deps.renewer.scheduleRetry(this.#renewal, error)
  }

  handleDeadline(): void {
    const now = this.#deps.clock.now()
    if (now >= this.#options.renewUntil) return this.#options.onEnd(true)
    // The server keeps the lock for another margin, and a renewal never restores an expired one.
    // So it is safe to go on until the server reports the lock missing.
    this.#renewBy = addMs(now, this.intervalMs)
    this.#deps.renewer.schedule(this.#renewal, now)
  }

  /** A new primary may lack the last renewal. */
  handleEvent(type: 'request-changed' | 'resync', dueAt?: LeaseInstant): void {
    if (type === 'resync') this.#deps.renewer.renewNow(this.#renewal, this.priority, dueAt)
  }
}
