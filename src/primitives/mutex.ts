/** Mutexes and read-write locks. */
import type { LeaseHandle } from '../core/lease.ts'
import type { AcquireOptions, Shape } from '../core/options.ts'
import { EXCLUSIVE, SHARED, requestOf } from '../core/options.ts'
import type { Scope, Lockable } from './lockable.ts'
import { lockable } from './lockable.ts'
import { obtain } from './acquire-in-context.ts'

/** A lock on one name. @param shape default: a mutex */
export function lockOf(
  scope: Scope,
  name: string,
  shape: Shape = EXCLUSIVE,
): Lockable<AcquireOptions, LeaseHandle> {
  const take = (options: AcquireOptions): Promise<LeaseHandle> =>
    obtain(scope.session, requestOf(name, shape, options, scope.defaults))
  return lockable(scope, take)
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

export function readWriteLock(scope: Scope, name: string): ReadWriteLock {
  return {
    readLock: () => lockOf(scope, name, SHARED),
    writeLock: () => lockOf(scope, name),
  }
}
