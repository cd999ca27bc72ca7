/**
 * The callers of one name that have a waiter slot. They reach the server, and get the lock, in the
 * order in which they got their slots, even if requests fail or are lost:
 *
 * 1. A caller sends its request only when each earlier one has its place. In an outage, only the
 *    first caller retries.
 * 2. When a caller has to rejoin the server's queue, the later ones leave it, and rejoin behind it.
 * 3. A caller returns a grant that has overtaken an earlier caller, which a resend can cause.
 */

import { DISTANT_PAST, type TimeoutInstant } from '../../runtime/instant.ts'

export interface AdmittedCaller {
  readonly weight: number
  /** Whether the rules apply to it, and to the other callers because of it. */
  readonly isOrdered: boolean
  /** Whether it waits in its client, so that `resume` may let it send its request. */
  readonly isWaitingLocally: boolean
  /** Whether it has a request that has not failed, and was sent or confirmed since `time`. */
  hasPlaceSince(time: TimeoutInstant): boolean
  /** Whether its request may have been queued after the one with this fencing token. */
  mayBeBehind(fencingToken: number): boolean
  resume(): void
  /** Cancels its request, if it has one, and waits locally. */
  leavePlace(): void
}

export class AdmittedCallers<Caller extends AdmittedCaller> {
  readonly #callers: Caller[] = []
  /** When a caller last had to rejoin. The requests of earlier callers may have been lost with its. */
  #rejoinedAt: TimeoutInstant = DISTANT_PAST
  #isResumeScheduled = false

  get all(): readonly Caller[] {
    return this.#callers
  }

  add(caller: Caller): void {
    this.#callers.push(caller)
  }

  /** Returns whether the caller had a slot. */
  remove(caller: Caller): boolean {
    const index = this.#callers.indexOf(caller)
    if (index >= 0) this.#callers.splice(index, 1)
    return index >= 0
  }

  /** Whether a caller has a slot, and may send its request now. */
  hasTurn(caller: Caller): boolean {
    let isBlocked = false
    for (const each of this.#callers) {
      if (each === caller) return !isBlocked || !caller.isOrdered
      isBlocked ||= each.isOrdered && !each.hasPlaceSince(this.#rejoinedAt)
    }
    return false
  }

  /** Call it when a caller has lost its request, and is going to send another. */
  recordRejoin(caller: Caller, now: TimeoutInstant): void {
    if (!caller.isOrdered) return
    this.#rejoinedAt = now
    for (const each of this.#callers.slice(this.#callers.indexOf(caller) + 1))
      if (each.isOrdered) each.leavePlace()
  }

  /** Whether a grant shows that the caller's request is ahead of an earlier caller's. */
  hasOvertaken(caller: Caller, fencingToken: number, capacity: number): boolean {
    let weight = caller.weight
    for (const each of this.#callers) {
      if (each === caller) break
      if (!each.isOrdered) continue
      // If the earlier requests were ahead, the server has granted them too, so all of them fit.
      weight += each.weight
      if (weight > capacity || each.mayBeBehind(fencingToken)) return caller.isOrdered
    }
    return false
  }

  /**
   * Resumes the callers whose turn has come. That waits for a microtask, because many callers may be
   * leaving in this tick, and each would otherwise pass its slot to the next one.
   */
  resumeInOrder(): void {
    if (this.#isResumeScheduled || !this.#callers.some(isWaitingLocally)) return
    this.#isResumeScheduled = true
    // Not `queueMicrotask`, which the fake timers of a test hold back.
    void Promise.resolve().then(() => {
      this.#isResumeScheduled = false
      for (const each of this.#callers.filter(isWaitingLocally))
        if (this.hasTurn(each)) each.resume()
    })
  }
}

function isWaitingLocally(caller: AdmittedCaller): boolean {
  return caller.isWaitingLocally
}
