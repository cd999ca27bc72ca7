/**
 * Renews the requests of one client, both holders and waiters, and routes backend events to them.
 *
 * A `held` result extends the deadline, measured from when the renewal was sent. `waiting` keeps a
 * waiter queued, and `not-found` ends the request immediately. An error leaves the deadline
 * unchanged. At the deadline, the lease is lost locally; the server keeps it for the margin before
 * it grants the lock to another client.
 *
 * When one renewal is due, all requests that are halfway through their interval are renewed in the
 * same batch. A thousand leases thus converge on two batches per interval.
 */
import type { RequestRef, BackendEvent, RenewResult } from '../contract.ts'
import type { TimerQueue, TimerHandle } from '../runtime/timer-queue.ts'
import type { Dispatcher } from './dispatcher.ts'
import type { LeaseClock } from '../runtime/lease-clock.ts'
import { UnavailableError } from '../errors.ts'
import type { Resource } from './client-context.ts'
import { formatDuration } from '../util/format.ts'

/** An entry that the keeper renews. Points in time are readings of the elapsed clock. */
export interface Renewable extends Resource {
  readonly ref: RequestRef
  readonly fencingToken: number
  readonly ttlMs: number
  readonly intervalMs: number
  /** When to renew next. The keeper sets it to `Infinity` while a renewal is on its way; the entry sets it again. */
  renewAt: number
  /** If no renewal is answered by then, the keeper calls `ended`. */
  readonly endsAt: number
  answered(renewal: RenewResult, sentAt: number): void
  unanswered(error: unknown): void
  ended(): void
  /** `ask`: the answer about this entry may be different now, so ask. `missed`: hints were lost, and they may have been about any entry. */
  hear(news: 'ask' | 'missed'): void
  /** The server answers, but others are ahead of us with their commands for this name. */
  busy?(): void
}

function isRenewable(member: Resource): member is Renewable {
  return 'renewAt' in member
}

export class LeaseRenewer {
  /**
   * How often a hint was for somebody who could not hear it. A hint can overtake the answer to a join, which says what fence the entry has. So
   * whoever has to wait asks once more if this has grown since the join was sent.
   */
  unheard = 0
  readonly #dispatcher: Dispatcher
  readonly #clock: LeaseClock
  readonly #agenda: TimerQueue
  readonly #requestTimeoutMs: number
  readonly #members: ReadonlySet<Resource>
  #next: TimerHandle | undefined
  #nextAt = Infinity
  #isRoundDue = false

  /** @param members the entries, and others that are not renewed */
  constructor(
    members: ReadonlySet<Resource>,
    dispatcher: Dispatcher,
    clock: LeaseClock,
    agenda: TimerQueue,
    requestTimeoutMs: number,
  ) {
    this.#members = members
    this.#dispatcher = dispatcher
    this.#clock = clock
    this.#agenda = agenda
    this.#requestTimeoutMs = requestTimeoutMs
  }

  /** Call this when the times of `entry` have changed. */
  plan(entry: Renewable): void {
    if (this.#members.has(entry)) this.#wakeAt(Math.min(entry.renewAt, entry.endsAt))
  }

  /** Renew `entry` in this turn of the event loop, with all others that are nearly due. Does nothing while its renewal is on its way. */
  renewNow(entry: Renewable): void {
    if (entry.renewAt === Infinity) return
    entry.renewAt = this.#clock.now()
    // One round for all: thousands of waiters may hear the same hint.
    if (this.#isRoundDue) return
    this.#isRoundDue = true
    void Promise.resolve().then(() => {
      this.#isRoundDue = false
      this.#round()
    })
  }

  /** Tell the owner of the entry. */
  take(hint: BackendEvent): void {
    if (hint.type === 'resync') return this.missed()
    // No map by fence and name: each lock would pay for it, and hints only come when somebody waits.
    for (const each of this.#members) {
      if (!isRenewable(each) || each.ref.name !== hint.name) continue
      if (hint.type === 'contention') each.busy?.()
      else if (each.fencingToken === hint.fencingToken) return each.hear('ask')
    }
    if (hint.type === 'request-changed') this.unheard += 1
  }

  /** Something may have happened to any entry. */
  missed(): void {
    this.unheard += 1
    for (const entry of this.#entries()) entry.hear('missed')
  }

  #entries(): readonly Renewable[] {
    return [...this.#members].filter(isRenewable)
  }

  #wakeAt(at: number): void {
    if (at >= this.#nextAt) return
    this.#next?.cancel()
    this.#nextAt = at
    this.#next = this.#agenda.scheduleAt(at, () => {
      this.#nextAt = Infinity
      this.#round()
    })
  }

  #round(): void {
    const now = this.#clock.now()
    const ended: Renewable[] = []
    let due = false
    for (const entry of this.#entries()) {
      if (entry.endsAt <= now) ended.push(entry)
      else if (entry.renewAt <= now) due = true
    }
    // An entry that ends may end others, so check that each one is still there.
    for (const entry of ended) if (this.#members.has(entry)) entry.ended()
    const going: Renewable[] = []
    let next = Infinity
    let firstEnd = Infinity
    for (const entry of this.#entries()) {
      const { renewAt, endsAt, intervalMs } = entry
      next = Math.min(next, endsAt)
      if (due && renewAt - now <= intervalMs / 2) {
        entry.renewAt = Infinity
        going.push(entry)
        firstEnd = Math.min(firstEnd, endsAt)
      } else {
        next = Math.min(next, renewAt)
      }
    }
    if (going.length > 0) this.#renew(going, firstEnd)
    this.#wakeAt(next)
  }

  /** @param firstEnd when the first of the entries ends */
  #renew(entries: readonly Renewable[], firstEnd: number): void {
    const sentAt = this.#clock.now()
    const pending = new Set(entries)
    // The timeout is at most half of the time that the first of them has left. So there is time for a retry.
    const timeoutMs = Math.min(this.#requestTimeoutMs, (firstEnd - sentAt) / 2)
    const limit = this.#agenda.scheduleAt(sentAt + timeoutMs, () => {
      const error = new UnavailableError(
        undefined,
        `a renewal timed out after ${formatDuration(timeoutMs)}`,
      )
      const silent = [...pending]
      pending.clear()
      for (const entry of silent) entry.unanswered(error)
    })
    const settle = (entry: Renewable): boolean => {
      const inTime = pending.delete(entry)
      if (inTime && pending.size === 0) limit.cancel()
      return inTime
    }
    const commands = entries.map(({ ref, ttlMs }) => ({ op: 'renew', ref, ttlMs }) as const)
    for (const [index, outcome] of this.#dispatcher.execute(commands, timeoutMs).entries()) {
      const entry = entries[index]!
      outcome.then(
        (renewal) => {
          settle(entry)
          // An answer that comes after the timeout is still true.
          entry.answered(renewal, sentAt)
        },
        (error: unknown) => {
          if (settle(entry)) entry.unanswered(error)
        },
      )
    }
  }
}
