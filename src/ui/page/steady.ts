/**
 * Prevents layout shift under the pointer. Otherwise an alert that appears just before a click
 * would make the operator open the wrong lock.
 */
import type { Alert, DashboardSnapshot } from '../api-types.ts'
import { isStuck } from '../api-types.ts'

/** Rows and alerts keep their order while hovered, until the pointer is idle for this long. */
const POINTER_IDLE_MS = 30_000
/** How long a resolved alert stays visible, so that a flapping one can be read and clicked. */
const RESOLVED_VISIBLE_MS = 30_000

let pointerMovedAt = -Infinity
document.addEventListener('pointermove', () => (pointerMovedAt = Date.now()))

/**
 * The last snapshot from before the pointer moved over the rows or alerts. Its order is kept while
 * the pointer hovers there.
 */
let frozenSnapshot: DashboardSnapshot | undefined
const recentAlertsByKey = new Map<string, { readonly alert: Alert; readonly at: number }>()

/**
 * Identifies an alert by its host, so that it stays the same as more locks or processes of that
 * host are affected.
 */
const getAlertKey = ({ state, lockKey, process = lockKey }: Alert): string =>
  `${state} ${process.replace(/ pid \d+$/, '')}`

/**
 * Returns `fresh`, but keeps the row order and the lists above the rows fixed while the pointer is
 * over the rows or alerts. The headline always updates.
 */
export function stabilizeLayout(fresh: DashboardSnapshot): DashboardSnapshot {
  const now = Date.now()
  const alerts = addResolvedAlerts(fresh, now)
  const isHovering =
    now - pointerMovedAt < POINTER_IDLE_MS &&
    document.querySelector('.rows:hover, .alerts:hover') !== null
  if (!isHovering || !frozenSnapshot) return (frozenSnapshot = { ...fresh, alerts })
  return {
    ...fresh,
    alerts: frozenSnapshot.alerts.map(
      (each) => alerts.find((other) => getAlertKey(other) === getAlertKey(each)) ?? each,
    ),
    incidents: frozenSnapshot.incidents,
    rows: keepOrder(fresh.rows, frozenSnapshot.rows),
    jobs: keepOrder(fresh.jobs, frozenSnapshot.jobs),
  }
}

/** Sorts `rows` as they were in `before`. New rows come last. */
function keepOrder<Row extends { readonly key: string }>(
  rows: readonly Row[],
  before: readonly Row[],
): Row[] {
  const positionByKey = new Map(before.map(({ key }, position) => [key, position]))
  const getPosition = ({ key }: Row): number => positionByKey.get(key) ?? positionByKey.size
  return rows.toSorted((a, b) => getPosition(a) - getPosition(b))
}

function addResolvedAlerts(
  { alerts, rows, outage }: DashboardSnapshot,
  now: number,
): readonly Alert[] {
  // During a lock server outage, snapshots contain no alerts. Forget the earlier alerts, which
  // would otherwise be shown as resolved.
  if (outage) recentAlertsByKey.clear()
  for (const alert of alerts) recentAlertsByKey.set(getAlertKey(alert), { alert, at: now })
  for (const [key, { at }] of recentAlertsByKey)
    if (now - at > RESOLVED_VISIBLE_MS) recentAlertsByKey.delete(key)
  // An alert that was superseded by a more severe one is not resolved.
  const superseded = new Set([
    ...alerts.map(({ lockKey }) => lockKey),
    ...rows.filter(({ state }) => isStuck(state)).map(({ key }) => key),
  ])
  const resolved = [...recentAlertsByKey.values()].filter(
    ({ at, alert }) => at < now && !superseded.has(alert.lockKey),
  )
  return [
    ...alerts,
    ...resolved.map(({ alert }): Alert => ({
      ...alert,
      isResolved: true,
      details: alert.state === 'stuck' ? 'It has since renewed or lost the lock.' : 'Resolved.',
    })),
  ]
}
