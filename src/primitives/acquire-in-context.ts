/**
 * Takes a lock on one name, by `acquire`. Before that, it looks at the code around the caller: if that has lost the same lock, the caller
 * gets none, and if it holds it, the caller gets a warning that it may be waiting for itself.
 */
import { acquire } from '../core/acquire.ts'
import type { Layer } from './lock-context.ts'
import { layersAround } from './lock-context.ts'
import { acquisitions } from '../core/events.ts'
import type { LeaseHandle, InternalLease } from '../core/lease.ts'
import type { Request } from '../core/options.ts'
import type { Session } from '../core/client-context.ts'
import type { Caller } from '../observability/slow-acquire.ts'
import type { OwnerInfo } from '../core/owner-info.ts'

/** @param taken what the caller already has of a set of names */
export async function obtain(
  session: Session,
  request: Request,
  taken: readonly LeaseHandle[] = [],
): Promise<LeaseHandle> {
  const around = layersAround()
  const outer = around.filter((each) => each.session === session).map(({ lease }) => lease)
  checkNotLost(outer, request)
  const innermost = taken.at(-1) ?? outer.find(({ loss }) => !loss)?.parts.at(-1)
  const owner = whoOf(request, innermost)
  const { name, kind } = request
  const caller =
    taken.length === 0 && around.length === 0 ? NOBODY : callerOf(request, taken, around)
  return (
    await acquisitions.tracePromise(() => acquire(session, request, caller, owner), { name, kind })
  ).lease
}

/** Most callers hold nothing. */
const NOBODY: Caller = { held: [] }

function callerOf(
  { name, waitMs }: Request,
  taken: readonly LeaseHandle[],
  around: readonly Layer[],
): Caller {
  const held = [...taken, ...around.flatMap(({ lease }) => lease.parts)]
  // This takes as long as half an acquisition. So a caller that waits for others only gets the names.
  const mayBeOwn = waitMs > 0 && held.some((each) => each.name === name)
  return { held, stack: mayBeOwn ? new Error('the call').stack : undefined }
}

/**
 * After a loss, nobody may start over in the middle of the work. Otherwise: 1. a function reads a balance under its lock, and is frozen;
 * 2. somebody else holds, and changes the balance;  3. the function hears of the loss, and wants to save what it has, through another function
 * that takes the same lock;  4. that one gets a newer fence, so the guard of the database accepts the old balance.
 *
 * @throws LeaseLostError
 */
function checkNotLost(around: readonly InternalLease[], { queue }: Request): void {
  for (const { parts, loss, isGivenBack } of around)
    // A timer may outlive its function, and begin the next `run`.
    if (loss && !isGivenBack && parts.some(({ entry }) => entry.claim.name === queue)) throw loss
}

/** The parts of the info that are not the same for each entry. */
function whoOf({ maxHoldMs }: Request, outer?: LeaseHandle): Partial<OwnerInfo> | undefined {
  if (!outer && maxHoldMs === Infinity) return undefined
  return {
    ...(outer && { parentLock: { name: outer.name, fencingToken: String(outer.fencingToken) } }),
    ...(maxHoldMs < Infinity && { maxHoldMs }),
  }
}
