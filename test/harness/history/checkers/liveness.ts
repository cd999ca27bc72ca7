/**
 * Checks liveness. Whatever the faults, every acquisition ends, and a confirmed release has removed
 * its request.
 *
 * The steps of a call are only timed if it began at `timedFrom` or later, when no fault can delay
 * it. Its grant must then arrive at once and with its full TTL, and its release or cancellation must
 * take effect at once. This finds a lost wakeup, which polling would otherwise hide.
 */

import type { CaseCounter } from '../exemptions.ts'
import {
  type Enqueued,
  type Event,
  evidence,
  groupBy,
  type History,
  type Hold,
  requestKey,
  type ServerGranted,
  type Violation,
} from '../history.ts'

export interface LivenessOptions {
  /** The limit from the start of an acquisition, or the last fault if later, to its outcome. */
  readonly acquireMs: number
  /** Earlier calls are not timed. Defaults to the end of the last fault. */
  readonly timedFrom?: number
  /** The limit from the server's grant to its arrival in user code. */
  readonly grantNoticeMs: number
  /** The limit from a release or cancellation until the request is removed or retained. */
  readonly releaseMs: number
  /** The limit of one request. An acquisition that waited less may get no reply. Default 0. */
  readonly requestMs?: number
  /** The time that a request may need beyond `requestMs`, once it is in the server's queue. */
  readonly promotionMs?: number
  /** The time that a new client needs to connect, before its first request. */
  readonly connectMs?: number
  /** How much of a lease may have elapsed when its grant reaches user code. Default 0. */
  readonly elapsedMs?: number
  /** Returns how much the backend may also deduct from a new lease of a process. Default 0. */
  readonly getDeductedMs?: (process: string) => number
  /** Whether a client may have more commands than its window, so that they queue up in it. */
  readonly hasBacklogs?: boolean
}

/** The fraction of a lease that remains after allowing for clock drift. */
const MIN_CLOCK_RATE = 0.98

export function liveness(
  history: History,
  options: LivenessOptions,
  cases: CaseCounter,
): Violation[] {
  return new LivenessChecker(history, options, cases).check()
}

class LivenessChecker {
  readonly #history: History
  readonly #options: LivenessOptions
  readonly #cases: CaseCounter
  readonly #healedAt: number
  readonly #violations: Violation[] = []

  constructor(history: History, options: LivenessOptions, cases: CaseCounter) {
    this.#history = history
    this.#options = options
    this.#cases = cases
    this.#healedAt = history.events.findLast(({ kind }) => kind === 'healed')?.at ?? 0
  }

  check(): Violation[] {
    const { holds, events } = this.#history
    for (const hold of holds.values()) {
      if (!hold.invoked) continue
      this.#checkCompletion(hold, hold.invoked.at)
      if (this.#cases.skips('liveness/timed', { outage: !this.#isTimed(hold) })) continue
      this.#checkLeaseLength(hold, hold.invoked.at)
      this.#checkAvailability(hold, hold.invoked.at)
    }
    const removals = groupBy(
      events.filter((event) => event.kind === 'removed' || event.kind === 'retained'),
      requestKey,
    )
    const requests = groupBy(
      events.filter((event) => event.kind === 'enqueued'),
      requestKey,
    )
    const releasedHolds = groupBy(
      [...holds.values()].filter(({ granted, releaseResult }) => granted && releaseResult),
      ({ granted }) => requestKey(granted!),
    )
    /** Matches the request of a multi-lock, unless a data loss has repeated its fencing token. */
    const findByToken = (key: string): Hold | undefined =>
      requests.get(key)?.length === 1 ? releasedHolds.get(key)?.[0] : undefined
    for (const event of events) {
      if (event.kind !== 'server-granted' && event.kind !== 'enqueued') continue
      // The requests of jobs, candidates and multi-locks have no label.
      const hold =
        holds.get(event.hold ?? '') ??
        (event.kind === 'enqueued' ? findByToken(requestKey(event)) : undefined)
      if (!hold) continue
      if (event.kind === 'server-granted') this.#checkGrantNotice(hold, event)
      else this.#checkRemoval(hold, event, removals.get(requestKey(event))?.[0]?.at ?? Infinity)
    }
    return this.#violations
  }

  #isTimed({ invoked }: Hold): boolean {
    return invoked !== undefined && invoked.at >= (this.#options.timedFrom ?? this.#healedAt)
  }

  #checkCompletion(hold: Hold, invokedAt: number): void {
    // The fault of any other process can delay this one.
    const limit = Math.max(invokedAt, this.#healedAt) + this.#options.acquireMs
    const outcome = hold.granted ?? hold.failed
    const crash = !outcome && this.#history.crashes.has(hold.process)
    if (this.#cases.skips('liveness/result', { crash })) return
    if ((outcome?.at ?? this.#history.endedAt) > limit)
      this.#report(hold, `${hold.id} waited for a result beyond ${limit}`)
  }

  #checkLeaseLength(hold: Hold, invokedAt: number): void {
    const { granted } = hold
    if (granted?.lifetimeMs === undefined) return
    const lifetimeMs = granted.lifetimeMs * MIN_CLOCK_RATE
    const leastMs = lifetimeMs - this.#getMaxElapsedMs(hold)
    const actualMs = granted.until - granted.at
    if (actualMs < leastMs)
      this.#report(hold, `${hold.id} began with ${actualMs} ms of its lease, not ${leastMs}`)
    // No renewal follows the grant of a detached lease, so it must not start partly used up.
    const leastUntil = invokedAt + lifetimeMs
    if (granted.isDetached && granted.until < leastUntil)
      this.#report(hold, `${hold.id} lasts until ${granted.until}, not ${leastUntil}`)
  }

  #checkAvailability(hold: Hold, invokedAt: number): void {
    if (hold.failed?.code !== 'UNAVAILABLE') return
    const { requestMs = 0, promotionMs = 0, connectMs = 0 } = this.#options
    const limitMs = requestMs + (this.#findRequest(hold) ? promotionMs : 0)
    const waitedMs = hold.failed.at - invokedAt
    const turnMs = hold.failed.at - this.#getTurnAt(hold, invokedAt, hold.failed.at)
    const isConnected = this.#history.events.some(
      ({ kind, process, at }) => kind === 'granted' && process === hold.process && at <= invokedAt,
    )
    const isSkipped = this.#cases.skips('liveness/available', {
      unresponsive:
        turnMs < (hold.invoked?.requestCount ?? 1) * limitMs + (isConnected ? 0 : connectMs),
      backlog: this.#wasInBacklog(hold, hold.failed.at),
      'slow-grant': waitedMs >= (hold.invoked?.tryWithinMs ?? Infinity),
    })
    if (!isSkipped) this.#report(hold, `${hold.id} failed with UNAVAILABLE without a fault`)
  }

  /**
   * Returns when the server could start on a call. A client keeps the commands for one lock in order,
   * so a call waits for the cancellation of an earlier one that has ended without an answer.
   */
  #getTurnAt(hold: Hold, invokedAt: number, failedAt: number): number {
    const holds = [...this.#history.holds.values()]
    const cancellations = holds.slice(0, holds.indexOf(hold)).flatMap((earlier) => {
      const { process, invoked, failed } = earlier
      const isAhead = process === hold.process && invoked?.name === hold.invoked?.name
      if (!isAhead || !failed || failed.code === 'LOCK_BUSY') return []
      return invokedAt <= failed.at && failed.at < failedAt
        ? failed.at + this.#options.releaseMs
        : []
    })
    return Math.max(invokedAt, ...cancellations)
  }

  /** Whether a `wait` ended before the request had reached the server, or too soon after that. */
  #wasInBacklog(hold: Hold, failedAt: number): boolean {
    if (!this.#options.hasBacklogs || !hold.invoked?.waits) return false
    return failedAt - (this.#findRequest(hold)?.at ?? Infinity) < this.#getMaxElapsedMs(hold)
  }

  #getMaxElapsedMs({ process }: Hold): number {
    const { elapsedMs = 0, getDeductedMs } = this.#options
    return elapsedMs + (getDeductedMs?.(process) ?? 0)
  }

  #findRequest({ id }: Hold): Event | undefined {
    return this.#history.events.find((event) => event.kind === 'enqueued' && event.hold === id)
  }

  #checkGrantNotice(hold: Hold, grant: ServerGranted): void {
    if (hold.granted?.fencingToken !== grant.fencingToken || !this.#isTimed(hold)) return
    this.#cases.count('liveness/grant')
    const delayMs = hold.granted.at - grant.at
    if (delayMs > this.#options.grantNoticeMs)
      this.#report(hold, `${hold.id} received its grant ${delayMs} ms late`, grant)
  }

  /** `orphans.ts` checks for requests that appear after their release. */
  #checkRemoval(hold: Hold, request: Enqueued, removedAt: number): void {
    const { granted, releaseResult } = hold
    // A hold may have several requests. A release ends the granted one; a cancellation ends all.
    if (granted && granted.fencingToken !== request.fencingToken) return
    // A multi-lock is released only when the work under all of its names is done.
    const release = granted?.isDetached || !request.hold ? releaseResult : hold.released
    const done = granted ? release : hold.failed
    if (!done) return
    const isTimed = this.#isTimed(hold) && !this.#history.crashes.has(done.process)
    const limit = Math.min(
      releaseResult?.outcome === 'released' ? releaseResult.at : Infinity,
      isTimed ? Math.max(done.at, request.at) + this.#options.releaseMs : Infinity,
    )
    if (this.#cases.skips('liveness/release', { expiry: limit === Infinity })) return
    if (Math.min(removedAt, this.#history.endedAt) > limit)
      this.#report(hold, `the request of ${hold.id} stayed in the queue beyond ${limit}`, request)
  }

  #report(hold: Hold, text: string, ...events: readonly Event[]): void {
    this.#violations.push({ checker: 'liveness', text, events: [...events, ...evidence(hold)] })
  }
}
