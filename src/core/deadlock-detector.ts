/**
 * Detects that a waiter is blocked by one of its own enclosing locks, either directly or through a
 * cycle of holders and waiters.
 *
 * The result is only a warning, because it is unknown whether the enclosing code awaits the waiter.
 */

import { readAncestorPids } from '../runtime/procfs.ts'
import { realRuntime } from '../runtime/runtime.ts'
import type { ClientServices } from './client-services.ts'
import { FAIL_FAST } from './dispatch/retrier.ts'
import { inspectQueue } from './inspect.ts'
import type { LeaseHandle } from './lease/lease-handle.ts'
import { getEnclosingLocks } from './lock-context.ts'
import { QUEUE_KINDS } from './request/lock-types.ts'
import type { ResolvedOptions } from './request/options.ts'
import { isDetachedOwner, type ParentLock, type Participant } from './request/owner-info.ts'
import {
  decodeOwnerInfo,
  type OwnerMetadata,
  PARENT_PROCESS_LOCK,
} from './request/owner-metadata.ts'

/**
 * Bounds the deadlock search: the most locks that it visits, and waiters that it reads per lock.
 */
const SEARCH_LIMIT = 100

/** A lock whose holder cannot proceed until the waiter being checked for deadlock does. */
interface BlockedLock extends ParentLock {
  /**
   * Who holds this lock, relative to the caller whose wait is being checked for deadlock.
   * - `caller`: the caller's enclosing code.
   * - `other`: a client that waits for the caller's lock `rootLockName`, or an ancestor process.
   */
  readonly holderKind: 'caller' | 'other'
  /** The lock, held around the waiting call, from which the deadlock search reached this lock. */
  readonly rootLockName: string
}

interface DeadlockWarning {
  readonly code: string
  readonly message: string
}

/**
 * Returns a warning if a waiter appears to be deadlocked.
 *
 * @param held - The leases of the caller and its enclosing code.
 * @param holders - The holders of the lock that the caller is waiting for.
 */
export async function findDeadlock(
  client: ClientServices,
  request: ResolvedOptions,
  held: readonly LeaseHandle[],
  holders: readonly Participant[],
): Promise<DeadlockWarning | undefined> {
  const { name, kind } = request
  const blocked = await findLocksBlockedByCaller(client, request, held)
  const blockedHolders = holders.flatMap(
    ({ fencingToken }) =>
      blocked.get(formatLockKey({ name, fencingToken: String(fencingToken) })) ?? [],
  )
  const isHeldByCaller = blockedHolders.some(({ holderKind }) => holderKind === 'caller')
  if (isHeldByCaller) {
    const ownLeases = held.filter((lease) => lease.heldLock.ref.name === request.queueName)
    const message = `${describeSelfDeadlock(request, ownLeases)} If the call is not awaited, make it after the outer lock is released.`
    return { code: 'SELF_DEADLOCK', message }
  }
  const ancestor = holders.find(isHeldByAncestorProcess)
  if (ancestor) {
    const message = `"${name}" is held by ${String(ancestor.owner)}, which has started this program. If it waits for this program to end, both wait forever.`
    return {
      code: 'SELF_DEADLOCK',
      message: `${message} Acquire the lock only once, in the outer program.`,
    }
  }
  // A semaphore is not deadlocked while any other holder can still release its permits.
  if (
    blockedHolders.length === 0 ||
    (kind === 'semaphore' && blockedHolders.length < holders.length)
  )
    return undefined
  const message = `"${name}" is held by a client that is waiting for "${blockedHolders[0]!.rootLockName}", which you hold. Neither can continue.`
  return {
    code: 'DEADLOCK',
    message: `${message} Acquire the locks in the same order everywhere, or all in one call.`,
  }
}

/**
 * Explains why a caller waits for its enclosing code, and what to do instead.
 *
 * @param ownLeases - The leases of the enclosing code on the requested lock.
 */
export function describeSelfDeadlock(
  { name, mode }: ResolvedOptions,
  ownLeases: readonly LeaseHandle[],
): string {
  const isUpgrade = mode === 'exclusive' && ownLeases.some((lease) => lease.mode === 'shared')
  let advice =
    'Locks are not reentrant. Acquire the lock only in the outer function, and pass the lease to an inner function that does not lock.'
  if (isUpgrade)
    advice =
      'A read lock cannot be upgraded. Acquire the write lock from the start, or release the read lock first and read again.'
  if (mode === 'semaphore') advice = 'Acquire all permits in one call, with the option permits.'
  return `"${name}" is held by the code that encloses this call, which is a self-deadlock if that code awaits the result. ${advice}`
}

/** Whether the holder of a lock is the caller's enclosing code, or an ancestor of this process. */
export function isHeldByEnclosingCode(name: string, holder: Participant): boolean {
  const enclosingLocks = [
    PARENT_PROCESS_LOCK,
    ...getEnclosingLocks().flatMap(({ lease }) => lease.parts),
  ]
  const isEnclosing = enclosingLocks.some(
    (each) => each?.name === name && String(each.fencingToken) === String(holder.fencingToken),
  )
  return !holder.retained && (isEnclosing || isHeldByAncestorProcess(holder))
}

/** Whether a holder is an ancestor process that already held the lock when this one started. */
function isHeldByAncestorProcess({ owner, heldMs = 0 }: Participant): boolean {
  const predatesProcess = heldMs > process.uptime() * 1000
  return (
    predatesProcess &&
    !isDetachedOwner(owner) &&
    owner.host === realRuntime.identity.host &&
    readAncestorPids().includes(Number(owner.pid))
  )
}

/**
 * Walks the wait-for graph from the caller's enclosing locks, and returns all locks whose holders
 * depend on the caller. From each lock, the search continues to the locks that its holder and its
 * waiters already held when they requested it (`parentLock` in their metadata).
 */
async function findLocksBlockedByCaller(
  client: ClientServices,
  { name, queueName, kind }: ResolvedOptions,
  held: readonly LeaseHandle[],
): Promise<ReadonlyMap<string, BlockedLock>> {
  const prefix = queueName.slice(kind.length + 1, queueName.length - name.length)
  const blocked = new Map<string, BlockedLock>()
  const add = (
    lock: ParentLock | undefined,
    holder: BlockedLock['holderKind'],
    rootLockName?: string,
  ): void => {
    if (!lock || blocked.size >= SEARCH_LIMIT || blocked.has(formatLockKey(lock))) return
    blocked.set(formatLockKey(lock), {
      name: lock.name,
      fencingToken: lock.fencingToken,
      holderKind: holder,
      rootLockName: rootLockName ?? lock.name,
    })
  }
  for (const each of held)
    add({ name: each.name, fencingToken: String(each.fencingToken) }, 'caller')
  add(PARENT_PROCESS_LOCK, 'other')
  // Iterating over a `Map` also visits the entries that are added during the loop.
  for (const lock of blocked.values()) {
    for (const each of QUEUE_KINDS) {
      const snapshot = await inspectQueue(
        client,
        lock.name,
        `${each}:${prefix}${lock.name}`,
        SEARCH_LIMIT,
        { retry: FAIL_FAST },
      )
      const holder = snapshot?.holders.find(
        ({ fencingToken }) => String(fencingToken) === lock.fencingToken,
      )
      if (!snapshot || !holder) continue
      const owner = decodeOwnerInfo(holder.metadata)
      add(owner.parentLock, lock.holderKind, lock.rootLockName)
      add(await findPreviousInBatch(client, prefix, owner), lock.holderKind, lock.rootLockName)
      // Do not count the waiters of a semaphore as blocked by this holder, because they may get
      // their permits from another one.
      if (each === 'semaphore') continue
      for (const { metadata } of snapshot.waiters)
        add(decodeOwnerInfo(metadata).parentLock, 'other', lock.rootLockName)
      let searchedCount = 0
      for (const { parentLock } of client.localQueues.get(snapshot.name)?.nestedLocalWaiters ??
        []) {
        if (searchedCount++ === SEARCH_LIMIT) break
        add(parentLock, 'other', lock.rootLockName)
      }
    }
  }
  return blocked
}

/** Returns the lock that a multi-lock has acquired in the same batch as the owner's, before it. */
async function findPreviousInBatch(
  client: ClientServices,
  prefix: string,
  { previousInBatch: name, host, pid }: Partial<OwnerMetadata>,
): Promise<ParentLock | undefined> {
  if (typeof name !== 'string') return undefined
  const snapshot = await inspectQueue(client, name, `lock:${prefix}${name}`, 0, {
    retry: FAIL_FAST,
  })
  const holder = snapshot?.holders[0]
  const owner = decodeOwnerInfo(holder?.metadata)
  if (!holder || owner.host !== host || owner.pid !== pid) return undefined
  return { name, fencingToken: String(holder.fencingToken) }
}

function formatLockKey({ name, fencingToken }: ParentLock): string {
  return `${fencingToken} ${name}`
}
