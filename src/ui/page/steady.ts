/** Nothing moves while somebody aims at it: 1. they see a lock, and move the pointer to it;  2. a finding appears above;  3. they hit another lock. */
import type { PageFinding, Snapshot } from '../api-types.ts'
import { isStuck } from '../api-types.ts'

/** A pointer that rests for longer aims at nothing. */
const AIM_MS = 30_000
/** A finding stays this long after it is over, so that people can read and click one that comes and goes. */
const STAY_MS = 30_000

let movedAt = -Infinity
document.addEventListener('pointermove', () => (movedAt = Date.now()))

/** The last answer before somebody aimed. */
let calm: Snapshot | undefined
const seen = new Map<string, { readonly finding: PageFinding; readonly at: number }>()

/** A finding about a process stays the same if other locks, or other processes of its machine, join it. */
const keyOf = ({ state, key, process = key }: PageFinding): string =>
  `${state} ${process.replace(/ pid \d+$/, '')}`

/** The lists of `fresh`, but nothing comes or goes above the rows while somebody aims, and the rows keep their order. The title changes at once. */
export function steady(fresh: Snapshot): Snapshot {
  const now = Date.now()
  const findings = withOld(fresh, now)
  const isAiming =
    now - movedAt < AIM_MS && document.querySelector('.rows:hover, .findings:hover') !== null
  if (!isAiming || !calm) return (calm = { ...fresh, findings })
  const placeOf = new Map(calm.rows.map(({ key }, place) => [key, place]))
  return {
    ...fresh,
    findings: calm.findings.map(
      (each) => findings.find((other) => keyOf(other) === keyOf(each)) ?? each,
    ),
    events: calm.events,
    rows: fresh.rows.toSorted(
      (a, b) => (placeOf.get(a.key) ?? placeOf.size) - (placeOf.get(b.key) ?? placeOf.size),
    ),
  }
}

function withOld({ findings, rows, away }: Snapshot, now: number): readonly PageFinding[] {
  // Without news, nobody knows what is over.
  if (away) seen.clear()
  for (const finding of findings) seen.set(keyOf(finding), { finding, at: now })
  for (const [key, { at }] of seen) if (now - at > STAY_MS) seen.delete(key)
  // A lock with a worse problem still has the other one, too.
  const worse = new Set(
    [...findings, ...rows.filter(({ state }) => isStuck(state))].map(({ key }) => key),
  )
  const old = [...seen.values()].filter(({ at, finding }) => at < now && !worse.has(finding.key))
  return [
    ...findings,
    ...old.map(({ finding }): PageFinding => ({
      ...finding,
      isOver: true,
      more: finding.state === 'stuck' ? 'Then it renewed, or lost the lock.' : 'That is over.',
    })),
  ]
}
