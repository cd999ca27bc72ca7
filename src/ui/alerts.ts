/** Finds out what is wrong with the locks, and says it in sentences, the worst first. */
import { count, seconds, stopwatch } from '../util/format.ts'
import type { PageFinding, WatchedLock, Past, Person } from './api-types.ts'
import { isStuck } from './api-types.ts'

/** A longer wait is a finding, unless it is usual for the name. */
const LONG_WAIT_MS = 60_000
/** "Usual" is the median of the last holds: of at least 3, and at most 20. */
const [USUAL_MIN, USUAL_OF] = [3, 20]

/** The finding about each lock that has a problem, by its key. Locks with the same problem share one. */
export type Findings = ReadonlyMap<string, PageFinding>

type Ended = ReadonlyMap<string, readonly Past[]>

/** @param ended the holds of the last day, by the key of their lock. They are only read if somebody has waited for a long time */
export function judge(locks: readonly WatchedLock[], now: number, ended: () => Ended): Findings {
  const found = new Map<string, PageFinding>()
  /** The first finding about a lock is the worst one. */
  const find = (all: readonly WatchedLock[], about: Omit<PageFinding, 'key'>): void => {
    const finding = { key: all[0]!.key, ...about }
    for (const { key } of all) if (!found.has(key)) found.set(key, finding)
  }
  const timeOf = ({ since }: Person): string => stopwatch(now - since)

  for (const late of silentIn(locks)) {
    const { holder, lock } = late[0]!
    const [next] = lock.waiters
    const then = next ? `${next.text} gets ${lock.name}` : `${lock.name} is free`
    const more =
      `The last renewal was ${stopwatch(holder.unrenewedMs!)} ago: ${holder.silence}. ` +
      `Unless that changes, ${then} in ${stopwatch(holder.until - now)}.` +
      (late.length > 1 ? ` ${count(late.length)} locks are affected.` : '')
    const [processes, labels] = [
      new Set(late.map((each) => each.holder.process)).size,
      new Set(late.map((each) => each.holder.text)).size,
    ]
    const host = hostOf(holder)
    const about =
      processes === 1
        ? {
            name: labels === 1 ? holder.text : holder.process,
            what: 'has stopped renewing.',
            process: holder.process,
          }
        : {
            name: `${processes} processes of ${host}`,
            what: 'have stopped renewing.',
            process: host,
          }
    find(
      late.map((each) => each.lock),
      { state: 'stuck', ...about, more },
    )
  }
  const chains = chainsIn(locks)
  for (const chain of chains) {
    const [{ name }, next] = chain
    if (chain.at(-1) !== chain[0]) continue
    find(chain, {
      state: 'deadlock',
      name,
      what: `and ${next.name} wait for each other.`,
      more: '',
    })
  }
  for (const late of keptWaiting(locks, now, ended)) {
    const [{ lock, first, since, usualMs }] = late as [Late]
    const [holder] = lock.holders
    const callers = late.reduce((sum, each) => sum + each.lock.waiting, 0)
    const whom = callers === 1 ? first.text : count(callers, 'caller')
    const more = [
      since < first.since
        ? `Callers have been waiting for ${stopwatch(now - since)}, and some have given up.`
        : `${callers > 1 ? 'The first' : 'It'} has waited for ${timeOf(first)}.`,
      holder
        ? `${holder.text} has held ${late.length > 1 ? lock.name : 'it'} for ${timeOf(holder)}.`
        : 'Nobody holds it.',
      usualMs !== undefined &&
        `A hold usually takes ${usualMs < 60_000 ? seconds(usualMs) : stopwatch(usualMs)}.`,
    ]
    const about =
      late.length > 1
        ? { name: holder!.text, what: `keeps ${whom} of ${count(late.length)} locks waiting.` }
        : { name: lock.name, what: `keeps ${whom} waiting.` }
    find(
      late.map((each) => each.lock),
      {
        state: 'slow',
        ...about,
        more: more.filter(Boolean).join(' '),
        ...(holder && { process: holder.process }),
      },
    )
  }
  for (const [lock, next] of chains) {
    const [holder] = next.holders
    const more = holder ? `${holder.text} has held that for ${timeOf(holder)}.` : ''
    find([lock], { state: 'blocked', name: lock.name, what: `waits for ${next.name}.`, more })
  }
  for (const lock of locks)
    if (lock.trouble !== undefined)
      find([lock], {
        state: 'unreadable',
        name: lock.name,
        what: 'cannot be read.',
        more: lock.trouble,
      })
  return found
}

/** The holders that have missed a renewal, by their machine. The lock with the most waiters comes first. */
function silentIn(
  locks: readonly WatchedLock[],
): Iterable<readonly { readonly lock: WatchedLock; readonly holder: Person }[]> {
  const late = locks.flatMap((lock) => {
    return lock.holders
      .filter(({ unrenewedMs }) => unrenewedMs !== undefined)
      .map((holder) => ({ lock, holder }))
  })
  const byWaiting = late.sort((a, b) => b.lock.waiting - a.lock.waiting)
  return Map.groupBy(byWaiting, ({ holder }) => hostOf(holder)).values()
}

function hostOf({ process }: Person): string {
  return process.replace(/ pid \d+$/, '')
}

interface Late {
  readonly lock: WatchedLock
  /** The first of those who wait. */
  readonly first: Person
  /** Since when somebody has waited. The first callers may have given up. */
  readonly since: number
  /** How long the lock is usually held. */
  readonly usualMs: number | undefined
}

/** The locks for which somebody has waited for too long, by the process that holds them. The longest wait comes first. */
function keptWaiting(
  locks: readonly WatchedLock[],
  now: number,
  ended: () => Ended,
): Iterable<readonly Late[]> {
  const long = locks.flatMap((lock) => {
    const first = lock.waiters.find(({ standsBy }) => !standsBy)
    const { keptSince: since = now } = lock
    // A job that is done keeps others out by design.
    return first && now - since >= LONG_WAIT_MS && lock.state !== 'over'
      ? [{ lock, first, since }]
      : []
  })
  if (long.length === 0) return []
  const all = ended()
  const late = long.flatMap(({ lock, first, since }) => {
    const past = (all.get(lock.key) ?? []).slice(-USUAL_OF)
    const [waitMs = 0, usualMs] = [
      middleOf(past.map((each) => each.waitedMs)),
      middleOf(past.map(({ from, to }) => to - from)),
    ]
    return now - since > 2 * waitMs ? [{ lock, first, since, usualMs }] : []
  })
  const byWait = late.sort((a, b) => a.since - b.since)
  return Map.groupBy(byWait, ({ lock }) => lock.holders[0]?.process ?? lock.key).values()
}

function middleOf(numbers: readonly number[]): number | undefined {
  if (numbers.length < USUAL_MIN) return undefined
  return numbers.toSorted((a, b) => a - b)[Math.floor(numbers.length / 2)]
}

/** A lock, the one for which its holder waits, and so on. If they wait in a circle, the last one is the first one. */
type Chain = readonly [WatchedLock, WatchedLock, ...WatchedLock[]]

function chainsIn(locks: readonly WatchedLock[]): Chain[] {
  /** The holders that are themselves waiting, by fence: the queue that each one is in, and the name that it holds. */
  const waits = Map.groupBy(
    locks.flatMap((queue) =>
      queue.waiters.flatMap(({ under }) => (under ? { ...under, queue } : [])),
    ),
    ({ fencingToken }) => fencingToken,
  )
  // Programs use the name without its prefix.
  const nextOf = ({ key, holders }: WatchedLock): WatchedLock | undefined =>
    holders
      .flatMap(({ fencingToken }) => waits.get(fencingToken) ?? [])
      .find(({ name }) => key.endsWith(name))?.queue
  return locks.flatMap((first) => {
    const chain = [first]
    for (let next = nextOf(first); next; next = nextOf(next)) {
      const isKnown = chain.includes(next)
      if (!isKnown || next === first) chain.push(next)
      if (isKnown) break
    }
    return chain.length > 1 ? [chain as [WatchedLock, WatchedLock]] : []
  })
}

/**
 * `worker-7 pid 41 (month end) has stopped renewing, and ledger:close keeps 3 callers waiting`
 *
 * @param recently what was wrong a moment ago, if anything was
 * @param isPartial the server has more names, and one of them may have a problem
 */
export function titleOf(
  findings: readonly PageFinding[],
  locks: readonly WatchedLock[],
  recently: string,
  isPartial: boolean,
): string {
  // It is normal for a holder to wait for another lock.
  const wrong = findings.filter(({ state }) => state !== 'blocked')
  const [first, second, ...others] = wrong.map(({ name, what }) => `${name} ${what.slice(0, -1)}`)
  const before = recently && `Recently, ${recently}. Now `
  if (first !== undefined) {
    const now = [first, others.length > 0 ? `${others.length + 1} more problems` : second]
      .filter(Boolean)
      .join(', and ')
    return isStuck(wrong[0]!.state) ? now : before + now
  }
  const held = locks.filter(({ holders }) => holders.some(({ retained }) => !retained)).length
  const waiting = waitingIn(locks)
  const isFree = held === 0 && waiting === 0
  const waits =
    waiting === 0
      ? 'nobody is waiting'
      : waiting === 1
        ? 'one caller is waiting'
        : `${count(waiting, 'caller')} are waiting`
  const state = isFree
    ? 'nothing is locked'
    : `${count(held, 'lock')} ${held === 1 ? 'is' : 'are'} held, and ${waits}`
  if (before) return before + state
  if (isPartial)
    return `All is well with the ${count(locks.length, 'name')} that this page reads: ${state}`
  return isFree ? 'Nothing is locked' : `All is well: ${state}`
}

export function waitingIn(locks: readonly WatchedLock[]): number {
  return locks.reduce((sum, { waiting }) => sum + waiting, 0)
}
