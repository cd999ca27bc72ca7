import { isTry } from '../command.ts'
import type { Command } from '../contract.ts'
import type { Runtime } from '../runtime/runtime.ts'
import type { DocumentCache } from './document-cache.ts'
import { BASE_BACKOFF_CAP_MS, type StarvationGuard } from './starvation.ts'
import { getEntries } from './table-state.ts'
import { DELAY_PER_WAITER_MS, type WaiterMonitor } from './waiter-monitor.ts'

/** The upper limit of every backoff. */
const MAX_BACKOFF_MS = 1000
/** Urgent commands are repeated without a backoff after up to this many consecutive conflicts. */
const MAX_IMMEDIATE_RETRIES = 2

export interface ConflictBackoffOptions {
  readonly runtime: Runtime
  readonly cache: DocumentCache
  readonly waiters: WaiterMonitor
  readonly starvation: StarvationGuard
}

/** Delays the repetition of a round, so that other clients can write the lock's document. */
export class ConflictBackoff {
  readonly #options: ConflictBackoffOptions
  #conflictCount = 0
  /** Whether the last round left the document to a starving client, instead of writing it. */
  #isDeferring = false
  #endWait: (() => void) | undefined

  constructor(options: ConflictBackoffOptions) {
    this.#options = options
  }

  /** The number of consecutive write conflicts. */
  get conflictCount(): number {
    return this.#conflictCount
  }

  /** Whether `wait` must precede the next round. */
  get isDue(): boolean {
    return this.#conflictCount > 0 || this.#isDeferring
  }

  get isWaiting(): boolean {
    return this.#endWait !== undefined
  }

  recordConflict(): void {
    this.#conflictCount += 1
  }

  recordDeferral(): void {
    this.#isDeferring = true
  }

  reset(): void {
    this.#conflictCount = 0
  }

  /** Ends the current wait, unless all pending commands can wait. A crowd would end every wait. */
  interruptFor(commands: readonly Command[]): void {
    if (commands.some(isImpatient) || this.#hasUrgent(commands)) this.interrupt()
  }

  /** Cuts the current wait short. */
  interrupt(): void {
    this.#endWait?.()
  }

  /**
   * Waits before a round with these commands. After a conflict, urgent commands such as claims and
   * releases wait less, which gives them priority.
   */
  async wait(commands: readonly Command[]): Promise<void> {
    const { runtime, cache, waiters, starvation } = this.#options
    const isUrgent = this.#hasUrgent(commands)
    if (isUrgent && !this.#isDeferring && this.#conflictCount <= MAX_IMMEDIATE_RETRIES) return
    // Exponential backoff with full jitter, which adapts the write rate to what the store can
    // accept. A longer queue allows a longer backoff, because a new waiter has to wait anyway.
    const { roundTripMs, storeTimeMs, isSoleWriter } = cache.lastRead
    const isStarving = starvation.isStarving(this.#conflictCount, storeTimeMs)
    const canWait = !isUrgent && !isStarving && !commands.some(isImpatient)
    const queueLength = canWait ? getEntries(cache.table).length : 0
    const capMs = Math.min(BASE_BACKOFF_CAP_MS + DELAY_PER_WAITER_MS * queueLength, MAX_BACKOFF_MS)
    // Urgent commands need only jitter, because clients that retry in lockstep halve the write rate.
    // But conflicts without another writer suggest stale reads, as from a lagging replica.
    const multiplier = isUrgent && !isSoleWriter ? 1 : 2
    const limitMs = this.#isDeferring ? capMs : roundTripMs * multiplier ** this.#conflictCount
    this.#isDeferring = false
    const backoffMs = runtime.random() * Math.min(capMs, limitMs)
    const timer = runtime.after(backoffMs, () => this.interrupt(), true)
    const { promise, resolve } = Promise.withResolvers<void>()
    this.#endWait = resolve
    // A waiter of this client may be promoted meanwhile.
    waiters.resume()
    await promise
    this.#endWait = undefined
    timer.cancel()
  }

  /** The lock is not idle while a join is delayed, or the poll or the give-up of a waiter. */
  #hasUrgent(commands: readonly Command[]): boolean {
    const { cache, waiters } = this.#options
    const waiting = getEntries(cache.table).filter((each) => waiters.isWaiting(each.fencingToken))
    const joining = commands.flatMap((each) => (each.op === 'acquire' ? each.request : []))
    const tokens = new Set([...waiting, ...joining].map(({ ownerToken }) => ownerToken))
    return commands.some((each) =>
      'ref' in each ? !tokens.has(each.ref.ownerToken) : each.op !== 'acquire',
    )
  }
}

/** A try has no place to wait in, and the poll of a waiter may have to answer a roll call. */
function isImpatient(command: Command): boolean {
  return command.op === 'renew' || isTry(command)
}
