/** Mutexes and read-write locks. */
import type { LeaseHandle } from '../core/lease.ts'
import type { AcquireOptions, LockType } from '../core/options.ts'
import { EXCLUSIVE, SHARED, resolveOptions } from '../core/options.ts'
import type { LockScope, Lockable } from './lockable.ts'
import { createLockable } from './lockable.ts'
import { acquireInContext } from './acquire-in-context.ts'

/** Creates a lock on one name, which is a mutex unless `lockType` says otherwise. */
export function createLock(
  scope: LockScope,
  name: string,
  lockType: LockType = EXCLUSIVE,
): Lockable<AcquireOptions, LeaseHandle> {
  const acquireLease = (options: AcquireOptions): Promise<LeaseHandle> =>
    acquireInContext(scope.context, resolveOptions(name, lockType, options, scope.defaults))
  return createLockable(scope, acquireLease)
}

/**
 * A lock that admits many readers or one writer. A waiting writer blocks later readers, so writers
 * do not starve. A mutex with the same name is the same as the write lock.
 */
export interface ReadWriteLock {
  /** Returns the shared lock, which only excludes writers. */
  readLock(): Lockable
  /** Returns the exclusive lock, which excludes readers and other writers. */
  writeLock(): Lockable
}

export function readWriteLock(scope: LockScope, name: string): ReadWriteLock {
  return {
    readLock: () => createLock(scope, name, SHARED),
    writeLock: () => createLock(scope, name),
  }
}
