/**
 * Decides which callers of an overloaded lock get a waiter slot, and how many slots there are.
 *
 * In plain FIFO order, a slot goes to a caller that is about to give up. That caller loses to the
 * callers of less busy clients, or leaves just as it is granted the lock, which then stays idle. So
 * two rules apply once callers keep giving up, either in a long queue while the lock changes hands,
 * or on a server that has fallen behind:
 *
 * 1. A caller needs enough time left to get through the server's queue.
 * 2. While not even a new caller has enough, the client has fewer slots. Many clients can fill the
 *    server's queue without any local waiter. The slots follow TCP's additive increase and
 *    multiplicative decrease, under which clients converge on equal shares.
 */

import {
  addMs,
  DISTANT_PAST,
  earliest,
  latest,
  msBetween,
  NEVER,
  type TimeoutInstant,
} from '../../runtime/instant.ts'
import type { CallDeadline } from '../request/call-deadline.ts'

/** A shorter queue stays in plain FIFO order, however many callers give up. */
const LONG_QUEUE_LENGTH = 32
/**
 * How much a wait may exceed the last one. With less, many clients take longer to reach equal
 * shares. With more, a client leaves too much of the queue to one that has no timeouts yet.
 */
const HEADROOM = 1.25
/** Only a request can find out that the overload is over. */
const MIN_SLOTS = 1
/** A join is late if its answer takes this long, and this share of its caller's wait. */
const LATE_JOIN_MS = 500
const LATE_JOIN_SHARE = 1 / 4
/**
 * What each late caller takes from the slots, so that a round of them halves the number, and what a
 * round of timely callers adds. A larger step makes the shares of many clients swing.
 */
const SLOT_STEP = 1 / 2
/** A give-up counts for this many times its wait, which bridges the gaps in a calm client. */
const MEMORY_IN_WAITS = 3
/** For this many waits, a handover or a late join explains the timeouts that follow it. */
const EVIDENCE_IN_WAITS = 2
/** Chance rarely reverses a lead of this size, and a new kind of traffic soon does. */
const MAX_ABORT_LEAD = 32

/** A caller that waits for a waiter slot, or has one. */
export interface Applicant {
  readonly callDeadline: CallDeadline
  readonly isReader: boolean
  /** When it first sent a request. */
  readonly firstSentAt: TimeoutInstant | undefined
  /** When the server queued it. Before that, when the server last told another caller to wait. */
  readonly answeredAt: TimeoutInstant
  /** The fencing token of its request, or 0 if the server has queued none. */
  readonly fencingToken: number
  /** Reads the holders, which the queue then passes to `recordHolder`. */
  lookUpHolders(): void
}

/** The end of a caller's wait. */
export interface Departure {
  readonly caller: Applicant
  /** The number of callers with a slot, before this one leaves. */
  readonly usedSlots: number
  readonly now: TimeoutInstant
}

interface GiveUpFacts {
  readonly isAborted: boolean
  /** A lower bound for the number of waiters, in this client and on the server. */
  readonly queueLength: number
}

/** What one client has learned about one name, from its first give-up until give-ups stop. */
export class AdmissionControl {
  /** Whether callers have been giving up for a whole wait, with evidence of overload. */
  #isActive = false
  #slots = Infinity
  readonly #patientCallers = new Set<Applicant>()
  /** The time that a caller needs to get through the server's queue. */
  #neededMs = 0
  /** The longest recent wait that has ended in a give-up. */
  #patienceMs = 0
  /**
   * How many more signals have aborted lately than have outlasted that wait. Unless it is positive,
   * they are no timeouts, but abort for reasons of their own, such as a disconnect.
   */
  #abortLead = 0
  /** Kept for each signal, so that one that many calls share, as for a shutdown, is tested once. */
  readonly #signalsOutlastAt = new WeakMap<AbortSignal, TimeoutInstant>()
  #lastGiveUpAt: TimeoutInstant = DISTANT_PAST
  #firstHandoverAt: TimeoutInstant = NEVER
  #lastHandoverAt: TimeoutInstant = DISTANT_PAST
  #holder: { readonly fencingToken: number; readonly seenAt: TimeoutInstant } | undefined
  /** When the first of the late joins since the last timely one was answered. */
  #lateSince: TimeoutInstant = NEVER
  /** There has been a handover or a late join since this time. */
  #evidenceAt: TimeoutInstant = DISTANT_PAST

  get isActive(): boolean {
    return this.#isActive
  }

  /** How many callers may be admitted. */
  get slots(): number {
    return Math.floor(this.#slots) + this.#patientCallers.size
  }

  /** Whether give-ups have stopped, so that the queue can go back to plain FIFO order. */
  isOver(now: TimeoutInstant): boolean {
    return this.#recallPatienceMs(now) < 0
  }

  /** Whether overload is known to be why callers give up. A holder that hangs ends that. */
  isOverloaded(now: TimeoutInstant): boolean {
    return (
      this.#isActive && msBetween(this.#evidenceAt, now) <= EVIDENCE_IN_WAITS * this.#patienceMs
    )
  }

  hasEnoughTime(caller: Applicant, now: TimeoutInstant): boolean {
    if (!this.#isActive) return true
    const waitedMs = msBetween(caller.callDeadline.startedAt, now)
    const remainingMs = this.#predictPatienceMs(caller, now) - waitedMs
    // One slow holder inflates the estimate. That must not cost a patient batch its turn.
    return remainingMs >= this.#neededMs || this.#isPatient(remainingMs)
  }

  /** Adds a slot while a patient caller waits, which must not suffer because others give up. */
  recordArrival(caller: Applicant, now: TimeoutInstant): void {
    if (this.#isPatient(this.#predictPatienceMs(caller, now))) this.#patientCallers.add(caller)
  }

  /** Call it for each caller that leaves, for whatever reason. */
  forget(caller: Applicant): void {
    this.#patientCallers.delete(caller)
  }

  recordGrant(departure: Departure): void {
    const { caller, now } = departure
    const { signal, startedAt } = caller.callDeadline
    if (signal && msBetween(startedAt, now) > this.#patienceMs)
      this.#abortLead = Math.max(-MAX_ABORT_LEAD, this.#abortLead - 1)
    this.#recordHandover(now, now)
    this.#recordJoin(departure)
    this.#neededMs = getNeededMs(departure)
    if (!this.#shrinkIfLate(departure)) this.#slots += SLOT_STEP / this.#slots
  }

  /** Records that a caller's `wait` has ended, or that its signal has aborted. */
  recordGiveUp(departure: Departure, { isAborted, queueLength }: GiveUpFacts): void {
    const { caller, now } = departure
    const { startedAt } = caller.callDeadline
    this.#patienceMs = Math.max(this.#recallPatienceMs(now), msBetween(startedAt, now))
    this.#lastGiveUpAt = now
    if (isAborted) this.#abortLead = Math.min(MAX_ABORT_LEAD, this.#abortLead + 1)
    // After a mere stall, the late answers all come at once.
    const isBehind =
      this.#recordJoin(departure) &&
      msBetween(this.#lateSince, caller.answeredAt) >= this.#patienceMs
    const isQueueTooLong =
      queueLength >= LONG_QUEUE_LENGTH &&
      this.#lastHandoverAt > startedAt &&
      msBetween(this.#firstHandoverAt, now) >= this.#patienceMs
    this.#isActive ||= isQueueTooLong || isBehind
    // Only a look-up shows the length of the queue, and tells overload from a slow holder. A caller
    // whose `wait` ends has made one already. The next abort repeats a failed look-up.
    if (!this.#isActive && isAborted) caller.lookUpHolders()
    if (caller.firstSentAt === undefined) return
    // Among callers that churn, a lucky one is granted the lock after a short wait. So each give-up
    // raises the estimate, or those grants would keep it too low.
    const raisedMs = HEADROOM * Math.min(this.#neededMs, this.#patienceMs)
    this.#neededMs = Math.max(raisedMs, getNeededMs(departure))
    this.#shrinkIfLate(departure)
  }

  /** Records the fencing token of the newest holder. Its age would depend on clocks on etcd. */
  recordHolder(fencingToken: number, now: TimeoutInstant): void {
    const last = this.#holder
    if (last && fencingToken > last.fencingToken) this.#recordHandover(last.seenAt, now)
    this.#holder = { fencingToken, seenAt: now }
  }

  #recordHandover(after: TimeoutInstant, now: TimeoutInstant): void {
    this.#evidenceAt = latest(this.#evidenceAt, after)
    this.#firstHandoverAt = earliest(this.#firstHandoverAt, now)
    this.#lastHandoverAt = now
  }

  /** Returns whether the caller has joined late. */
  #recordJoin({ caller, now }: Departure): boolean {
    const isLate = hasJoinedLate(caller, now)
    if (isLate) {
      this.#lateSince = earliest(this.#lateSince, caller.answeredAt)
      this.#evidenceAt = latest(this.#evidenceAt, caller.answeredAt)
    } else if (caller.fencingToken !== 0) this.#lateSince = NEVER
    return isLate
  }

  /** A caller is late if even a new one like it would lack the time that it has needed. */
  #shrinkIfLate(departure: Departure): boolean {
    const { caller, usedSlots, now } = departure
    const isLate = getNeededMs(departure) > this.#predictPatienceMs(caller, now)
    // Readers are granted together, so fewer slots would only make their groups smaller.
    if (!this.#isActive || !isLate || caller.isReader) return false
    // Like TCP after a timeout, a client starts over if the server itself cannot keep up.
    const slots = hasJoinedLate(caller, now) ? 0 : Math.min(this.#slots - SLOT_STEP, usedSlots)
    this.#slots = Math.max(MIN_SLOTS, slots)
    return true
  }

  /** Whether a caller has clearly more time than those that give up have ever had. */
  #isPatient(timeMs: number): boolean {
    return timeMs > HEADROOM * this.#patienceMs
  }

  /** Returns how long a caller is expected to wait in total. */
  #predictPatienceMs(caller: Applicant, now: TimeoutInstant): number {
    const { startedAt, waitEndsAt } = caller.callDeadline
    return this.#mayAbortFirst(caller, now) ? this.#patienceMs : msBetween(startedAt, waitEndsAt)
  }

  /** A signal does not reveal its deadline, so it counts as the others until it has outlasted them. */
  #mayAbortFirst({ callDeadline }: Applicant, now: TimeoutInstant): boolean {
    const { signal, startedAt, waitEndsAt } = callDeadline
    if (!signal || this.#abortLead <= 0) return false
    const outlastsAt =
      this.#signalsOutlastAt.get(signal) ?? addMs(startedAt, HEADROOM * this.#patienceMs)
    this.#signalsOutlastAt.set(signal, outlastsAt)
    return now < outlastsAt && outlastsAt < waitEndsAt
  }

  /** Lets the longest wait fade, so that neither an early abort nor one long wait prevails. */
  #recallPatienceMs(now: TimeoutInstant): number {
    return this.#patienceMs - msBetween(this.#lastGiveUpAt, now) / MEMORY_IN_WAITS
  }
}

/** Whether a caller has waited long for its place, on a server that still answers. */
export function hasJoinedLate(caller: Applicant, now: TimeoutInstant): boolean {
  const { firstSentAt = NEVER, answeredAt, callDeadline } = caller
  const limitMs = Math.max(LATE_JOIN_MS, LATE_JOIN_SHARE * msBetween(callDeadline.startedAt, now))
  return msBetween(firstSentAt, answeredAt) >= limitMs
}

/** Returns how much time the next caller needs, judging by how long this one has had its slot. */
function getNeededMs({ caller, now }: Departure): number {
  return HEADROOM * msBetween(caller.firstSentAt ?? now, now)
}
