/** Builds the timeline's rows from the current locks and their history. */
import type { TimelineBar, WatchedLock, PastHold, PageParticipant, LockRow } from './api-types.ts'
import { STATES_BY_SEVERITY, parseLockName } from './api-types.ts'
import type { AlertsByLockKey } from './alerts.ts'
import { POLL_INTERVAL_MS } from './poll-timing.ts'

/**
 * The minimum number of locks that are grouped into one timeline row. Locks are grouped by name
 * prefix, or by the process that causes their problem.
 */
const MIN_GROUP_SIZE = 5
/** A row with more holds than this in the visible time range shows a density chart, not bars. */
const MAX_BARS = 120
const MAX_LANES = 3
const BUCKET_COUNT = 120
/**
 * How far two holds may overlap and still be drawn on the same line (lane) of a timeline row.
 * Polling sees the release of a permit up to one interval late, so the next hold may appear to
 * start before that release.
 */
const LANE_OVERLAP_MS = 1.5 * POLL_INTERVAL_MS

export interface RowBuildContext {
  readonly from: number
  readonly to: number
  readonly now: number
  /** The search string. A group whose prefix equals it is expanded into individual rows. */
  readonly search: string
  readonly alerts: AlertsByLockKey
}

/**
 * Builds the rows, most severe first.
 *
 * @param past - The ended holds in the window, by lock key.
 */
export function buildRows(
  locks: readonly WatchedLock[],
  past: ReadonlyMap<string, readonly PastHold[]>,
  view: RowBuildContext,
): LockRow[] {
  const groups = Map.groupBy(locks, (lock) => {
    const groupKey = getGroupKey(lock, past.get(lock.key)?.at(-1), view.alerts)
    return groupKey === undefined || groupKey === view.search
      ? lock.key
      : `${lock.kind}* ${groupKey}`
  })
  const rows = [...groups].flatMap(([key, group]) => {
    if (group.length < MIN_GROUP_SIZE) return group.map((lock) => buildRow([lock], past, view))
    const groupKey = parseLockName(key)
    const name = group[0]!.name.startsWith(groupKey) ? `${groupKey}*` : groupKey
    return { ...buildRow(group, past, view), key, name, groupedLockCount: group.length }
  })
  const heldSince = ({ holder }: LockRow): number => holder?.since ?? Infinity
  // A lock that was lost in the window sorts before healthy held locks.
  const getSortRank = (row: LockRow): number =>
    row.lostAt === undefined
      ? getStateRank(row)
      : Math.min(getStateRank(row), STATES_BY_SEVERITY.indexOf('held') - 0.5)
  return rows.sort(
    (a, b) =>
      getSortRank(a) - getSortRank(b) ||
      b.waiterCount - a.waiterCount ||
      heldSince(a) - heldSince(b) ||
      (a.name < b.name ? -1 : 1),
  )
}

/**
 * Returns the value by which a lock is grouped: the process that causes or caused its problem, or
 * else its name's prefix.
 */
function getGroupKey(
  lock: WatchedLock,
  last: PastHold | undefined,
  alerts: AlertsByLockKey,
): string | undefined {
  if (STATES_BY_SEVERITY.indexOf(lock.state) < STATES_BY_SEVERITY.indexOf('held'))
    return alerts.get(lock.key)?.process
  if (lock.state === 'free' && last?.end === 'lost') return last.owner
  return /^.+[:/]|^\D+(?=\d+$)/.exec(lock.name)?.[0]
}

/** The maximum length of the automatically chosen time window. */
export const MAX_AUTO_WINDOW_MS = 900_000
const MIN_AUTO_WINDOW_MS = 20_000

/**
 * Chooses a window length that fits all holds and waits. It grows in steps, so that a short history
 * still fills the timeline.
 */
export function chooseWindowMs(
  locks: readonly WatchedLock[],
  past: ReadonlyMap<string, readonly PastHold[]>,
  now: number,
): number {
  const starts = [
    ...locks.flatMap(({ holders, waiters }) =>
      [...holders, ...waiters].map(({ requestedAt }) => requestedAt),
    ),
    ...[...past.values()].flat().map(({ from }) => from),
  ]
  const first = starts.reduce((earliest, each) => Math.min(earliest, each), now)
  let windowMs = MIN_AUTO_WINDOW_MS
  while (windowMs < (now - first) * 1.05) windowMs *= 1.2
  return Math.min(windowMs, MAX_AUTO_WINDOW_MS)
}

/** Returns a sort rank: by severity, and within one state, locks with waiters first. */
function getStateRank({ state, waiterCount }: Pick<WatchedLock, 'state' | 'waiterCount'>): number {
  return STATES_BY_SEVERITY.indexOf(state) + (waiterCount > 0 ? 0 : 0.5)
}

type Period = readonly [from: number, to: number]

/** Builds the row of one lock, or of a group. */
export function buildRow(
  group: readonly WatchedLock[],
  ended: ReadonlyMap<string, readonly PastHold[]>,
  { from, to, now }: RowBuildContext,
): LockRow {
  const [{ key, name, kind, limits }] = group as [WatchedLock]
  const past = group.flatMap((lock) => ended.get(lock.key) ?? [])
  const holders = group.flatMap((lock) => lock.holders)
  const waiters = group.flatMap((lock) => lock.waiters)
  const waits = [
    ...past.map((each): Period => [each.from - each.waitedMs, each.from]),
    ...holders.filter(isNotCandidate).map((each): Period => [each.requestedAt, each.since]),
    ...waiters.filter(isNotCandidate).map((each): Period => [each.since, now]),
  ].filter(([since, until]) => until - since > 1000 && until > from && since < to)
  const holds: Omit<TimelineBar, 'lane' | 'hadWaiters'>[] = [
    ...past.map(({ owner, from, to, end, renewedAt }) => ({
      owner,
      from,
      to,
      end,
      ...(renewedAt && { renewedAt }),
    })),
    ...holders.map(({ displayName, since, sinceRenewalMs }) => {
      return {
        owner: displayName,
        from: since,
        ...(sinceRenewalMs !== undefined && { renewedAt: now - sinceRenewalMs }),
      }
    }),
  ]
  const isDense = group.length > 1 || holds.length > MAX_BARS
  const holder =
    holders.find(({ sinceRenewalMs }) => sinceRenewalMs !== undefined) ?? findOldest(holders)
  const next = findOldest(waiters)
  const last = past.reduce<PastHold | undefined>(
    (one, other) => (one && one.to > other.to ? one : other),
    undefined,
  )
  const lost = past.findLast(({ end }) => end === 'lost')
  return {
    key,
    name,
    kind,
    state: STATES_BY_SEVERITY.find((state) => group.some((lock) => lock.state === state))!,
    ...(group.length === 1 && limits.length > 1 && { mixedLimits: limits }),
    heldLockCount: group.filter((lock) => lock.holders.length > 0).length,
    waiterCount: group.reduce((sum, lock) => sum + lock.waiterCount, 0),
    candidateCount: group.reduce((sum, lock) => sum + lock.candidateCount, 0),
    ...(group.some((lock) => lock.mayHaveMoreWaiters) && { mayHaveMoreWaiters: true }),
    ...(holder && { holder }),
    ...(next && { oldestWaiter: next }),
    ...(last && { lastHold: last }),
    ...(lost && { lostAt: lost.to }),
    bars: isDense ? [] : buildBars(holds, waits, now),
    ...(isDense && {
      holdsPerBucket: countPerBucket(
        holds.map((each): Period => [each.from, each.to ?? now]),
        from,
        to,
      ),
    }),
    ...(waits.length > 0 && { waitersPerBucket: countPerBucket(waits, from, to) }),
  }
}

/** Excludes election candidates, whose standby does not count as waiting. */
function isNotCandidate({ isCandidate }: PageParticipant): boolean {
  return !isCandidate
}

function findOldest(participants: readonly PageParticipant[]): PageParticipant | undefined {
  return participants.reduce<PageParticipant | undefined>(
    (first, each) => (first && first.since <= each.since ? first : each),
    undefined,
  )
}

function buildBars(
  holds: readonly Omit<TimelineBar, 'lane' | 'hadWaiters'>[],
  waits: readonly Period[],
  now: number,
): TimelineBar[] {
  /** For each lane (a horizontal line of bars in the row), the time at which its last hold ends. */
  const lanes: number[] = []
  return holds
    .toSorted((a, b) => a.from - b.from)
    .map((hold) => {
      const until = hold.to ?? now
      const free = lanes.findIndex((end) => end <= hold.from + LANE_OVERLAP_MS)
      const lane = Math.min(free === -1 ? lanes.length : free, MAX_LANES - 1)
      lanes[lane] = until
      return {
        ...hold,
        lane,
        hadWaiters: waits.some(([since, end]) => since < until && end > hold.from),
      }
    })
}

/** Counts the periods that overlap each time bucket of the window. */
function countPerBucket(periods: readonly Period[], from: number, to: number): number[] {
  const toBucket = (at: number): number =>
    Math.min(BUCKET_COUNT - 1, Math.max(0, Math.floor(((at - from) / (to - from)) * BUCKET_COUNT)))
  const changes = Array.from({ length: BUCKET_COUNT + 1 }, () => 0)
  for (const [since, until] of periods) {
    if (until < from || since > to) continue
    changes[toBucket(since)]! += 1
    changes[toBucket(until) + 1]! -= 1
  }
  let sum = 0
  return changes.slice(0, BUCKET_COUNT).map((change) => (sum += change))
}
