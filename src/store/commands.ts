/** Applies commands to a working copy, and classifies them and their results. Performs no I/O. */

import type { Command, CommandResult, HeldResult, WaitingResult } from '../contract.ts'
import type { QueueEntry } from '../queue/entry.ts'
import type { LockTable, QueueCommand, TableState } from '../queue/lock-table.ts'
import { getEntries } from './table-state.ts'
import type { WorkingCopy } from './working-copy.ts'

export interface SubmittedCommand {
  readonly command: Command
  /** Identifies the call of `Backend.execute`, whose commands must all take effect in order. */
  readonly origin: object
}

/** A command and its result on a working copy, which may not have been written yet. */
export interface AppliedCommand {
  readonly command: Command
  readonly result: CommandResult<Command>
}

/**
 * Applies a command to a working copy. The TTL in the result is what the caller can rely on.
 *
 * @param skewMs - How much the store's clocks may differ.
 */
export function applyCommand(
  command: Command,
  { table, now, toleranceMs }: WorkingCopy,
  skewMs: number,
): CommandResult<Command> {
  if (command.op === 'inspect') return table.inspect(command.name, now, command)
  const result = table.apply(padTtlsForClockSkew(command, skewMs), { ...now, skewMs })
  if (!isQueued(result)) return result
  return { ...result, ttlMs: Math.max(0, result.ttlMs - (skewMs + toleranceMs)) }
}

/**
 * Extends a command's TTLs by the clock skew, so that a client whose clock is ahead cannot expire
 * a lease or a retention before its owner expects it.
 */
function padTtlsForClockSkew(command: QueueCommand, ms: number): QueueCommand {
  if (command.op === 'renew') return { ...command, ttlMs: command.ttlMs + ms }
  if (command.op !== 'acquire')
    return command.retainMs ? { ...command, retainMs: command.retainMs + ms } : command
  const { ttlMs, waiterTtlMs, claimTimeoutMs } = command.request
  const padded = {
    ttlMs: ttlMs + ms,
    waiterTtlMs: waiterTtlMs + ms,
    ...(claimTimeoutMs !== undefined && { claimTimeoutMs: claimTimeoutMs + ms }),
  }
  return { ...command, request: { ...command.request, ...padded } }
}

/** Returns the `acquire` commands for which a later call has submitted a release. */
export function findCancelledAcquires(submitted: readonly SubmittedCommand[]): Set<Command> {
  const releaseOrigins = new Map<string, object>()
  const cancelled = new Set<Command>()
  for (const { command, origin } of submitted.toReversed()) {
    if (command.op === 'release') releaseOrigins.set(command.ref.ownerToken, origin)
    if (command.op !== 'acquire') continue
    const releaseOrigin = releaseOrigins.get(command.request.ownerToken)
    if (releaseOrigin && releaseOrigin !== origin) cancelled.add(command)
  }
  return cancelled
}

/** Whether a result describes a holder or a waiter. */
export function isQueued(result: CommandResult<Command>): result is HeldResult | WaitingResult {
  const { status } = Object(result) as { readonly status?: string }
  return status === 'held' || status === 'waiting'
}

/**
 * Whether a command's result may be reported only after a write, even if the queue is unchanged. A
 * retried command can find its first attempt already applied, but not yet replicated, so a failover
 * could still undo it. Reads do not wait for replication; a new write does.
 */
export function mustBeDurable({ command, result }: AppliedCommand): boolean {
  if (isQueued(result)) return result.status === 'held' || command.op === 'acquire'
  const isRetention = command.op === 'release' && command.retainMs > 0
  return result === true || isRetention
}

export function isInspect({ op }: Command): boolean {
  return op === 'inspect'
}

export function isRelease({ op }: Command): boolean {
  return op === 'release'
}

export function isHolderRenewal({ command, result }: AppliedCommand): boolean {
  return command.op === 'renew' && isQueued(result) && result.status === 'held'
}

/** Whether a command is the first renewal of a waiter since its promotion. */
export function isClaim(command: Command, table: LockTable): boolean {
  const entry = command.op === 'renew' ? table.getEntry(command.ref.ownerToken) : undefined
  return entry?.heldAt !== undefined && entry.claimTimeoutMs !== undefined && !entry.detached
}

/** Returns the waiter that a command renews, if it renews one. */
export function findPolledWaiter(command: Command, table: TableState): QueueEntry | undefined {
  if (command.op !== 'renew') return undefined
  const entry = getEntries(table).find((each) => each.ownerToken === command.ref.ownerToken)
  return entry?.heldAt === undefined ? entry : undefined
}

/** Whether the request with this owner token is detached. */
export function isDetached(ownerToken: string, table: TableState): boolean {
  return getEntries(table).some((each) => each.detached && each.ownerToken === ownerToken)
}

/**
 * Whether a command needs a read of the store's clock instead of an estimate. A retention period
 * or a detached lease must end on time, because no renewal follows that could correct it.
 */
export function needsExactClock(command: Command, table: TableState): boolean {
  if (command.op === 'release' || command.op === 'forceRelease') return Boolean(command.retainMs)
  if (command.op === 'acquire') return command.request.detached === true
  return command.op === 'renew' && isDetached(command.ref.ownerToken, table)
}

/** Returns the shortest lease that a command can start, or `Infinity` if it starts none. */
export function getShortestTtlMs(command: Command): number {
  if (command.op === 'renew') return command.ttlMs
  if (command.op !== 'acquire') return Infinity
  return Math.min(command.request.ttlMs, command.request.waiterTtlMs)
}
