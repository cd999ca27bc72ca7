/**
 * Acquires one lock, taking the caller's enclosing locks into account. Acquisition fails if an
 * enclosing lease on the same lock was lost. If that lease is still held, the wait is reported as a
 * possible self-deadlock.
 */

import type { ClientServices } from '../core/client-services.ts'
import { describeSelfDeadlock } from '../core/deadlock-detector.ts'
import { acquireTracingChannel } from '../core/lease/events.ts'
import type { InternalLease, LeaseHandle } from '../core/lease/lease-handle.ts'
import { getEnclosingLocks, type LockFrame } from '../core/lock-context.ts'
import { traceChannel } from '../core/request/lock-trace.ts'
import type { ResolvedOptions } from '../core/request/options.ts'
import type { OwnerInfo } from '../core/request/owner-info.ts'
import type { Caller } from '../core/wait/caller.ts'
import { LockBusyError, isRefusedTry } from '../errors/errors.ts'
import { traceAcquisition } from './trace-acquisition.ts'

/** What a primitive adds to the description of its caller. */
interface CallerExtras {
  /** Further fields of the owner metadata. */
  readonly metadata: object
  /** See `Caller.isUnordered`. */
  readonly isUnordered?: boolean
  /** See `Caller.wasRefused`. */
  readonly wasRefused: boolean
}

/**
 * Acquires a lock, and records the innermost enclosing lock as its parent.
 *
 * @param acquired - The leases that a multi-lock has acquired so far.
 */
export function acquireWithEnclosingLocks(
  client: ClientServices,
  request: ResolvedOptions,
  acquired: readonly LeaseHandle[] = [],
  extras?: CallerExtras,
): Promise<LeaseHandle> {
  // A multi-lock has one trace for all of its names.
  if (!traceChannel.hasSubscribers || request.trace)
    return acquireAsCaller(client, request, acquired, extras)
  return traceAcquisition(client.log, [request], (trace) =>
    acquireAsCaller(client, { ...request, trace }, acquired, extras),
  )
}

function acquireAsCaller(
  client: ClientServices,
  request: ResolvedOptions,
  acquired: readonly LeaseHandle[],
  extras: CallerExtras | undefined,
): Promise<LeaseHandle> {
  const frames = getEnclosingLocks()
  const enclosingLeases = getEnclosingLeases(client, frames)
  throwIfEnclosingLeaseLost(enclosingLeases, request)
  const innermost = acquired.at(-1) ?? enclosingLeases.find(({ loss }) => !loss)?.parts.at(-1)
  const ownerMetadata = createOwnerMetadata(request, innermost)
  const metadata = extras ? { ...ownerMetadata, ...extras.metadata } : ownerMetadata
  const { name, kind } = request
  // The later names of a multi-lock always have metadata, which names their parent.
  const caller =
    frames.length === 0 && !metadata
      ? CALLER_WITHOUT_LOCKS
      : {
          ...captureHeldLocks(request, acquired, frames),
          ...extras,
          metadata,
        }
  const acquire = (): Promise<LeaseHandle> =>
    enclosingLeases.length === 0
      ? client.acquire(request, caller)
      : client.acquire(request, caller).catch((error: unknown) => {
          throw explainSelfDeadlock(error, request, enclosingLeases)
        })
  return acquireTracingChannel.tracePromise(acquire, {
    lockName: name,
    kind,
  })
}

/**
 * Tries a lock as part of a multi-lock's batch, without events or tracing.
 *
 * @param parent - The last lease that the multi-lock has acquired before the batch.
 * @param previousInBatch - The preceding name in the batch, if any.
 */
export async function tryTentatively(
  client: ClientServices,
  request: ResolvedOptions,
  parent: LeaseHandle | undefined,
  previousInBatch: string | undefined,
): Promise<LeaseHandle> {
  throwIfEnclosingLeaseLost(getEnclosingLeases(client, getEnclosingLocks()), request)
  const metadata = { ...createOwnerMetadata(request, parent), previousInBatch }
  return client.acquire({ ...request, waitMs: 0 }, { heldLeases: [], metadata, isTentative: true })
}

function getEnclosingLeases(client: ClientServices, frames: readonly LockFrame[]): InternalLease[] {
  return frames.filter((each) => each.clientContext === client).map(({ lease }) => lease)
}

/** Avoids an allocation in the common case, in which the caller holds no lock. */
const CALLER_WITHOUT_LOCKS: Caller = { heldLeases: [] }

function captureHeldLocks(
  { name, waitMs }: ResolvedOptions,
  acquired: readonly LeaseHandle[],
  frames: readonly LockFrame[],
): Caller {
  const held = [...acquired, ...frames.flatMap(({ lease }) => lease.parts)]
  // Capturing a stack trace takes half as long as acquiring a lock, so only do it if the caller
  // already holds this lock and may need a self-deadlock warning.
  const maySelfDeadlock = waitMs > 0 && held.some((each) => each.name === name)
  return { heldLeases: held, stack: maySelfDeadlock ? new Error('the call').stack : undefined }
}

/**
 * Throws the `LeaseLostError` of an enclosing lease on the same lock.
 *
 * Reacquiring inside a lost critical section would yield a newer fencing token, with which data
 * that was read under the lost lease could overwrite the writes of an intervening holder.
 */
function throwIfEnclosingLeaseLost(
  enclosingLeases: readonly InternalLease[],
  { queueName }: ResolvedOptions,
): void {
  for (const { parts, loss, releaseCalled } of enclosingLeases)
    // Ignore a lost lease that was already released. A timer that was set in its critical section
    // still inherits the lease, and must be able to acquire the lock again.
    if (loss && !releaseCalled && parts.some((part) => part.heldLock.ref.name === queueName))
      throw loss
}

/** Returns the owner metadata that is specific to this request, if any. */
function createOwnerMetadata(
  { isDetached }: ResolvedOptions,
  parent?: LeaseHandle,
): Partial<OwnerInfo> | undefined {
  if (!parent && !isDetached) return undefined
  return {
    ...(parent && { parentLock: { name: parent.name, fencingToken: String(parent.fencingToken) } }),
    ...(isDetached && { detached: true }),
  }
}

/** Names a self-deadlock in the error of a busy lock, because a short `wait` ends before the warning. */
function explainSelfDeadlock(
  error: unknown,
  request: ResolvedOptions,
  enclosingLeases: readonly InternalLease[],
): unknown {
  if (!(error instanceof LockBusyError)) return error
  const { holder, waitedMs, ahead, maxWaiters } = error
  const ownLeases = enclosingLeases
    .flatMap(({ parts }) => parts)
    .filter(({ heldLock }) => heldLock.isActive && heldLock.ref.name === request.queueName)
  const ownWeight = ownLeases.reduce((sum, { weight }) => sum + weight, 0)
  // A second read lock only waits behind a writer, which waits for the first. But permits that fit
  // beside the caller's own can come from other holders.
  const needsOwnPermits =
    request.mode !== 'semaphore' || ownWeight + request.weight > request.capacity
  const isQueued = ahead !== undefined || isRefusedTry(error)
  if (ownLeases.length === 0 || !needsOwnPermits || (request.mode === 'shared' && !isQueued))
    return error
  const selfDeadlock = describeSelfDeadlock(request, ownLeases)
  return new LockBusyError(request.name, { holder, waitedMs, ahead, maxWaiters, selfDeadlock })
}
