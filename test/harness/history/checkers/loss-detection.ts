/**
 * Checks loss detection: user code is notified of a loss by the lease's deadline, and a lost lease
 * stays lost. Code that obeys the signal, or calls `assertHeld()` before each step, therefore stops
 * before another client can hold the lock.
 *
 * - Unless the lease was released, its signal aborts within one tick of the deadline.
 * - A paused process is notified within one tick of resuming.
 * - After a system suspend it may take a second, the interval at which clients check their clocks.
 * - `assertHeld()` is never late.
 * - A lease whose request was removed, for example by a force release, is never renewed again.
 * - A backend that notifies holders of removed requests does so within `removalNoticeMs`.
 */

import type { CaseCounter } from '../exemptions.ts'
import {
  type Event,
  evidence,
  getDataLossesAt,
  getEndedAt,
  type History,
  type Hold,
  requestKey,
  type Violation,
} from '../history.ts'

export interface LossDetectionOptions {
  /** The allowance for one event loop tick and rounding, in milliseconds. */
  readonly tickMs: number
  /** How long after a system suspend the signal may take to abort. */
  readonly afterSuspendMs: number
  /** The maximum age of the deadline in a renewal's reply. Default 0. */
  readonly renewedMs?: number
  /**
   * For backends that notify holders: the limit for detecting a removed request. By default, the
   * holder may wait for its next renewal.
   */
  readonly removalNoticeMs?: number
}

export function lossDetection(
  history: History,
  options: LossDetectionOptions,
  cases: CaseCounter,
): Violation[] {
  const violations: Violation[] = []
  const removals = new Map<string, Event>()
  for (const event of history.events)
    if (event.kind === 'removed') removals.set(requestKey(event), event)
  for (const hold of history.holds.values()) {
    // A detached lease has no signal. See `detached.ts` for its checks.
    if (!hold.granted || cases.skips('loss-detection', { detached: hold.granted.isDetached }))
      continue
    const report = (text: string, ...more: readonly Event[]): void =>
      void violations.push({
        checker: 'loss-detection',
        text: `${hold.id}: ${text}`,
        events: [...evidence(hold), ...more],
      })
    checkNotifiedByDeadline(history, hold, options, report)
    checkAssertHeld(history, hold, options, report)
    checkStaysLost(hold, report)
    const removed = removals.get(requestKey(hold.granted))
    checkRenewalAfterRemoval(history, hold, removed, options, report)
    checkDataLossNotified(history, hold, removed, options, report)
  }
  return violations
}

/** The factor by which a slow clock can stretch a TTL. */
const MAX_CLOCK_STRETCH = 1.02

type Report = (text: string, ...events: readonly Event[]) => void

function checkNotifiedByDeadline(
  history: History,
  hold: Hold,
  options: LossDetectionOptions,
  report: Report,
): void {
  const deadline = lastDeadline(hold)
  const notifiedAt = getNotifiedAt(history, hold)
  if (!isLate(history, hold, notifiedAt, deadline, options)) return
  report(
    notifiedAt === Infinity
      ? `was never notified that it ended at ${deadline}`
      : `ended at ${deadline}, and was notified at ${notifiedAt}`,
  )
}

/** Whether a notification at `notifiedAt` misses the deadline `by`, after allowing for pauses. */
function isLate(
  history: History,
  hold: Hold,
  notifiedAt: number,
  by: number,
  options: LossDetectionOptions,
): boolean {
  let limit = by + options.tickMs
  // Fast path: most notifications are on time, and there may be many pauses.
  if (notifiedAt <= limit) return false
  for (const { at, until, isSuspended } of history.pauses.get(hold.process) ?? []) {
    if (at > limit) break
    // A pause that covers the limit moves it to the pause's end, where the next pause may cover it
    // again. A system suspend also delays timers that are due soon after it.
    limit = Math.max(limit, until + (isSuspended ? options.afterSuspendMs : options.tickMs))
  }
  return notifiedAt > limit && history.endedAt > limit
}

function getNotifiedAt(history: History, hold: Hold): number {
  return Math.min(getEndedAt(hold), history.crashes.get(hold.process)?.at ?? Infinity)
}

function lastDeadline({ granted, deadlines }: Hold): number {
  return deadlines.at(-1)?.until ?? granted!.until
}

function checkAssertHeld(
  { events }: History,
  hold: Hold,
  options: LossDetectionOptions,
  report: Report,
): void {
  // The deadline as the holder knew it. A renewal after the deadline is a separate violation.
  let deadline = hold.granted!.until
  let renewals = 0
  for (const check of hold.checked) {
    for (; (hold.deadlines[renewals]?.at ?? Infinity) <= check.at; renewals += 1)
      deadline = hold.deadlines[renewals]!.until
    if (check.at > deadline + options.tickMs)
      report(`assertHeld() returned at ${check.at}, after ${deadline}`, check)
    if (hold.lost && isBefore(events, hold.lost, check))
      report('assertHeld() returned after the loss', check)
  }
}

/** Compares events by time, and by history order if their timestamps are equal. */
function isBefore(events: readonly Event[], one: Event, other: Event): boolean {
  return one.at === other.at ? events.indexOf(one) < events.indexOf(other) : one.at < other.at
}

function checkStaysLost(hold: Hold, report: Report): void {
  const after = hold.lost && hold.deadlines.find(({ at }) => at > hold.lost!.at)
  if (after) report('was renewed after it had been reported lost', after)
}

/**
 * Reports a deadline more than one TTL after the request's removal, which implies a renewal that
 * succeeded after the removal.
 */
function checkRenewalAfterRemoval(
  history: History,
  hold: Hold,
  removed: Event | undefined,
  options: LossDetectionOptions,
  report: Report,
): void {
  const { name, ttlMs } = hold.granted!
  if (!removed || ttlMs === undefined) return
  const removedAt = Math.max(
    removed.at,
    ...getDataLossesAt(history, name, removed.at).map(({ until }) => until),
  )
  const limit = removedAt + ttlMs * MAX_CLOCK_STRETCH + options.tickMs + (options.renewedMs ?? 0)
  const renewed = hold.deadlines.find(({ until }) => until > limit)
  if (renewed)
    report(
      `was renewed until ${renewed.until}, though its request was removed at ${removedAt}`,
      removed,
      renewed,
    )
}

function checkDataLossNotified(
  history: History,
  hold: Hold,
  removed: Event | undefined,
  options: LossDetectionOptions,
  report: Report,
): void {
  const { granted } = hold
  if (options.removalNoticeMs === undefined || !removed || !granted || granted.at > removed.at)
    return
  if (getDataLossesAt(history, granted.name, removed.at).length === 0) return
  const notifiedAt = Math.min(getNotifiedAt(history, hold), lastDeadline(hold))
  if (isLate(history, hold, notifiedAt, removed.at + options.removalNoticeMs, options))
    report(
      `was not notified for ${options.removalNoticeMs} ms that its request was removed at ${removed.at}`,
      removed,
    )
}
