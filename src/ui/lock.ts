/** Converts a lock's status into the form that the page displays. */
import type { Participant } from '../core/request/owner-info.ts'
import { formatReleaseCommand } from '../admin/release-command.ts'
import { escapeControlChars } from '../util/format.ts'
import {
  toSafeString,
  isDetachedOwner,
  isForeignOwner,
  explainMissedRenewal,
  getSinceRenewalMsIfOverdue,
  formatOwner,
  readPermits,
} from '../core/request/owner-info.ts'
import type { LockStatus } from '../admin/admin.ts'
import { findJobRun } from '../primitives/job/status.ts'
import type { WatchedLock, PageParticipant, LockDisplayState } from './api-types.ts'
import { MAX_POLL_GAP_MS } from './poll-timing.ts'

export interface PollContext {
  /** When the lock was read. */
  readonly at: number
  /**
   * The client's lock name prefix. Suggested CLI commands prepend it to the lock's name, because
   * the CLI does not know it.
   */
  readonly prefix: string
  /**
   * The lock server's URL. Without it, the page suggests no `holdfast` commands, because they might
   * target another server.
   */
  readonly url: string | undefined
}

/**
 * Converts a `LockStatus` for display.
 *
 * @param before - The same lock at the previous poll. Its start times are reused, because
 *   recomputed ones would jitter with reply latency and server pauses.
 */
export function toWatchedLock(
  status: LockStatus,
  context: PollContext,
  before?: WatchedLock,
): WatchedLock {
  const { name, kind, limits, error } = status
  const { at } = context
  const holders = status.holders.map((each) => toPageParticipant(status, each, context, before))
  const waiters = status.waiters.map((each) => toPageParticipant(status, each, context, before))
  const standby = kind === 'election' ? status.waiterCount : 0
  const [first] = standby > 0 ? [] : waiters
  const isSameHold =
    before !== undefined &&
    at - before.seenAt < MAX_POLL_GAP_MS &&
    holders.every(({ fencingToken }) =>
      before.holders.some((each) => each.fencingToken === fencingToken),
    )
  return {
    key: `${kind} ${name}`,
    name: escapeControlChars(name),
    kind,
    state: getState(status),
    limits,
    holders,
    waiters,
    waiterCount: status.waiterCount - standby,
    candidateCount: standby,
    ...(status.mayHaveMoreWaiters && { mayHaveMoreWaiters: true }),
    seenAt: at,
    ...(first && {
      contendedSince: Math.min(first.since, (isSameHold && before.contendedSince) || Infinity),
    }),
    ...(error !== undefined && { error }),
  }
}

function getState({ holders, error }: LockStatus): LockDisplayState {
  if (error !== undefined) return 'unreadable'
  return holders.length === 0 ? 'free' : 'held'
}

function toPageParticipant(
  { name, kind }: LockStatus,
  participant: Participant,
  context: PollContext,
  before?: WatchedLock,
): PageParticipant {
  const { at, prefix, url } = context
  const { fencingToken, heldMs, ageMs, remainingMs, retained, exclusive, owner } = participant
  const text = formatOwner(owner) ?? 'an unknown client'
  const process = formatOwner({ ...owner, label: '', user: '' }) ?? text
  const isSame = (each: PageParticipant): boolean => each.fencingToken === String(fencingToken)
  const [held, waited] = [before?.holders.find(isSame), before?.waiters.find(isSame)]
  const requestedAt = (held ?? waited)?.requestedAt ?? at - ageMs
  const since = heldMs === undefined ? requestedAt : (held?.since ?? at - heldMs)
  const sinceRenewalMs = getSinceRenewalMsIfOverdue(participant)
  const isDetached = heldMs !== undefined && isDetachedOwner(owner)
  const jobRun = heldMs === undefined ? undefined : findJobRun(participant, at)
  const showsCommand = heldMs !== undefined && url !== undefined
  const release = showsCommand
    ? formatReleaseCommand({ name: prefix + name, kind }, participant, url)
    : undefined
  return {
    displayName: text,
    hostAndPid: process,
    user: toSafeString(owner.user),
    fencingToken: String(fencingToken),
    requestedAt,
    since,
    isExclusive: exclusive,
    ...readPermits(participant),
    isCandidate: kind === 'election',
    waitedMs: (heldMs === undefined ? at : since) - requestedAt,
    expiresAt: at + remainingMs,
    // Clients other than holdfast do not store their TTL, so fall back to the remaining lease time.
    ttlMs: Number(owner.ttlMs) || remainingMs,
    ...(sinceRenewalMs !== undefined && {
      sinceRenewalMs,
      missedRenewalCause: explainMissedRenewal(owner),
    }),
    retained,
    ...(jobRun && { jobRun: jobRun.isOverdue ? 'overdue' : 'running' }),
    ...(isDetached && { isDetached }),
    ...(isForeignOwner(owner) && { isForeign: true }),
    ...(owner.parentLock && { parentLock: owner.parentLock }),
    ...(release && { releaseCommand: release }),
    ...(!isDetached &&
      /^\w[\w.-]* pid \d+$/.test(process) && {
        livenessCommand: `ssh ${process.replace(' pid ', ' ps -fp ')}`,
      }),
  }
}

/** Returns the process on which a hold depends, or `undefined` for a detached lease. */
export function getHoldingProcess(holder: PageParticipant | undefined): string | undefined {
  return holder?.isDetached ? undefined : holder?.hostAndPid
}
