/** Counting semaphores: each holder takes one or more of a limited number of permits. */

import type { LeaseHandle } from '../core/lease/lease-handle.ts'
import { createSemaphoreLockType, MAX_SEMAPHORE_LIMIT } from '../core/request/lock-types.ts'
import {
  ACQUIRE_OPTION_NAMES,
  type AcquireOptions,
  resolveOptions,
} from '../core/request/options.ts'
import { checkName, parseCount } from '../validation/validate.ts'
import { acquireWithEnclosingLocks } from './acquire-in-context.ts'
import { createLockable, type Lockable, type LockClientDependencies } from './lockable.ts'

/** Options for acquiring permits from a semaphore. */
export interface SemaphoreOptions extends AcquireOptions {
  /**
   * The number of permits to acquire, from 1 to the semaphore's limit.
   *
   * @defaultValue `1`
   */
  readonly permits?: number | undefined
}

const SEMAPHORE_OPTION_NAMES = new Set(['permits', ...ACQUIRE_OPTION_NAMES])

/**
 * A counting semaphore, which limits how many permits are held at a time across all processes.
 *
 * Acquire all permits in one call: two callers that each hold some and wait for more can deadlock.
 * The fencing tokens of concurrent holders cannot be ordered, so a resource cannot check them.
 */
export interface Semaphore extends Lockable<SemaphoreOptions> {}

export function createSemaphore(
  dependencies: LockClientDependencies,
  name: string,
  limit: number,
): Semaphore {
  checkName(name)
  parseCount(limit, 'limit', MAX_SEMAPHORE_LIMIT)
  const singlePermit = createSemaphoreLockType(1, limit)
  const acquireLease = (options: SemaphoreOptions): Promise<LeaseHandle> => {
    const request = resolveOptions(
      name,
      singlePermit,
      options,
      dependencies.defaults,
      SEMAPHORE_OPTION_NAMES,
    )
    if (options.permits === undefined)
      return acquireWithEnclosingLocks(dependencies.client, request)
    const lockType = createSemaphoreLockType(parseCount(options.permits, 'permits', limit), limit)
    return acquireWithEnclosingLocks(dependencies.client, { ...request, ...lockType })
  }
  return createLockable<SemaphoreOptions, LeaseHandle>(dependencies, acquireLease)
}
