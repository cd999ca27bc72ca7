/**
 * Fence order has three rules. Fences of one name are unique. A request that begins after a grant gets a larger fence than that
 * grant. Exclusive grants come in the order of their fences.
 *
 * So a resource can tell an old holder from a new one by comparing two numbers. The first two rules apply to every mode, whatever
 * clocks do. The third needs exclusion, and says more than the second: two requests of the same time have no order, but the one that
 * was granted later must have the larger fence.
 */
import type { Granted, History, Hold, Violation } from '../history.ts'
import { byName, entryKey, evidence } from '../history.ts'

interface Known extends Hold {
  readonly granted: Granted
}

export function fencingTokenOrder(history: History): Violation[] {
  const violations: Violation[] = []
  for (const [name, byGrant] of byName(grantsOf(history), (hold) => hold.granted.name)) {
    const object = (text: string, one: Known, other: Known): void =>
      void violations.push({
        checker: 'fence-order',
        text: `"${name}": ${text}`,
        events: evidence(one, other),
      })
    unique(byGrant, object)
    afterGrant(byGrant, object)
    inGrantOrder(
      byGrant.filter(
        (hold) =>
          heldAtAll(hold) &&
          !grantedAfterEviction(history, hold) &&
          !grantedAcrossForgetting(history, hold),
      ),
      object,
    )
  }
  return violations
}

/** In the order of the history. If two grants have the same time, the first holder may have released before the second grant. */
function grantsOf({ events, holds }: History): Known[] {
  return events.flatMap((event) => {
    const hold = event.kind === 'granted' ? holds.get(event.hold) : undefined
    return hold?.granted === event ? (hold as Known) : []
  })
}

type Object = (text: string, one: Known, other: Known) => void

function unique(holds: readonly Known[], object: Object): void {
  const seen = new Map<number, Known>()
  for (const hold of holds) {
    const { fencingToken } = hold.granted
    const other = seen.get(fencingToken)
    if (other) object(`${other.id} and ${hold.id} both have fence ${fencingToken}`, other, hold)
    else seen.set(fencingToken, hold)
  }
}

/** The fence of a grant must be larger than every fence that was granted before its request. */
function afterGrant(byGrant: readonly Known[], object: Object): void {
  const byAsk = byGrant.filter(({ ask }) => ask).sort((a, b) => a.ask!.at - b.ask!.at)
  let next = 0
  let floor: Known | undefined
  for (const hold of byAsk) {
    for (; next < byGrant.length && byGrant[next]!.granted.at < hold.ask!.at; next += 1) {
      if (!floor || byGrant[next]!.granted.fencingToken > floor.granted.fencingToken)
        floor = byGrant[next]!
    }
    if (floor && hold.granted.fencingToken < floor.granted.fencingToken)
      object(
        `${hold.id} asked after the grant of ${floor.id}, and got a smaller fence`,
        floor,
        hold,
      )
  }
}

/** A process that stood still while its grant was on its way gets a lease that is over, and its user is told so. */
function heldAtAll({ granted }: Known): boolean {
  return granted.until > granted.at
}

/**
 * An operator evicted the entry while the grant was on its way. That holder learns of it at its next renewal, so its grant may be recorded
 * late.
 */
function grantedAfterEviction(history: History, { granted }: Known): boolean {
  const evicted =
    history.evictions.size === 0 ? undefined : history.evictions.get(entryKey(granted))
  return evicted !== undefined && evicted.at < granted.at
}

/** The holder asked before the coordinator forgot its data. It may have been granted before that, and another holder since. */
function grantedAcrossForgetting(history: History, { ask, granted }: Known): boolean {
  return history.forgettings.some(
    ({ name, at, until }) =>
      name === granted.name && at <= granted.at && (ask?.at ?? -Infinity) <= until,
  )
}

function inGrantOrder(byGrant: readonly Known[], object: Object): void {
  let last: Known | undefined
  for (const hold of byGrant) {
    if (hold.granted.mode !== 'exclusive') continue
    if (last && hold.granted.fencingToken < last.granted.fencingToken)
      object(`${hold.id} was granted after ${last.id}, with a smaller fence`, last, hold)
    if (!last || hold.granted.fencingToken > last.granted.fencingToken) last = hold
  }
}
