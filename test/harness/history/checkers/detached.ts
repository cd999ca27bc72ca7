/**
 * Checks the results of renewing and releasing a detached lease by its token:
 *
 * 1. No call finds the lease missing before its expiry, unless it was released. In particular, the
 *    lease survives the exit of the process that acquired it.
 * 2. At most one release succeeds.
 * 3. No call succeeds after another call, or the server's log, has shown that the lease has ended.
 *
 * Skips the leases that a data loss may have removed or restored, and ignores the deadlines of
 * processes whose clocks are too slow.
 */

import type { CaseCounter } from '../exemptions.ts'
import {
  evidence,
  groupBy,
  type History,
  type Hold,
  type Released,
  type Removed,
  requestKey,
  type TokenCall,
  trustedDeadlines,
  type Violation,
} from '../history.ts'
import { isNearRestart } from './orphans.ts'

export function detached(history: History, cases: CaseCounter): Violation[] {
  const allCalls = history.events.filter((event) => event.kind === 'token-call')
  const releases = groupBy(
    history.events.filter((event) => event.kind === 'released'),
    ({ hold }) => hold,
  )
  const removals = groupBy(
    history.events.filter((event) => event.kind === 'removed'),
    requestKey,
  )
  return [...groupBy(allCalls, ({ hold }) => hold)].flatMap(([id, calls]) => {
    const hold = history.holds.get(id)!
    if (cases.skips('detached', { 'data-loss': isAffectedByDataLoss(history, hold, calls) }))
      return []
    return [
      ...findEarlyEnd(history, hold, calls, releases.get(id) ?? []),
      ...findSuccessAfterEnd(history, calls, removals.get(requestKey(hold.granted!))?.[0], cases),
    ].map(({ text, events }) => ({
      checker: 'detached',
      text: `${id}: ${text}`,
      events: [...evidence(hold), ...events],
    }))
  })
}

type Finding = Omit<Violation, 'checker'>

function isAffectedByDataLoss(
  { dataLosses }: History,
  { invoked, granted }: Hold,
  calls: readonly TokenCall[],
): boolean {
  const lastReplyAt = Math.max(...calls.map(({ until }) => until))
  return dataLosses.some(
    ({ name, at, until }) => name === granted!.name && invoked!.at <= until && at <= lastReplyAt,
  )
}

function findEarlyEnd(
  history: History,
  hold: Hold,
  calls: readonly TokenCall[],
  releases: readonly Released[],
): Finding[] {
  const { granted, released } = hold
  const heldUntil = Math.min(
    Math.max(...trustedDeadlines(hold, history.tooSlowProcesses).map(({ until }) => until)),
    history.forceReleases.get(requestKey(granted!))?.at ?? Infinity,
  )
  const early = calls.find((call) => {
    if (call.outcome !== 'not-found' || call.until >= heldUntil) return false
    // `released` precedes every release call, so it also exists if the caller was killed.
    const releaseCount = releases.filter(({ at }) => at <= call.until).length
    return !released || releaseCount <= (call.op === 'release' ? 1 : 0)
  })
  if (!early) return []
  const text = `a ${early.op} found it missing at ${early.until}, but it was held until ${heldUntil}`
  return [{ text, events: [early] }]
}

function findSuccessAfterEnd(
  history: History,
  calls: readonly TokenCall[],
  removed: Removed | undefined,
  cases: CaseCounter,
): Finding[] {
  const successes = calls.filter(({ outcome }) => outcome === 'succeeded')
  const releases = successes.filter(({ op }) => op === 'release')
  const ends = [...releases, ...calls.filter(({ outcome }) => outcome === 'not-found')]
  const findings: Finding[] = []
  if (releases.length > 1)
    findings.push({ text: `${releases.length} releases returned true`, events: releases })
  for (const success of successes) {
    const call = ends.find(({ until }) => until < success.at)
    const end = call ?? (removed && removed.at < success.at ? removed : undefined)
    if (!end) continue
    const text = `a ${success.op} succeeded, although the lease had ended by ${call?.until ?? end.at}`
    findings.push({ text, events: [end, success] })
  }
  const mayBeUndone = findings.length > 0 && ends.some(({ until }) => isNearRestart(history, until))
  return cases.excuses('detached', { 'lost-release': mayBeUndone }) ? [] : findings
}
