/**
 * Checks that a resource can order holders by their fencing tokens:
 *
 * 1. The tokens of one name are unique.
 * 2. A request that starts after a grant gets a larger token than that grant.
 * 3. Exclusive grants occur in token order.
 *
 * Rules 1 and 2 apply to every mode and do not depend on clocks. Rule 3 depends on mutual
 * exclusion, and also orders concurrent requests, which rule 2 does not.
 */

import { CaseCounter } from '../exemptions.ts'
import {
  evidence,
  type Granted,
  groupBy,
  type History,
  type Hold,
  requestKey,
  type Violation,
} from '../history.ts'

interface GrantedHold extends Hold {
  readonly granted: Granted
}

export function fencingTokenOrder(
  history: History,
  cases: CaseCounter = new CaseCounter(),
): Violation[] {
  const violations: Violation[] = []
  for (const [name, byGrant] of groupBy(grantsOf(history), (hold) => hold.granted.name)) {
    const report = (text: string, one: GrantedHold, other: GrantedHold): void =>
      void violations.push({
        checker: 'fencing-token-order',
        text: `"${name}": ${text}`,
        events: evidence(one, other),
      })
    unique(byGrant, report)
    afterGrant(byGrant, report)
    inGrantOrder(
      byGrant.filter(
        (hold) =>
          !cases.skips('fencing-token-order', {
            pause: !heldAtAll(hold),
            'force-release': grantedAfterForceRelease(history, hold),
            'data-loss': grantedAcrossDataLoss(history, hold),
          }),
      ),
      report,
    )
  }
  return violations
}

/** Returns the grants in history order, which also orders grants that have the same timestamp. */
function grantsOf({ events, holds }: History): GrantedHold[] {
  return events.flatMap((event) => {
    const hold = event.kind === 'granted' ? holds.get(event.hold) : undefined
    return hold?.granted === event ? (hold as GrantedHold) : []
  })
}

type Report = (text: string, one: GrantedHold, other: GrantedHold) => void

function unique(holds: readonly GrantedHold[], report: Report): void {
  const seen = new Map<number, GrantedHold>()
  for (const hold of holds) {
    const { fencingToken } = hold.granted
    const other = seen.get(fencingToken)
    if (other) report(`${other.id} and ${hold.id} both have token ${fencingToken}`, other, hold)
    else seen.set(fencingToken, hold)
  }
}

/** Checks that a grant's token exceeds every token that was granted before its request started. */
function afterGrant(byGrant: readonly GrantedHold[], report: Report): void {
  const byInvocation = byGrant
    .filter(({ invoked }) => invoked)
    .sort((a, b) => a.invoked!.at - b.invoked!.at)
  let next = 0
  let floor: GrantedHold | undefined
  for (const hold of byInvocation) {
    for (; next < byGrant.length && byGrant[next]!.granted.at < hold.invoked!.at; next += 1) {
      if (!floor || byGrant[next]!.granted.fencingToken > floor.granted.fencingToken)
        floor = byGrant[next]!
    }
    if (floor && hold.granted.fencingToken < floor.granted.fencingToken)
      report(
        `${hold.id} started after the grant of ${floor.id}, and got a smaller token`,
        floor,
        hold,
      )
  }
}

/**
 * False if the lease had expired on arrival, because the process was paused with the grant in
 * flight.
 */
function heldAtAll({ granted }: GrantedHold): boolean {
  return granted.until > granted.at
}

/**
 * Whether the request was force-released while its grant was in flight. The grant may then be
 * recorded late, because the holder only finds out at its next renewal.
 */
function grantedAfterForceRelease(history: History, { granted }: GrantedHold): boolean {
  const forceRelease =
    history.forceReleases.size === 0 ? undefined : history.forceReleases.get(requestKey(granted))
  return forceRelease !== undefined && forceRelease.at < granted.at
}

/**
 * Whether the request started before a data loss. Its grant may predate the loss, and so be older
 * than a grant that was recorded earlier.
 */
function grantedAcrossDataLoss(history: History, { invoked, granted }: GrantedHold): boolean {
  return history.dataLosses.some(
    ({ name, at, until }) =>
      name === granted.name && at <= granted.at && (invoked?.at ?? -Infinity) <= until,
  )
}

function inGrantOrder(byGrant: readonly GrantedHold[], report: Report): void {
  let last: GrantedHold | undefined
  for (const hold of byGrant) {
    if (hold.granted.mode !== 'exclusive') continue
    if (last && hold.granted.fencingToken < last.granted.fencingToken)
      report(`${hold.id} was granted after ${last.id}, with a smaller token`, last, hold)
    if (!last || hold.granted.fencingToken > last.granted.fencingToken) last = hold
  }
}
