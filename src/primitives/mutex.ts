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
 * Many readers or one writer. A waiting writer stops later readers, so writers do not starve. A mutex of the same name is
 * its write side.
 */
export interface ReadWriteLock {
  /** The shared side. */
  readLock(): Lockable
  /** The exclusive side. */
  writeLock(): Lockable
}

export function readWriteLock(scope: LockScope, name: string): ReadWriteLock {
  return {
    readLock: () => createLock(scope, name, SHARED),
    writeLock: () => createLock(scope, name),
  }
}
