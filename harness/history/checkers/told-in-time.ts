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
 * - A backend that notifies holders of removed requests does so within `goneMs`.
 */
import type { Event, History, Hold, Violation } from '../history.ts'
import { endOf, requestKey, evidence, forgettingsAt } from '../history.ts'

export interface ToldOptions {
  /** The allowance for one event loop tick and rounding, in milliseconds. */
  readonly tickMs: number
  /** How long after a system suspend the signal may take to abort. */
  readonly afterSleepMs: number
  /** The maximum age of the deadline in a renewal's reply. Default 0. */
  readonly renewedMs?: number
  /**
   * For backends that notify holders: the limit for detecting a removed request. By default, the
   * holder may wait for its next renewal.
   */
  readonly goneMs?: number
}

export function toldInTime(history: History, options: ToldOptions): Violation[] {
  const violations: Violation[] = []
  const gone = new Map<string, Event>()
  for (const event of history.events) if (event.kind === 'left') gone.set(requestKey(event), event)
  for (const hold of history.holds.values()) {
    // A detached lease has no signal. See `detached.ts` for its checks.
    if (!hold.granted || hold.granted.isDetached) continue
    const object = (text: string, ...more: readonly Event[]): void =>
      void violations.push({
        checker: 'told-in-time',
        text: `${hold.id}: ${text}`,
        events: [...evidence(hold), ...more],
      })
    silentAtDeadline(history, hold, options, object)
    checkedTooLate(history, hold, options, object)
    cameBack(hold, object)
    const left = gone.get(requestKey(hold.granted))
    renewedGone(history, hold, left, options, object)
    forgottenInSilence(history, hold, left, options, object)
  }
  return violations
}

/** The factor by which a slow clock can stretch a TTL. */
const CLOCKS_DIFFER = 1.02

type Object = (text: string, ...events: readonly Event[]) => void

function silentAtDeadline(
  history: History,
  hold: Hold,
  options: ToldOptions,
  object: Object,
): void {
  const deadline = lastDeadline(hold)
  const told = toldAt(history, hold)
  if (!isLate(history, hold, told, deadline, options)) return
  object(
    told === Infinity
      ? `was never notified that it ended at ${deadline}`
      : `ended at ${deadline}, and was notified at ${told}`,
  )
}

/** Whether a notification at `told` misses the deadline `by`, after allowing for pauses. */
function isLate(
  history: History,
  hold: Hold,
  told: number,
  by: number,
  options: ToldOptions,
): boolean {
  let limit = by + options.tickMs
  // Fast path: most notifications are on time, and there may be many pauses.
  if (told <= limit) return false
  for (const { at, until, asleep } of history.pauses.get(hold.process) ?? []) {
    if (at > limit) break
    // A pause that covers the limit moves it to the pause's end, where the next pause may cover it
    // again. A system suspend also delays timers that are due soon after it.
    limit = Math.max(limit, until + (asleep ? options.afterSleepMs : options.tickMs))
  }
  return told > limit && history.endedAt > limit
}

function toldAt(history: History, hold: Hold): number {
  return Math.min(endOf(hold), history.crashes.get(hold.process)?.at ?? Infinity)
}

function lastDeadline({ granted, deadlines }: Hold): number {
  return deadlines.at(-1)?.until ?? granted!.until
}

function checkedTooLate(
  { events }: History,
  hold: Hold,
  options: ToldOptions,
  object: Object,
): void {
  // The deadline as the holder knew it. A renewal after the deadline is a separate violation.
  let deadline = hold.granted!.until
  let renewals = 0
  for (const check of hold.checked) {
    for (; (hold.deadlines[renewals]?.at ?? Infinity) <= check.at; renewals += 1)
      deadline = hold.deadlines[renewals]!.until
    if (check.at > deadline + options.tickMs)
      object(`assertHeld() returned at ${check.at}, after ${deadline}`, check)
    if (hold.lost && isBefore(events, hold.lost, check))
      object('assertHeld() returned after the loss', check)
  }
}

/** Compares events by time, and by history order if their timestamps are equal. */
function isBefore(events: readonly Event[], one: Event, other: Event): boolean {
  return one.at === other.at ? events.indexOf(one) < events.indexOf(other) : one.at < other.at
}

function cameBack(hold: Hold, object: Object): void {
  const after = hold.lost && hold.deadlines.find(({ at }) => at > hold.lost!.at)
  if (after) object('was renewed after it had been reported lost', after)
}

/**
 * Reports a deadline more than one TTL after the request's removal, which implies a renewal that
 * succeeded after the removal.
 */
function renewedGone(
  history: History,
  hold: Hold,
  left: Event | undefined,
  options: ToldOptions,
  object: Object,
): void {
  const { name, ttlMs } = hold.granted!
  if (!left || ttlMs === undefined) return
  const goneAt = Math.max(
    left.at,
    ...forgettingsAt(history, name, left.at).map(({ until }) => until),
  )
  const limit = goneAt + ttlMs * CLOCKS_DIFFER + options.tickMs + (options.renewedMs ?? 0)
  const renewed = hold.deadlines.find(({ until }) => until > limit)
  if (renewed)
    object(
      `was renewed until ${renewed.until}, though its request was removed at ${goneAt}`,
      left,
      renewed,
    )
}

function forgottenInSilence(
  history: History,
  hold: Hold,
  left: Event | undefined,
  options: ToldOptions,
  object: Object,
): void {
  const { granted } = hold
  if (options.goneMs === undefined || !left || !granted || granted.at > left.at) return
  if (forgettingsAt(history, granted.name, left.at).length === 0) return
  const told = Math.min(toldAt(history, hold), lastDeadline(hold))
  if (isLate(history, hold, told, left.at + options.goneMs, options))
    object(
      `was not notified for ${options.goneMs} ms that its request was removed at ${left.at}`,
      left,
    )
}
