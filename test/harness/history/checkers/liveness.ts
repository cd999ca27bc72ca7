/**
 * Checks liveness: every acquisition completes, every grant reaches its caller with its full TTL,
 * and released or cancelled requests do not block others.
 *
 * This rules out lost wakeups, orphaned requests and stuck waiters. The caller derives the limits
 * from TTLs and timeouts. If a fault delays a step, its limit counts from the end of that fault.
 */
import type { Disruption } from '../disruptions.ts'
import { getDueAt, isDisrupted } from '../disruptions.ts'
import type { CaseCounter, Reasons } from '../exemptions.ts'
import type { Enqueued, Event, History, Hold, ServerGranted, Violation } from '../history.ts'
import { evidence, groupBy, requestKey } from '../history.ts'

/** What the faults have done to one process. */
export interface ProcessFaults {
  /** Ordered by their start. */
  readonly disruptions: readonly Disruption[]
  /**
   * When the client replaced its connections. A command that a fault has dropped can cause that
   * long after the fault, and the healthy commands in flight are then resent.
   */
  readonly resets: readonly Disruption[]
  /** When the faults had ended, and none of the commands that they hit was still in flight. */
  readonly drainedAt: number
  /** When `close()` stopped waiting for functions and releases, if it has. */
  readonly closedAt?: number | undefined
}

export interface LivenessOptions {
  /** The limit from the start of an acquisition, or the last fault if later, to its outcome. */
  readonly acquireMs: number
  /** The limit from the server's grant, or the last fault if later, to its arrival in user code. */
  readonly grantNoticeMs: number
  /** The limit from a release or cancellation until the request is removed or retained. */
  readonly releaseMs: number
  /**
   * The fault-free round-trip limit. An acquisition that waited less may get no reply. Default 0.
   */
  readonly requestMs?: number
  /** The time that a new client needs to connect, before its first request. */
  readonly connectMs?: number
  /** How much of a lease may have elapsed when a fault-free grant reaches user code. Default 0. */
  readonly elapsedMs?: number
  /** The share of a reused lease that may have elapsed, if that is more. Default 0. */
  readonly reusedShare?: number
  /** The shortest lease. A call with `wait: 0` fails if its grant takes longer. Default: no limit. */
  readonly minLeaseMs?: number
  /** By default, every process counts as disrupted until the last fault has ended. */
  readonly getFaults?: (process: string) => ProcessFaults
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

/** Returns why a grant of the server is not timed, if no caller is known to have received it. */
export function explainUnmatchedGrant(
  { holds, crashes, forceReleases }: History,
  grant: ServerGranted,
): Reasons {
  const hold = holds.get(grant.hold ?? '')
  return {
    'force-release': forceReleases.has(requestKey(grant)),
    'lost-place': hold?.granted && hold.granted.fencingToken > grant.fencingToken,
    crash: hold && !hold.granted && !hold.failed && crashes.has(hold.process),
    // The caller has given up, or the request has no hold.
    unobservable: true,
  }
}

/** Whether callers wait in this queue, unlike in a job's log or in the queue of a health check. */
export function isLockQueue(name: string): boolean {
  return /^(?:lock|semaphore|election):/.test(name)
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
      const hold =
        holds.get(event.hold ?? '') ??
        (event.kind === 'enqueued' ? findByToken(requestKey(event)) : undefined)
      if (!hold) {
        // The requests of jobs, candidates and multi-locks have no label.
        const check = event.kind === 'enqueued' ? 'liveness/release' : 'liveness/grant'
        if (isLockQueue(event.name)) this.#cases.skips(check, { unobservable: true })
        continue
      }
      if (event.kind === 'server-granted') this.#checkGrantNotice(hold, event)
      else this.#checkRemoval(hold, event, removals.get(requestKey(event))?.[0]?.at ?? Infinity)
    }
    return this.#violations
  }

  #checkCompletion(hold: Hold, invokedAt: number): void {
    // The fault of any other process can delay this one.
    const limit = Math.max(invokedAt, this.#healedAt) + this.#options.acquireMs
    const outcome = hold.granted ?? hold.failed
    const crash = !outcome && this.#history.crashes.has(hold.process)
    if (this.#cases.skips('liveness/result', { crash })) return
    this.#cases.recordRelaxed('liveness/result', { outage: invokedAt < this.#healedAt })
    if ((outcome?.at ?? this.#history.endedAt) > limit)
      this.#report(hold, `${hold.id} waited for a result beyond ${limit}`)
  }

  #checkLeaseLength(hold: Hold, invokedAt: number): void {
    const { granted } = hold
    if (granted?.lifetimeMs === undefined) return
    const { disruptions, resets } = this.#getFaults(hold)
    const { elapsedMs = 0, reusedShare = 0 } = this.#options
    const sentAt = granted.at - elapsedMs
    const isSlow = granted.at <= this.#healedAt && isDisrupted(disruptions, sentAt, granted.at)
    if (this.#cases.skips('liveness/lease', { 'slow-grant': isSlow })) return
    // The reply to a resent command has the remaining TTL, which counts from the first copy.
    const isResent = isDisrupted(resets, sentAt, granted.at)
    this.#cases.recordRelaxed('liveness/lease', { 'slow-grant': isResent })
    const lifetimeMs = granted.lifetimeMs * MIN_CLOCK_RATE
    const reusedMs = granted.isDetached ? 0 : reusedShare * (granted.initialTtlMs ?? 0)
    this.#cases.recordRelaxed('liveness/lease', { 'reused-lease': reusedMs > elapsedMs })
    const leastMs = lifetimeMs - Math.max((isResent ? 2 : 1) * elapsedMs, reusedMs)
    const actualMs = granted.until - granted.at
    if (actualMs < leastMs)
      this.#report(hold, `${hold.id} began with ${actualMs} ms of its lease, not ${leastMs}`)
    // No renewal follows the grant of a detached lease, so it must not start partly used up.
    const leastUntil = invokedAt + lifetimeMs
    if (granted.isDetached && invokedAt > this.#healedAt && granted.until < leastUntil)
      this.#report(hold, `${hold.id} lasts until ${granted.until}, not ${leastUntil}`)
  }

  #checkAvailability(hold: Hold, invokedAt: number): void {
    const outcome = hold.granted ?? hold.failed
    if (!outcome) return
    const { requestMs = 0, connectMs = 0, minLeaseMs = Infinity } = this.#options
    const waitedMs = outcome.at - invokedAt
    const isUnavailable = hold.failed?.code === 'UNAVAILABLE'
    const { disruptions, resets } = this.#getFaults(hold)
    const faults = invokedAt <= this.#healedAt ? disruptions : resets
    const hasFault = isDisrupted(faults, invokedAt, outcome.at)
    const isConnected = (): boolean =>
      this.#history.events.some(
        ({ kind, process, at }) =>
          kind === 'granted' && process === hold.process && at <= invokedAt,
      )
    const isSkipped = this.#cases.skips('liveness/available', {
      unresponsive:
        hasFault || (isUnavailable && waitedMs < requestMs + (isConnected() ? 0 : connectMs)),
      'slow-grant': !hold.invoked?.waits && waitedMs >= minLeaseMs,
      'data-loss':
        isUnavailable && !hold.invoked?.waits && this.#hasLostName(hold, invokedAt, outcome.at),
    })
    if (isUnavailable && !isSkipped)
      this.#report(hold, `${hold.id} failed with UNAVAILABLE without a fault`)
  }

  /** Whether the call is a multi-lock, and a request for one of its names was deleted meanwhile. */
  #hasLostName({ process }: Hold, invokedAt: number, failedAt: number): boolean {
    const names = [...this.#history.holds.values()]
      .filter((hold) => hold.process === process && hold.failed?.at === failedAt)
      .flatMap(({ invoked }) => (invoked?.at === invokedAt ? [invoked.name] : []))
    return (
      new Set(names).size > 1 &&
      [...this.#history.forceReleases.values()].some(
        ({ name, at }) => names.includes(name) && invokedAt <= at && at <= failedAt,
      )
    )
  }

  #checkGrantNotice(hold: Hold, grant: ServerGranted): void {
    if (hold.granted?.fencingToken !== grant.fencingToken) {
      this.#cases.skips('liveness/grant', explainUnmatchedGrant(this.#history, grant))
      return
    }
    const { grantNoticeMs } = this.#options
    const disruptions = grant.at > this.#healedAt ? [] : this.#getFaults(hold).disruptions
    const limit = getDueAt(disruptions, grant.at, grantNoticeMs)
    this.#cases.count('liveness/grant')
    this.#cases.recordRelaxed('liveness/grant', { outage: limit > grant.at + grantNoticeMs })
    if (hold.granted.at > limit)
      this.#report(
        hold,
        `${hold.id} received its grant ${hold.granted.at - grant.at} ms late`,
        grant,
      )
  }

  /** `orphans.ts` checks for requests that appear after their release. */
  #checkRemoval(hold: Hold, request: Enqueued, removedAt: number): void {
    const { invoked, granted, releaseResult } = hold
    // A hold may have several requests. A release ends the granted one; a cancellation ends all.
    if (granted && granted.fencingToken !== request.fencingToken) return
    // The process that releases a detached lease may first have to replace an idle, dead
    // connection. A multi-lock is released only when the work under all of its names is done.
    const isMultiLock = request.hold === undefined
    const release = granted?.isDetached || isMultiLock ? releaseResult : hold.released
    const done = granted ? release : hold.failed
    if (!invoked || !done) return
    const { releaseMs } = this.#options
    const { disruptions, drainedAt, closedAt = Infinity } = this.#getFaults(done)
    const doneAt = Math.max(done.at, request.at)
    // A waiter or a lost lease may have given up its request before the caller was done.
    const releasedAt = isMultiLock ? hold.released!.at : done.at
    const sentAt = granted ? Math.min(releasedAt, hold.lost?.at ?? Infinity) : invoked.at
    const isDelayed =
      invoked.at < this.#healedAt &&
      sentAt < drainedAt &&
      isDisrupted(disruptions, sentAt, doneAt + releaseMs)
    // Without a confirmation, the retries may have ended because the request was about to expire.
    const confirmedAt = releaseResult?.outcome === 'released' ? releaseResult.at : Infinity
    const startedAt = isDelayed ? Math.max(doneAt, confirmedAt) : doneAt
    const retriedAt = getDueAt(disruptions, doneAt, releaseMs)
    const heldUntil = hold.lost ? 0 : ((hold.deadlines.at(-1) ?? granted)?.until ?? 0)
    // A client takes a jump forward for a suspend, during which its request may have expired.
    const hasJumped = (): boolean =>
      this.#history.events.some(
        (event) =>
          event.kind === 'fault' &&
          event.process === done.process &&
          /^wall clock jumps by \d/.test(event.description) &&
          event.at >= invoked.at &&
          event.at <= retriedAt,
      )
    const isRetried = retriedAt < heldUntil && !granted?.isDetached && !(isDelayed && hasJumped())
    const limit = Math.min(startedAt + releaseMs, isRetried ? retriedAt : Infinity)
    const isSkipped = this.#cases.skips('liveness/release', {
      expiry: limit === Infinity,
      close:
        confirmedAt === Infinity &&
        closedAt <= (isDelayed ? limit : doneAt) &&
        invoked.at < this.#healedAt,
      crash:
        (this.#history.crashes.get(done.process)?.at ?? Infinity) <= Math.min(limit, confirmedAt),
    })
    if (isSkipped) return
    this.#cases.recordRelaxed('liveness/release', { outage: isDelayed })
    if (Math.min(removedAt, this.#history.endedAt) > limit)
      this.#report(hold, `the request of ${hold.id} stayed in the queue beyond ${limit}`, request)
  }

  #getFaults({ process }: Hold | Event): ProcessFaults {
    const until = this.#healedAt
    return (
      this.#options.getFaults?.(process) ?? {
        disruptions: [{ from: -Infinity, until }],
        resets: [],
        drainedAt: until,
      }
    )
  }

  #report(hold: Hold, text: string, ...events: readonly Event[]): void {
    this.#violations.push({ checker: 'liveness', text, events: [...events, ...evidence(hold)] })
  }
}
