/**
 * The callers of one name that have a waiter slot. They reach the server, and get the lock, in the
 * order in which they got their slots, even if requests fail or are lost:
 *
 * 1. A caller waits for its turn until each earlier one has its place on the server. So in an
 *    outage, only the first caller retries.
 * 2. When a caller sends a request, the later ones take theirs back, and rejoin behind it.
 * 3. A caller returns a grant that has overtaken an earlier caller, which then tries again at once.
 */

import { DISTANT_PAST, type TimeoutInstant } from '../../runtime/instant.ts'

export interface AdmittedCaller {
  readonly weight: number
  /** Whether the rules apply to it, and to the other callers because of it. */
  readonly isOrdered: boolean
  /** Whether it waits in its client, so that `resume` may let it send its request. */
  readonly isWaitingLocally: boolean
  readonly isQueued: boolean
  /** Whether it has a request that was sent or confirmed since `time`, and no outage is known. */
  hasPlaceSince(time: TimeoutInstant): boolean
  /** Whether its request may have been queued after the one with this fencing token. */
  mayBeBehind(fencingToken: number): boolean
  resume(): void
  /** Cancels its request, if it has one, and waits locally. */
  leavePlace(): void
}

const NONE: readonly never[] = []

export class AdmittedCallers<Caller extends AdmittedCaller> {
  readonly #callers: Caller[] = []
  /** When a caller last lost its place. The requests of earlier callers may have been lost too. */
  #lostAt: TimeoutInstant = DISTANT_PAST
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
    if (index < 0) return false
    // Unlike `splice`, this allocates nothing.
    this.#callers.copyWithin(index, index + 1).pop()
    return true
  }

  /** Whether each earlier caller has its place on the server. */
  hasTurn(caller: Caller): boolean {
    return this.#listEarlier(caller).every((each) => each.hasPlaceSince(this.#lostAt))
  }

  /** Call it before a caller sends a request. */
  makeWayFor(caller: Caller): void {
    if (caller === this.#callers.at(-1) || !caller.isOrdered) return
    const later = this.#callers.slice(this.#callers.indexOf(caller) + 1)
    for (const each of later.filter(isOrdered)) each.leavePlace()
  }

  /**
   * Call it when a caller has lost its place, or has returned a grant. The server has answered, so
   * an earlier caller without a reply need not wait for its timeout or its backoff.
   */
  recordLostPlace(caller: Caller, now: TimeoutInstant): void {
    this.#lostAt = now
    for (const each of this.#listEarlier(caller)) if (!each.isQueued) each.leavePlace()
    this.resumeInOrder()
  }

  /** Whether a grant shows that the caller's request is ahead of an earlier caller's. */
  hasOvertaken(caller: Caller, fencingToken: number, capacity: number): boolean {
    const earlier = this.#listEarlier(caller)
    // If the earlier requests were ahead, the server has granted them too, so all of them fit.
    const weight = earlier.reduce(addWeight, caller.weight)
    return weight > capacity || earlier.some((each) => each.mayBeBehind(fencingToken))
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

  #listEarlier(caller: Caller): readonly Caller[] {
    const index = this.#callers.indexOf(caller)
    return index > 0 && caller.isOrdered ? this.#callers.slice(0, index).filter(isOrdered) : NONE
  }
}

function addWeight(sum: number, caller: AdmittedCaller): number {
  return sum + caller.weight
}

function isOrdered(caller: AdmittedCaller): boolean {
  return caller.isOrdered
}

function isWaitingLocally(caller: AdmittedCaller): boolean {
  return caller.isWaitingLocally
}
