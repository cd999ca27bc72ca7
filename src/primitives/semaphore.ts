/** Counting semaphores: each holder takes one or more of a fixed number of permits. */
import type { LeaseHandle } from '../core/lease/lease.ts'
import type { AcquireOptions, LockType } from '../core/request/options.ts'
import { ACQUIRE_OPTION_NAMES, resolveOptions } from '../core/request/options.ts'
import { checkName, parsePermitCount } from '../util/validate.ts'
import type { Lockable, LockClientDependencies } from './lockable.ts'
import { createLockable } from './lockable.ts'
import { acquireWithEnclosingLocks } from './acquire-in-context.ts'
import { ArgumentRangeError } from '../errors.ts'

/** Options for acquiring permits from a semaphore. */
export interface SemaphoreOptions extends AcquireOptions {
  /**
   * The number of permits to acquire, from 1 to the semaphore's total.
   *
   * @defaultValue `1`
   */
  readonly permits?: number | undefined
}

const SEMAPHORE_OPTION_NAMES = new Set(['permits', ...ACQUIRE_OPTION_NAMES])

/**
 * A counting semaphore. All clients that use its name must agree on the number of permits.
 *
 * Acquire all permits in one call: two callers that each hold some and wait for more can deadlock.
 * The fencing tokens of concurrent holders cannot be ordered, so a resource cannot check them.
 */
export interface Semaphore extends Lockable<SemaphoreOptions> {}

export function createSemaphore(
  scope: LockClientDependencies,
  name: string,
  permits: number,
): Semaphore {
  checkName(name)
  const capacity = parsePermitCount(permits, 'permits', 1)
  const singlePermit: LockType = { kind: 'semaphore', mode: 'semaphore', weight: 1, capacity }
  const acquireLease = (options: SemaphoreOptions): Promise<LeaseHandle> => {
    const request = resolveOptions(
      name,
      singlePermit,
      options,
      scope.defaults,
      SEMAPHORE_OPTION_NAMES,
    )
    const weight =
      options.permits === undefined ? 1 : parsePermitCount(options.permits, 'permits', 1)
    if (weight > capacity)
      throw new ArgumentRangeError(
        `permits is ${weight}, but "${name}" has only ${capacity}; take ${capacity} or fewer`,
      )
    return acquireWithEnclosingLocks(scope.client, { ...request, weight })
  }
  return createLockable<SemaphoreOptions, LeaseHandle>(scope, acquireLease)
}
