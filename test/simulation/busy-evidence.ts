/**
 * Checks that a call that times out with `LOCK_BUSY` had a competitor. Callers skip their work on that
 * error, so a slow or silent server must never cause it, whatever the faults.
 */
import type { CaseCounter } from '../harness/history/exemptions.ts'
import type { History, Hold, Violation } from '../harness/history/history.ts'
import { evidence, groupBy, requestKey } from '../harness/history/history.ts'
import type { Competitor } from './server.ts'

/** A request on the server, or a call in progress, which may be writing to the server. */
interface Claim {
  readonly name: string
  /** When its client sent it, or else when it arrived. A call cannot own an earlier request. */
  readonly sentAt: number
  readonly from: number
  readonly until: number
  /** Unset for the requests of jobs, candidates and multi-locks, which have no label. */
  readonly hold: string | undefined
}

/** The parts of a multi-lock have the ID of their call, such as `p1.4`, followed by their name. */
const getCallId = (id: string): string => id.split('.').slice(0, 2).join('.')

/** @param sendTimes - When each request was sent, by its `requestKey`, if a reply has identified it. */
export function checkBusyEvidence(
  history: History,
  sendTimes: ReadonlyMap<string, number>,
  competitors: readonly Competitor[],
  cases: CaseCounter,
): Violation[] {
  const timeouts = [...history.holds.values()].filter(
    ({ invoked, failed }) => invoked?.waits && failed?.code === 'LOCK_BUSY',
  )
  if (timeouts.length === 0) return []
  const requests = groupBy(listRequests(history, sendTimes), ({ name }) => name)
  const calls = groupBy(
    [...history.holds.values()].filter(({ invoked }) => invoked),
    ({ invoked }) => invoked!.name,
  )
  const hasCompetitor = ({ id, process, invoked, failed }: Hold): boolean => {
    const queued = (requests.get(invoked!.name) ?? []).filter(
      ({ from, until }) => from <= failed!.at && until >= invoked!.at,
    )
    const isLabeled = getCallId(id) === id
    const mayBeOwn = ({ hold, sentAt }: Claim): boolean =>
      hold === id || (!isLabeled && !hold && sentAt >= invoked!.at)
    // One of the requests may be the caller's own. A second one blocks it, even if that is its own too.
    if (queued.length > 1 || !queued.every(mayBeOwn)) return true
    // A request without a label may also belong to another call of this process.
    const others = calls.get(invoked!.name)!
    const mayOwnRequest = (call: Hold): boolean =>
      call.id !== id && queued.some(({ from }) => call.invoked!.at <= from && from <= getEnd(call))
    if (!isLabeled && others.some(mayOwnRequest)) return true
    const overlaps = ({ name, from, until }: Competitor): boolean =>
      name === invoked!.name && from <= failed!.at && until >= invoked!.at
    if (competitors.some((each) => each.process !== process && overlaps(each))) return true
    // On a compare-and-swap store, the writes of another client conflict before any is queued. The
    // conflict may be that of an earlier local call, behind which this one has waited.
    const since = others
      .filter((call) => call.process === process && getResultAt(call) >= invoked!.at)
      .reduce((at, call) => Math.min(at, call.invoked!.at), invoked!.at)
    return others.some(
      (call) => call.process !== process && call.invoked!.at <= failed!.at && getEnd(call) >= since,
    )
  }
  return [...groupBy(timeouts, ({ id }) => getCallId(id)).values()].flatMap((parts) => {
    cases.count('busy-evidence')
    if (parts.some(hasCompetitor)) return []
    const [first] = parts as [Hold]
    const text = `${first.id} timed out with LOCK_BUSY, although nothing competed with it`
    return { checker: 'busy-evidence', text, events: evidence(first) }
  })
}

/** A request competes until its client knows of its end, which tells the client's later calls. */
function listRequests({ events, holds }: History, sendTimes: ReadonlyMap<string, number>): Claim[] {
  const removals = groupBy(
    events.filter((event) => event.kind === 'removed'),
    requestKey,
  )
  return events
    .filter((event) => event.kind === 'enqueued')
    .map((request) => {
      const { name, at, hold } = request
      const removal = removals.get(requestKey(request))?.find((each) => each.at >= at)
      const call = holds.get(hold ?? '')
      const knownAt = (call?.granted ?? call?.failed)?.at ?? 0
      const sentAt = Math.min(at, sendTimes.get(requestKey(request)) ?? at)
      return { name, hold, sentAt, from: at, until: Math.max(removal?.at ?? Infinity, knownAt) }
    })
}

function getResultAt({ granted, failed }: Hold): number {
  return (granted ?? failed)?.at ?? Infinity
}

function getEnd({ releaseResult, released, failed }: Hold): number {
  return (releaseResult ?? released ?? failed)?.at ?? Infinity
}
