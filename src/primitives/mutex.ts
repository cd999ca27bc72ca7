/** Mutexes and read-write locks. */

import type { LeaseHandle } from '../core/lease/lease-handle.ts'
import { EXCLUSIVE_LOCK_TYPE, type LockType, SHARED_LOCK_TYPE } from '../core/request/lock-types.ts'
import { type AcquireOptions, resolveOptions } from '../core/request/options.ts'
import { checkArguments } from '../validation/check-arguments.ts'
import { acquireWithEnclosingLocks } from './acquire-in-context.ts'
import { createLockable, type Lockable, type LockClientDependencies } from './lockable.ts'

/** Acquires a lock on one name, which is a mutex unless `lockType` says otherwise. */
export function acquireLock(
  { client, defaults }: LockClientDependencies,
  name: string,
  options: AcquireOptions,
  lockType: LockType = EXCLUSIVE_LOCK_TYPE,
): Promise<LeaseHandle> {
  return acquireWithEnclosingLocks(client, resolveOptions(name, lockType, options, defaults))
}

export function createLock(
  dependencies: LockClientDependencies,
  name: string,
  lockType?: LockType,
): Lockable {
  return createLockable(dependencies, (options) =>
    acquireLock(dependencies, name, options, lockType),
  )
}

/**
 * A lock that admits many readers or one writer. A waiting writer blocks later readers, so writers
 * do not starve. A mutex with the same name is the same as the write lock. A read lock cannot be
 * upgraded: release it before acquiring the write lock.
 */
export interface ReadWriteLock {
  /** Returns the shared lock, which only excludes writers. */
  readLock(): Lockable
  /** Returns the exclusive lock, which excludes readers and other writers. */
  writeLock(): Lockable
}

export function createReadWriteLock(
  dependencies: LockClientDependencies,
  name: string,
): ReadWriteLock {
  return {
    readLock() {
      checkArguments(arguments, [], "readLock().run({ wait: '10s' }, fn)")
      return createLock(dependencies, name, SHARED_LOCK_TYPE)
    },
    writeLock() {
      checkArguments(arguments, [], "writeLock().run({ wait: '10s' }, fn)")
      return createLock(dependencies, name)
    },
  }
}
