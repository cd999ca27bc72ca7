/**
 * Records what user code observes of its leases: acquisition, grant, deadlines, loss and release.
 *
 * No record may overstate how long a lock was held. The clock is therefore read before a lease's
 * remaining time, and a release is recorded before it is called.
 */

import { subscribe } from 'node:diagnostics_channel'
import { MAX_CAPACITY } from '../../../src/contract.ts'
import type { HoldfastEvents } from '../../../src/core/lease/events.ts'
import type { LeaseLostError } from '../../../src/errors/errors.ts'
import type { DetachedLease } from '../../../src/primitives/detached-lease.ts'
import { hostNow } from '../../harness/clocks/host-clock.ts'
import type { Mode, EventData, Recorder } from '../../harness/history/history.ts'
import type { TokenHandover } from '../../harness/history/token-calls.ts'

/** The parts of a lease, on one name or on several, that are used here. */
export interface ObservedLease {
  readonly signal: AbortSignal
  readonly remainingMs: number
  assertHeld(): void
  release(): Promise<'released' | 'lost' | 'unconfirmed'>
}

/** A lease whose events are recorded. */
export interface Hold<L extends ObservedLease = ObservedLease> {
  /** The id of this hold in the history. A lease on several names uses the id of the first name. */
  readonly id: string
  readonly lease: L
  /** Calls `assertHeld()` and records it. */
  check(): void
  release(): Promise<'released' | 'lost' | 'unconfirmed'>
}

export interface LockShape {
  readonly mode: Mode
  readonly weight: number
  readonly capacity: number
}

export const EXCLUSIVE: LockShape = {
  mode: 'exclusive',
  weight: MAX_CAPACITY,
  capacity: MAX_CAPACITY,
}

/** Returns the default safety margin of an ordinary lease, which `expiresAt` does not include. */
export function getMarginMs(ttlMs: number): number {
  return ttlMs / 10
}

export interface AcquireRequest<L> {
  readonly names: readonly string[]
  readonly waits: boolean
  readonly shape?: LockShape
  /** The lease's TTL, which the check of the grace period after `maxHold` needs. */
  readonly ttlMs?: number
  /** @param id - The hold's id in the history. Use it as the label, so that `inspect` shows it. */
  readonly take: (id: string) => Promise<L | undefined>
  /** Returns the fencing token for each name. */
  readonly fencingTokens: (lease: L) => readonly bigint[]
}

export class LeaseRecorder {
  readonly process: string
  readonly #recorder: Recorder
  /** The id of each active hold, by name and fencing token, for recording renewals. */
  readonly #granted = new Map<string, string>()
  #count = 0

  constructor(process: string, recorder: Recorder) {
    this.process = process
    this.#recorder = recorder
    subscribe('holdfast:renew', (message) => {
      const { lockName, fencingToken, remainingMs } = message as HoldfastEvents['holdfast:renew']
      const hold = this.#granted.get(keyOf(lockName, fencingToken))
      if (hold !== undefined)
        this.record({ kind: 'deadline', hold, until: hostNow() + remainingMs })
    })
  }

  /** @param at - The event's time. Defaults to now. */
  record(data: EventData, at?: number): void {
    this.#recorder.record(this.process, data, at)
  }

  /**
   * Calls `take` and records the outcome. Returns `undefined` if a non-blocking attempt was busy.
   */
  async acquire<L extends ObservedLease>(request: AcquireRequest<L>): Promise<Hold<L> | undefined> {
    const taken = await this.#take(request)
    if (!taken) return undefined
    const { lease, id, parts } = taken
    const { shape = EXCLUSIVE, ttlMs } = request
    const fields = { ...shape, ...(ttlMs !== undefined && { initialTtlMs: ttlMs }) }
    return this.#watch(lease, id, parts, request.fencingTokens(lease), fields)
  }

  /** Like `acquire`, for a detached lease. Returns what another process needs to take it over. */
  async acquireDetached(
    name: string,
    ttlMs: number,
    request: Pick<AcquireRequest<DetachedLease>, 'waits' | 'take'>,
  ): Promise<TokenHandover | undefined> {
    const taken = await this.#take({ ...request, names: [name] })
    if (!taken) return undefined
    const { lease, id: hold } = taken
    const fencingToken = Number(lease.fencingToken)
    const until = hostNow() + (lease.expiresAt.getTime() - Date.now()) - getMarginMs(ttlMs)
    this.record({
      kind: 'granted',
      hold,
      name,
      fencingToken,
      until,
      isDetached: true,
      ...EXCLUSIVE,
    })
    return { hold, name, token: lease.token, fencingToken }
  }

  async #take<L>({ names, waits, take }: Pick<AcquireRequest<L>, 'names' | 'waits' | 'take'>) {
    this.#count += 1
    const id = `${this.process}/${this.#count}`
    const parts = names.map((name, index) => ({
      name,
      hold: index === 0 ? id : `${id}.${index + 1}`,
    }))
    for (const part of parts) this.record({ kind: 'invoked', waits, ...part })
    const recordFailure = (code: string): void => {
      for (const { hold } of parts) this.record({ kind: 'acquire-failed', hold, code })
    }
    let lease: L | undefined
    try {
      lease = await take(id)
    } catch (error) {
      recordFailure(String((error as { readonly code?: unknown }).code))
      throw error
    }
    if (!lease) {
      recordFailure('LOCK_BUSY')
      return undefined
    }
    return { lease, id, parts }
  }

  #watch<L extends ObservedLease>(
    lease: L,
    id: string,
    parts: readonly { readonly name: string; readonly hold: string }[],
    fencingTokens: readonly bigint[],
    shape: LockShape & { readonly initialTtlMs?: number },
  ): Hold<L> {
    // Read the clock first, because the recorded deadline may be too early and never too late.
    const until = hostNow() + lease.remainingMs
    for (const [index, part] of parts.entries()) {
      this.record({
        kind: 'granted',
        fencingToken: Number(fencingTokens[index]),
        until,
        ...part,
        ...shape,
      })
      this.#granted.set(keyOf(part.name, fencingTokens[index]!), part.hold)
    }
    const forget = (): void => {
      for (const [index, { name }] of parts.entries())
        this.#granted.delete(keyOf(name, fencingTokens[index]!))
    }
    const recordLoss = (by: 'signal' | 'check', { reason }: LeaseLostError): void => {
      for (const { hold } of parts) this.record({ kind: 'lost', hold, by, reason })
    }
    const handleAbort = (): void => {
      const reason = lease.signal.reason as LeaseLostError
      // After a shutdown or an error of the function, the work is asked to stop under its lease.
      if (['CLOSED', 'STOPPED'].includes(reason.code)) return
      forget()
      recordLoss('signal', reason)
    }
    // A pause may have used up the lease since the library checked it.
    if (lease.signal.aborted) handleAbort()
    else lease.signal.addEventListener('abort', handleAbort, { once: true })
    return {
      id,
      lease,
      check: () => {
        // Read first, because the process may be paused right after a successful check.
        const checkedAt = hostNow()
        try {
          lease.assertHeld()
        } catch (error) {
          recordLoss('check', error as LeaseLostError)
          throw error
        }
        for (const { hold } of parts) this.record({ kind: 'checked', hold }, checkedAt)
      },
      release: async () => {
        forget()
        lease.signal.removeEventListener('abort', handleAbort)
        for (const { hold } of parts) this.record({ kind: 'released', hold })
        const outcome = await lease.release()
        // For a multi-lock that was not released cleanly, the result does not say which name
        // failed.
        if (outcome === 'released' || parts.length === 1)
          for (const { hold } of parts) this.record({ kind: 'release-result', hold, outcome })
        return outcome
      },
    }
  }
}

function keyOf(name: string, fencingToken: bigint): string {
  return `${fencingToken} ${name}`
}
