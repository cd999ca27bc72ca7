/** Makes the rows of the timeline from the locks and their past. */
import type { Bar, WatchedLock, Past, Person, LockRow } from './api-types.ts'
import { STATES, nameIn } from './api-types.ts'
import type { Findings } from './alerts.ts'

/** From this many on, names that begin the same way share a row, and so do problems with the same process. */
const FOLD_FROM = 5
/** With more holds in the window, the row shows how many there were at each time. */
const BARS_MAX = 120
const LANES_MAX = 3
const PARTS = 120
/** The end of a permit is seen up to a second late, so the next one may seem to begin before it. */
const APART_MS = 1500

export interface View {
  readonly from: number
  readonly to: number
  readonly now: number
  /** If somebody searches for `order:`, these names have their own rows. */
  readonly search: string
  readonly findings: Findings
}

/** @param past the holds in the window that are over, by the key of their lock @returns the worst come first */
export function rowsOf(
  locks: readonly WatchedLock[],
  past: ReadonlyMap<string, readonly Past[]>,
  view: View,
): LockRow[] {
  const groups = Map.groupBy(locks, (lock) => {
    const common = commonOf(lock, past.get(lock.key)?.at(-1), view.findings)
    return common === undefined || common === view.search ? lock.key : `${lock.kind}* ${common}`
  })
  const rows = [...groups].flatMap(([key, group]) => {
    if (group.length < FOLD_FROM) return group.map((lock) => rowOf([lock], past, view))
    const common = nameIn(key)
    const name = group[0]!.name.startsWith(common) ? `${common}*` : common
    return { ...rowOf(group, past, view), key, name, names: group.length }
  })
  const heldSince = ({ holder }: LockRow): number => holder?.since ?? Infinity
  // A lock that was lost in the window comes before those that are only held.
  const placeOf = (row: LockRow): number =>
    row.lostAt === undefined ? rankOf(row) : Math.min(rankOf(row), STATES.indexOf('held') - 0.5)
  return rows.sort(
    (a, b) =>
      placeOf(a) - placeOf(b) ||
      b.waiting - a.waiting ||
      heldSince(a) - heldSince(b) ||
      (a.name < b.name ? -1 : 1),
  )
}

/** What a lock has in common with others: the process that is or was the cause of its problem, or the beginning of its name. */
function commonOf(
  lock: WatchedLock,
  last: Past | undefined,
  findings: Findings,
): string | undefined {
  if (STATES.indexOf(lock.state) < STATES.indexOf('held')) return findings.get(lock.key)?.process
  if (lock.state === 'free' && last?.end === 'lost') return last.owner
  return /^.+[:/]|^\D+(?=\d+$)/.exec(lock.name)?.[0]
}

/** The usual window of the timeline. */
export const WINDOW_MS = 900_000
const SHORTEST_MS = 20_000

/** A window that shows all holds and waits, and grows in steps. So even in the first minutes, they fill most of it. */
export function windowFor(
  locks: readonly WatchedLock[],
  past: ReadonlyMap<string, readonly Past[]>,
  now: number,
): number {
  const starts = [
    ...locks.flatMap(({ holders, waiters }) =>
      [...holders, ...waiters].map(({ askedAt }) => askedAt),
    ),
    ...[...past.values()].flat().map(({ from }) => from),
  ]
  const first = starts.reduce((earliest, each) => Math.min(earliest, each), now)
  let windowMs = SHORTEST_MS
  while (windowMs < (now - first) * 1.05) windowMs *= 1.2
  return Math.min(windowMs, WINDOW_MS)
}

/** A lock for which somebody waits comes before others in the same state. */
function rankOf({ state, waiting }: Pick<WatchedLock, 'state' | 'waiting'>): number {
  return STATES.indexOf(state) + (waiting > 0 ? 0 : 0.5)
}

type Period = readonly [from: number, to: number]

function rowOf(
  group: readonly WatchedLock[],
  ended: ReadonlyMap<string, readonly Past[]>,
  { from, to, now }: View,
): LockRow {
  const [{ key, name, kind }] = group as [WatchedLock]
  const past = group.flatMap((lock) => ended.get(lock.key) ?? [])
  const holders = group.flatMap((lock) => lock.holders)
  const waiters = group.flatMap((lock) => lock.waiters)
  const waits = [
    ...past.map((each): Period => [each.from - each.waitedMs, each.from]),
    ...holders.filter(isCaller).map((each): Period => [each.askedAt, each.since]),
    ...waiters.filter(isCaller).map((each): Period => [each.since, now]),
  ].filter(([since, until]) => until - since > 1000 && until > from && since < to)
  const holds: Omit<Bar, 'lane' | 'isBusy'>[] = [
    ...past.map(({ owner, from, to, end, renewedAt }) => ({
      owner,
      from,
      to,
      end,
      ...(renewedAt && { renewedAt }),
    })),
    ...holders.map(({ text, since, unrenewedMs }) => {
      return {
        owner: text,
        from: since,
        ...(unrenewedMs !== undefined && { renewedAt: now - unrenewedMs }),
      }
    }),
  ]
  const isDense = group.length > 1 || holds.length > BARS_MAX
  const holder = holders.find(({ unrenewedMs }) => unrenewedMs !== undefined) ?? oldest(holders)
  const next = oldest(waiters)
  const last = past.reduce<Past | undefined>(
    (one, other) => (one && one.to > other.to ? one : other),
    undefined,
  )
  const lost = past.findLast(({ end }) => end === 'lost')
  return {
    key,
    name,
    kind,
    state: STATES.find((state) => group.some((lock) => lock.state === state))!,
    held: group.filter((lock) => lock.holders.some(({ retained }) => !retained)).length,
    waiting: group.reduce((sum, lock) => sum + lock.waiting, 0),
    standby: group.reduce((sum, lock) => sum + lock.standby, 0),
    ...(holder && { holder }),
    ...(next && { next }),
    ...(last && { last }),
    ...(lost && { lostAt: lost.to }),
    bars: isDense ? [] : barsOf(holds, waits, now),
    ...(isDense && {
      density: countIn(
        holds.map((each): Period => [each.from, each.to ?? now]),
        from,
        to,
      ),
    }),
    ...(waits.length > 0 && { queue: countIn(waits, from, to) }),
  }
}

/** Whoever stands by is not kept waiting. */
function isCaller({ standsBy }: Person): boolean {
  return !standsBy
}

function oldest(people: readonly Person[]): Person | undefined {
  return people.reduce<Person | undefined>(
    (first, each) => (first && first.since <= each.since ? first : each),
    undefined,
  )
}

function barsOf(
  holds: readonly Omit<Bar, 'lane' | 'isBusy'>[],
  waits: readonly Period[],
  now: number,
): Bar[] {
  /** When each lane is free. */
  const lanes: number[] = []
  return holds
    .toSorted((a, b) => a.from - b.from)
    .map((hold) => {
      const until = hold.to ?? now
      const free = lanes.findIndex((end) => end <= hold.from + APART_MS)
      const lane = Math.min(free === -1 ? lanes.length : free, LANES_MAX - 1)
      lanes[lane] = until
      return {
        ...hold,
        lane,
        isBusy: waits.some(([since, end]) => since < until && end > hold.from),
      }
    })
}

/** How many of the periods there are in each part of the window. */
function countIn(periods: readonly Period[], from: number, to: number): number[] {
  const partOf = (at: number): number =>
    Math.min(PARTS - 1, Math.max(0, Math.floor(((at - from) / (to - from)) * PARTS)))
  const changes = Array.from({ length: PARTS + 1 }, () => 0)
  for (const [since, until] of periods) {
    if (until < from || since > to) continue
    changes[partOf(since)]! += 1
    changes[partOf(until) + 1]! -= 1
  }
  let sum = 0
  return changes.slice(0, PARTS).map((change) => (sum += change))
}
