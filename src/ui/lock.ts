/** Describes a lock, its holders and its waiters for the page. */
import type { Participant } from '../admin/inspect.ts'
import { visible } from '../util/format.ts'
import {
  isDone,
  plain,
  releaseCommand,
  silenceOf,
  unrenewedMs,
  whoText,
} from '../core/owner-info.ts'
import type { LockStatus } from '../locks.ts'
import type { WatchedLock, Person, State } from './api-types.ts'

/**
 * After a longer gap, nobody knows how a hold ended, or whether somebody waited all the time. With very many names, that is how rarely the board
 * lists them.
 */
export const GAP_MS = 30_000

export interface Surroundings {
  /** When the lock was read. */
  readonly at: number
  /** The command line does not know the prefix, so commands need the full name. */
  readonly prefix: string
  /** Without it, the page shows no commands: they would ask another server. */
  readonly url: string | undefined
}

/**
 * @param before the same lock a moment ago. Start times are taken from it. Otherwise, they would jump with the speed of each answer, and
 *   whenever the server stands still
 */
export function watchedLockOf(
  view: LockStatus,
  around: Surroundings,
  before?: WatchedLock,
): WatchedLock {
  const { name, kind, error } = view
  const { at } = around
  const holders = view.holders.map((each) => personOf(view, each, around, before))
  const waiters = view.waiters.map((each) => personOf(view, each, around, before))
  const standby = kind === 'election' ? view.waiterCount : 0
  const [first] = standby > 0 ? [] : waiters
  const isSameHold =
    before !== undefined &&
    at - before.seenAt < GAP_MS &&
    holders.every(({ fencingToken }) =>
      before.holders.some((each) => each.fencingToken === fencingToken),
    )
  return {
    key: `${kind} ${name}`,
    name: visible(name),
    kind,
    state: stateOf(view),
    holders,
    waiters,
    waiting: view.waiterCount - standby,
    standby,
    seenAt: at,
    ...(first && {
      keptSince: Math.min(first.since, (isSameHold && before.keptSince) || Infinity),
    }),
    ...(error !== undefined && { trouble: error }),
  }
}

function stateOf({ holders, error }: LockStatus): State {
  if (error !== undefined) return 'unreadable'
  if (holders.length === 0) return 'free'
  return holders.every(isDone) ? 'over' : 'held'
}

function personOf(
  { name, kind }: LockStatus,
  entry: Participant,
  around: Surroundings,
  before?: WatchedLock,
): Person {
  const { at, prefix, url } = around
  const { fencingToken, heldMs, ageMs, remainingMs, retained, exclusive, owner } = entry
  const text = whoText(owner) ?? 'somebody'
  const process = whoText({ ...owner, label: '', user: '' }) ?? text
  const isSame = (each: Person): boolean => each.fencingToken === String(fencingToken)
  const [held, waited] = [before?.holders.find(isSame), before?.waiters.find(isSame)]
  const askedAt = (held ?? waited)?.askedAt ?? at - ageMs
  const since = heldMs === undefined ? askedAt : (held?.since ?? at - heldMs)
  const lateMs = unrenewedMs(entry)
  const isCommand = heldMs !== undefined && url !== undefined
  const release = isCommand ? releaseCommand({ name: prefix + name, kind }, entry, url) : undefined
  return {
    text,
    process,
    user: plain(owner.user),
    fencingToken: String(fencingToken),
    askedAt,
    since,
    isExclusive: exclusive,
    standsBy: kind === 'election',
    waitedMs: (heldMs === undefined ? at : since) - askedAt,
    until: at + remainingMs,
    // Other programs do not store how long their leases last.
    leaseMs: Number(owner.ttlMs) || remainingMs,
    ...(lateMs !== undefined && { unrenewedMs: lateMs, silence: silenceOf(owner) }),
    retained,
    ...(owner.parentLock && { under: owner.parentLock }),
    ...(release && { release }),
    ...(/^\w[\w.-]* pid \d+$/.test(process) && {
      check: `ssh ${process.replace(' pid ', ' ps -fp ')}`,
    }),
  }
}
