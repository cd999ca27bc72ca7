/**
 * Checks how a client treats the callers of an overloaded lock. Each check applies to all models,
 * because a client must not skip a caller of a lock that is not overloaded.
 *
 * - `early-timeout`: no call fails with `LOCK_BUSY` before its `wait` has ended, whatever the faults.
 * - `admission`: without a fault, a caller is skipped only after others have given up in a long
 *   queue or after late joins, and never for one with less time left. Neither a skipped caller nor one without a `wait`
 *   gets `UNAVAILABLE`.
 * - `idle-lock`: without a fault, no call gives up after it has waited beside a free lock.
 *
 * `call-order` checks the order of the served calls, and `liveness` that every call ends.
 */

import type { CaseCounter } from '../../harness/history/exemptions.ts'
import {
  evidence,
  groupBy,
  type History,
  type Hold,
  type Invoked,
  type Violation,
} from '../../harness/history/history.ts'
import { DRIFT, type Plan } from '../plan.ts'

/** The code with which a worker records the abort of its signal. */
const ABORTED = 'Error'
/** The fewest calls that have given up if callers "keep timing out". */
const MIN_GIVE_UPS = 2
/** A shorter queue is strictly FIFO. */
const LONG_QUEUE_LENGTH = 32
/** A caller joins a queue within this many round trips, even on etcd or after write conflicts. */
const JOIN_ROUND_TRIPS = 8
const ROUNDING_MS = 1

/** A call that failed without reaching the server, although a later call of its client had. */
interface Skip {
  readonly skipped: Hold
  /** The first of those later calls, and when it reached the server. */
  readonly admitted: Hold
  readonly at: number
}

export function checkEarlyTimeouts({ holds }: History, cases: CaseCounter): Violation[] {
  return [...holds.values()].flatMap((hold) => {
    const { id, invoked, failed } = hold
    if (!invoked?.waitMs || failed?.code !== 'LOCK_BUSY') return []
    cases.count('early-timeout')
    if (failed.at - invoked.at + ROUNDING_MS >= invoked.waitMs / (1 + DRIFT)) return []
    const text = `${id} failed with LOCK_BUSY before its wait had ended`
    return { checker: 'early-timeout', text, events: evidence(hold) }
  })
}

/** @param holds - The timed calls, in call order. */
export function checkAdmission(
  holds: readonly Hold[],
  history: History,
  getOverloadedAt: GetOverloadedAt,
  cases: CaseCounter,
): Violation[] {
  const violations: Violation[] = []
  const report = (text: string, ...involved: readonly Hold[]): void =>
    void violations.push({ checker: 'admission', text, events: evidence(...involved) })
  for (const { skipped, admitted, at } of findSkips(holds, history)) {
    cases.count('admission')
    const prefix = `${skipped.id} was skipped for ${admitted.id}`
    if (at < getOverloadedAt(skipped))
      report(`${prefix} before timeouts had persisted in a long queue`, skipped, admitted)
    if (!maySkip(skipped, admitted, at))
      report(`${prefix}, which had less time left`, skipped, admitted)
    if (skipped.failed!.code === 'UNAVAILABLE')
      report(`${prefix}, and failed with UNAVAILABLE without a fault`, skipped, admitted)
  }
  for (const hold of holds)
    if (hold.invoked!.waitMs === Infinity && hold.failed?.code === 'UNAVAILABLE')
      report(`${hold.id} had no deadline, and failed with UNAVAILABLE without a fault`, hold)
  return violations
}

/** @param holds - Calls that no fault has delayed, in call order. */
function findSkips(holds: readonly Hold[], { events }: History): Skip[] {
  const entries = groupBy(
    events.filter((event) => event.kind === 'enqueued'),
    ({ hold }) => hold ?? '',
  )
  // The entry that counts is the last: on etcd, a reader that has overtaken another takes it back.
  const getEnqueuedAt = ({ id }: Hold): number => entries.get(id)?.at(-1)?.at ?? Infinity
  return [...groupCalls(holds).values()].flatMap((calls) =>
    calls.flatMap((skipped, index): Skip | [] => {
      const { invoked, failed } = skipped
      // The requests of a multi-lock have no label.
      if (!failed || entries.has(skipped.id) || isMultiLock(invoked!)) return []
      const admitted = calls.slice(index + 1).find((later) => getEnqueuedAt(later) < failed.at)
      return admitted ? { skipped, admitted, at: getEnqueuedAt(admitted) } : []
    }),
  )
}

/** @param holds - The timed calls. */
export function checkIdleLocks(
  holds: readonly Hold[],
  { events }: History,
  { network, processes }: Plan,
  cases: CaseCounter,
): Violation[] {
  const joinMs = JOIN_ROUND_TRIPS * 2 * (network.delayMs + network.jitterMs)
  const freeSpans = findFreeSpans(events)
  return holds.flatMap((hold) => {
    const { id, invoked, failed } = hold
    if (!invoked!.waitMs || !isGiveUp(hold) || isMultiLock(invoked!)) return []
    const { maxInFlight } = processes.find(({ name }) => name === hold.process.split('/', 1)[0])!
    if (cases.skips('idle-lock', { backlog: maxInFlight !== undefined })) return []
    const free = freeSpans
      .get(invoked!.name)
      ?.find(
        ({ from, until }) => Math.min(until, failed!.at) - Math.max(from, invoked!.at) > joinMs,
      )
    if (!free) return []
    const text = `${id} gave up, although the lock had been free from ${free.from.toFixed(2)}`
    return { checker: 'idle-lock', text, events: evidence(hold) }
  })
}

/** Returns, for each name, the times in which the server had no request for it. */
function findFreeSpans(events: History['events']): Map<string, { from: number; until: number }[]> {
  const changes = events.filter((event) => event.kind === 'enqueued' || event.kind === 'removed')
  const entries = [...groupBy(changes, ({ name }) => name)].map(([name, ofName]) => {
    const tokens = new Set<number>()
    const spans = ofName.flatMap(({ kind, fencingToken, at }, index) => {
      if (kind === 'enqueued') tokens.add(fencingToken)
      else tokens.delete(fencingToken)
      return tokens.size === 0 ? { from: at, until: ofName[index + 1]?.at ?? Infinity } : []
    })
    return [name, spans] as const
  })
  return new Map(entries)
}

/** Tells from when a call's client may skip callers of that lock. */
export type GetOverloadedAt = (hold: Hold) => number

/**
 * A client may skip callers when two of them have given up, and the second or a later one has joined
 * late, or has waited at a time when the queue was long.
 */
export function findOverloads(
  { holds }: History,
  hasJoinedLate: (hold: Hold) => boolean,
): GetOverloadedAt {
  const all = [...holds.values()].filter(({ invoked }) => invoked?.waitMs)
  const getEnd = ({ granted, failed }: Hold): number => granted?.at ?? failed?.at ?? Infinity
  const overloadedAt = new Map<string, number>()
  for (const calls of groupBy(all, ({ invoked }) => invoked!.name).values()) {
    const isLongAt = (at: number): boolean =>
      calls.filter((each) => each.invoked!.at <= at && at <= getEnd(each)).length >=
      LONG_QUEUE_LENGTH
    const callTimes =
      calls.length < LONG_QUEUE_LENGTH ? [] : calls.map(({ invoked }) => invoked!.at)
    const longTimes = callTimes.filter(isLongAt)
    for (const [key, own] of groupBy(calls.filter(isGiveUp), getCallerKey)) {
      const first = own
        .toSorted((a, b) => getEnd(a) - getEnd(b))
        .slice(MIN_GIVE_UPS - 1)
        .find(
          (each) =>
            hasJoinedLate(each) ||
            longTimes.some((at) => each.invoked!.at <= at && at <= getEnd(each)),
        )
      if (first) overloadedAt.set(key, getEnd(first))
    }
  }
  return (hold) => overloadedAt.get(getCallerKey(hold)) ?? Infinity
}

export function isMultiLock({ requestCount }: Invoked): boolean {
  return requestCount !== undefined
}

/** Groups the blocking calls by client and lock. */
export function groupCalls(holds: readonly Hold[]): Map<string, Hold[]> {
  return groupBy(
    holds.filter(({ invoked }) => invoked!.waitMs),
    getCallerKey,
  )
}

function getCallerKey({ process, invoked }: Hold): string {
  return `${process} ${invoked!.name}`
}

function isGiveUp({ failed }: Hold): boolean {
  return failed?.code === 'LOCK_BUSY' || failed?.code === ABORTED
}

/** Whether an overloaded client may give a slot to a later call instead of this one. */
export function maySkip(hold: Hold, later: Hold, at: number): boolean {
  const { hasSignal, waitMs } = hold.invoked!
  // A client cannot know when a signal will abort.
  return hasSignal === true || (waitMs! < Infinity && !hasMoreTime(hold, later, at))
}

/**
 * Whether a call has more of its `wait` left than another, both in milliseconds and as a share. A
 * client may measure "enough time" in either way.
 */
function hasMoreTime({ invoked: call }: Hold, { invoked: other }: Hold, at: number): boolean {
  const getEnd = (invoked: Invoked): number => invoked.at + invoked.waitMs!
  const getUsedShare = (invoked: Invoked): number => (at - invoked.at) / invoked.waitMs!
  return getEnd(call!) > getEnd(other!) + ROUNDING_MS && getUsedShare(call!) < getUsedShare(other!)
}
