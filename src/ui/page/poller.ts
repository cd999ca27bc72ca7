/** Fetches snapshots, and decides whether the one on the page is stale. */

import { type DashboardSnapshot, POLL_INTERVAL_MS } from '../api-types.ts'
import { page, resolveUrl, type Staleness } from './state.ts'

const REQUEST_TIMEOUT_MS = 10_000
/** A hidden page still polls, because its tab shows the number of problems. */
const HIDDEN_POLL_INTERVAL_MS = 15_000
const STALE_AFTER_MS = 10_000
/** Updates pause for this long after the pointer moves in a table, so that a click hits its row. */
const AIM_MS = 2000
/** A pointer that keeps moving must not freeze the page. */
const MAX_AIM_AGE_MS = 5000

let error: string | undefined
/** When the server was read, by the browser's clock, which also runs while a laptop sleeps. */
let localReadAt = -Infinity
let aimedAt = -Infinity
let requestCount = 0
let pollTimer: ReturnType<typeof setTimeout> | undefined

export const getAgeMs = (): number => Date.now() - localReadAt

/** Returns `undefined` if the rows on the page are fresh, or still loading. */
export function findStaleness(): Staleness | undefined {
  const { snapshot, unknownOutcomeAt } = page
  if (error) return { reason: error, blocksActions: true }
  if (snapshot?.readAt === undefined) return undefined
  if (localReadAt < unknownOutcomeAt)
    return { reason: 'The last action may have changed these rows.', blocksActions: true }
  if (getAgeMs() <= STALE_AFTER_MS) return undefined
  const reason =
    snapshot.nextReadInMs > POLL_INTERVAL_MS
      ? 'Readings are slow, so the dashboard pauses between them.'
      : 'The next reading is still pending.'
  return { reason, blocksActions: false }
}

export function handlePointerMove({ target }: PointerEvent): void {
  aimedAt = (target as Element).closest('tbody') ? Date.now() : -Infinity
}

/** Fetches and draws a new snapshot, and keeps polling. */
export async function refresh({ isPoll = false } = {}): Promise<void> {
  clearTimeout(pollTimer)
  const requestNumber = (requestCount += 1)
  const [reply] = await Promise.allSettled([fetchSnapshot()])
  // A late reply would undo a newer search, or the result of an action.
  if (requestNumber !== requestCount) return
  const delayMs = document.hidden ? HIDDEN_POLL_INTERVAL_MS : POLL_INTERVAL_MS
  pollTimer = setTimeout(() => void refresh({ isPoll: true }), delayMs)
  if (reply.status === 'fulfilled') {
    const snapshot = reply.value
    error = snapshot.error && `The lock server cannot be read: ${snapshot.error}`
    const isAiming = Date.now() - aimedAt < AIM_MS && getAgeMs() < MAX_AIM_AGE_MS
    if (!isPoll || !isAiming) {
      page.snapshot = snapshot
      localReadAt = Date.now() - (snapshot.ageMs ?? Infinity)
    }
  } else {
    error = `The dashboard is not responding (${(reply.reason as Error).message}). Check that its process is running, and that you are still signed in.`
  }
  page.draw()
}

async function fetchSnapshot(): Promise<DashboardSnapshot> {
  const signal = AbortSignal.timeout(REQUEST_TIMEOUT_MS)
  const response = await fetch(resolveUrl(`data${location.search}`), { signal })
  if (!response.ok) throw new Error(`status ${response.status}`)
  return (await response.json()) as DashboardSnapshot
}
