/**
 * Tracks the locks that enclose the running code, for `locks.current()` and deadlock detection.
 *
 * Only critical sections such as `run` are tracked, because a lease from `acquire` can be passed to
 * other code. The context follows async calls, including those that are never awaited.
 */

import { AsyncLocalStorage } from 'node:async_hooks'
import type { ClientServices } from './client-services.ts'
import type { InternalLease } from './lease/lease-handle.ts'

/**
 * One enclosing critical section. Other copies and versions of this package read these objects, so
 * fields may be added but never changed.
 */
export interface LockFrame {
  readonly clientContext: ClientServices
  /** The lease that was passed to the critical section. */
  readonly lease: InternalLease
}

/**
 * The global key of the `AsyncLocalStorage` that tracks enclosing locks. All copies of this package
 * in a process share it, and so see each other's locks.
 */
const ASYNC_LOCAL_STORAGE_KEY = Symbol.for('holdfast:layers')
const globals = globalThis as {
  [ASYNC_LOCAL_STORAGE_KEY]?: AsyncLocalStorage<readonly LockFrame[]>
}

/**
 * Calls `fn` with `lease` as its innermost enclosing lock.
 *
 * Released leases are dropped from the context, even lost ones. Otherwise a chain of `run` calls,
 * each scheduled by a timer in the previous one, would keep all earlier leases in memory.
 */
export function runInLockContext<T>(client: ClientServices, lease: InternalLease, fn: () => T): T {
  // Create the global `AsyncLocalStorage` on first use, because importing the package must not
  // modify the global object.
  const storage = (globals[ASYNC_LOCAL_STORAGE_KEY] ??= new AsyncLocalStorage())
  const outer = storage.getStore()?.filter((frame) => !frame.lease.releaseCalled) ?? []
  return storage.run([{ clientContext: client, lease }, ...outer], fn)
}

/** Calls `fn` outside of all critical sections, and keeps the rest of the async context. */
export function runWithoutLocks<T>(fn: () => T): T {
  const storage = globals[ASYNC_LOCAL_STORAGE_KEY]
  return storage ? storage.run([], fn) : fn()
}

/**
 * Returns the enclosing critical sections whose lease is held or lost, innermost first.
 *
 * A lost lease is included even after its critical section has ended. If the section starts two
 * concurrent writes and one throws because of the loss, the other must still get the lease from
 * `locks.current()`, or it would continue without noticing the loss.
 */
export function getEnclosingLocks(): readonly LockFrame[] {
  return (
    globals[ASYNC_LOCAL_STORAGE_KEY]
      ?.getStore()
      ?.filter(({ lease }) => !lease.releaseCalled || lease.loss) ?? []
  )
}

/** Like `getEnclosingLocks`, but only returns the locks of one client. */
export function getEnclosingLocksOfClient(client: ClientServices): readonly LockFrame[] {
  return getEnclosingLocks().filter((frame) => frame.clientContext === client)
}
