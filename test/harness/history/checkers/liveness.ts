/**
 * Checks liveness after the last fault: every acquisition completes, every grant reaches its caller
 * with its full TTL, and cancelled requests do not block others.
 *
 * This rules out lost wakeups, orphaned requests and stuck waiters. The caller derives the limits
 * from TTLs and timeouts. Nothing is checked before the last fault has ended.
 */
import type { Event, History, Violation } from '../history.ts'
import { requestKey, evidence } from '../history.ts'

export interface LivenessOptions {
  /** The limit from the start of an acquisition, or the last fault if later, to its outcome. */
  readonly acquireMs: number
  /** The limit from the server's grant, or the last fault if later, to its arrival in user code. */
  readonly grantNoticeMs: number
  /**
   * The limit from a release or cancellation until the request is removed or retained. Applies only
   * to requests that start after the last fault.
   */
  readonly releaseMs: number
  /**
   * The fault-free round-trip limit. An acquisition that waited less may get no reply. Default 0.
   */
  readonly requestMs?: number
  /** How much of a lease may have elapsed when a fault-free grant reaches user code. Default 0. */
  readonly elapsedMs?: number
  /** The shortest lease. A call with `wait: 0` fails if its grant takes longer. Default: no limit. */
  readonly minLeaseMs?: number
}

/** The fraction of a lease that remains after allowing for clock drift. */
const MIN_CLOCK_RATE = 0.98

export function liveness(history: History, options: LivenessOptions): Violation[] {
  const violations: Violation[] = []
  const healedAt = history.events.findLast(({ kind }) => kind === 'healed')?.at ?? 0
  const report = (text: string, events: readonly Event[]): void =>
    void violations.push({ checker: 'liveness', text, events })
  checkAcquisitions(history, healedAt, options, report)
  checkRequests(history, healedAt, options, report)
  return violations
}

type Report = (text: string, events: readonly Event[]) => void

function checkAcquisitions(
  history: History,
  healedAt: number,
  { acquireMs, requestMs = 0, elapsedMs = 0, minLeaseMs = Infinity }: LivenessOptions,
  report: Report,
): void {
  for (const hold of history.holds.values()) {
    const { invoked, granted, failed } = hold
    if (!invoked || history.crashes.has(hold.process)) continue
    const limit = Math.max(invoked.at, healedAt) + acquireMs
    const outcome = granted ?? failed
    if (outcome ? outcome.at > limit : history.endedAt > limit)
      report(`${hold.id} waited for a result beyond ${limit}`, evidence(hold))
    if (granted?.lifetimeMs !== undefined && granted.at > healedAt) {
      const leastMs = granted.lifetimeMs * MIN_CLOCK_RATE - elapsedMs
      if (granted.until - granted.at < leastMs)
        report(
          `${hold.id} began with ${granted.until - granted.at} ms of its lease, not ${leastMs}`,
          evidence(hold),
        )
    }
    // No renewal follows the grant of a detached lease, so it must not start partly used up.
    if (granted?.isDetached && granted.lifetimeMs !== undefined && invoked.at > healedAt) {
      const leastUntil = invoked.at + granted.lifetimeMs * MIN_CLOCK_RATE
      if (granted.until < leastUntil)
        report(`${hold.id} lasts until ${granted.until}, not ${leastUntil}`, evidence(hold))
    }
    if (
      failed?.code === 'UNAVAILABLE' &&
      invoked.at > healedAt &&
      failed.at - invoked.at >= requestMs &&
      (invoked.waits || failed.at - invoked.at < minLeaseMs)
    )
      report(`${hold.id} failed with UNAVAILABLE after the last fault had ended`, evidence(hold))
  }
}

function checkRequests(
  history: History,
  healedAt: number,
  options: LivenessOptions,
  report: Report,
): void {
  const removals = new Map<string, number>()
  for (const event of history.events) {
    if (event.kind !== 'removed' && event.kind !== 'retained') continue
    const key = requestKey(event)
    if (!removals.has(key)) removals.set(key, event.at)
  }
  for (const event of history.events) {
    if (event.kind !== 'server-granted' && event.kind !== 'enqueued') continue
    const hold = event.hold === undefined ? undefined : history.holds.get(event.hold)
    if (!hold || history.crashes.has(hold.process)) continue
    if (
      event.kind === 'server-granted' &&
      event.at > healedAt &&
      hold.granted?.fencingToken === event.fencingToken
    ) {
      if (hold.granted.at > event.at + options.grantNoticeMs)
        report(`${hold.id} received its grant ${hold.granted.at - event.at} ms late`, [
          event,
          ...evidence(hold),
        ])
    }
    // A hold may have several requests. A release ends the granted one; a cancellation ends all.
    // The process that releases a detached lease may first have to replace an idle, dead
    // connection.
    const release = hold.granted?.isDetached ? hold.releaseResult : hold.released
    const done = hold.granted
      ? hold.granted.fencingToken === event.fencingToken
        ? release
        : undefined
      : hold.failed
    // A release can be lost during a fault, and its request then expires instead. `orphans.ts`
    // checks for requests that appear after their release.
    if (event.kind !== 'enqueued' || !done || !hold.invoked || hold.invoked.at < healedAt) continue
    const limit = Math.max(done.at, event.at) + options.releaseMs
    if (history.endedAt > limit && (removals.get(requestKey(event)) ?? Infinity) > limit)
      report(`the request of ${hold.id} stayed in the queue beyond ${limit}`, [
        event,
        ...evidence(hold),
      ])
  }
}
