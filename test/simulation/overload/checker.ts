/**
 * Checks how a client treats the callers of an overloaded lock. Each check applies to all models,
 * because a client must not skip a caller of a lock that is not overloaded.
 *
 * - `early-timeout`: no call fails with `LOCK_BUSY` before its `wait` has ended, whatever the faults.
 * - `admission`: without a fault, a caller is skipped only after others have given up, and never for
 *   one with less time left. Neither a skipped caller nor one without a `wait` gets `UNAVAILABLE`.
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
import { DRIFT } from '../plan.ts'

/** The code with which a worker records the abort of its signal. */
const ABORTED = 'Error'
/** The fewest calls that have given up if callers "keep timing out". */
const MIN_GIVE_UPS = 2
const ROUNDING_MS = 1

/** A call that failed without reaching the server, although a later call of its client had. */
interface Skip {
  readonly skipped: Hold
  /** The first of those later calls, and when it reached the server. */
  readonly admitted: Hold
  readonly at: number
  /** The blocking calls of this client for this lock. */
  readonly calls: readonly Hold[]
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
  cases: CaseCounter,
): Violation[] {
  const violations: Violation[] = []
  const report = (text: string, ...involved: readonly Hold[]): void =>
    void violations.push({ checker: 'admission', text, events: evidence(...involved) })
  for (const { skipped, admitted, at, calls } of findSkips(holds, history)) {
    cases.count('admission')
    const prefix = `${skipped.id} was skipped for ${admitted.id}`
    if (listGiveUps(calls, at).length < MIN_GIVE_UPS)
      report(`${prefix} before timeouts had persisted`, skipped, admitted)
    // A client cannot know when a signal will abort.
    if (!skipped.invoked!.hasSignal && hasMoreTime(skipped, admitted, at))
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
      return admitted ? { skipped, admitted, at: getEnqueuedAt(admitted), calls } : []
    }),
  )
}

/**
 * Whether a call may be served after a later one. It must have a signal, timeouts must have
 * persisted, and it must have waited in its client for longer than a call whose signal has aborted.
 *
 * @param skippedAt - When the later call reached the server.
 * @param enqueuedAt - When this call did.
 */
export function mayQueueAgain(
  hold: Hold,
  holds: readonly Hold[],
  { skippedAt, enqueuedAt }: { readonly skippedAt: number; readonly enqueuedAt: number },
): boolean {
  const { hasSignal, at: invokedAt } = hold.invoked!
  if (!hasSignal) return false
  const giveUps = listGiveUps(groupCalls(holds).get(getCallerKey(hold)) ?? [], skippedAt)
  const hasOutlastedSignal = giveUps.some(
    ({ invoked, failed }) =>
      failed!.code === ABORTED && failed!.at - invoked!.at < enqueuedAt - invokedAt,
  )
  return giveUps.length >= MIN_GIVE_UPS && hasOutlastedSignal
}

export function isMultiLock({ requestCount }: Invoked): boolean {
  return requestCount !== undefined
}

/** Groups the blocking calls by client and lock. */
function groupCalls(holds: readonly Hold[]): Map<string, Hold[]> {
  return groupBy(
    holds.filter(({ invoked }) => invoked!.waitMs),
    getCallerKey,
  )
}

function getCallerKey({ process, invoked }: Hold): string {
  return `${process} ${invoked!.name}`
}

function listGiveUps(calls: readonly Hold[], until: number): Hold[] {
  return calls.filter(
    ({ failed }) => failed && failed.at <= until && ['LOCK_BUSY', ABORTED].includes(failed.code),
  )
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
