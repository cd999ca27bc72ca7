/** A semaphore has a number of permits. Its holders take one or more each. */
import type { LeaseHandle } from '../core/lease.ts'
import type { AcquireOptions, Shape } from '../core/options.ts'
import { OPTIONS, requestOf } from '../core/options.ts'
import { checkName, wholeNumber } from '../util/validate.ts'
import type { Lockable, Scope } from './lockable.ts'
import { lockable } from './lockable.ts'
import { obtain } from './acquire-in-context.ts'
import { ArgumentRangeError } from '../errors.ts'

export interface SemaphoreOptions extends AcquireOptions {
  /** How many permits to take. Default 1. */
  readonly permits?: number
}

const KNOWN = new Set(['permits', ...OPTIONS])

/** All users of a name share its permits. They must agree on how many there are. */
export interface Semaphore extends Lockable<SemaphoreOptions> {}

export function semaphore(scope: Scope, name: string, permits: number): Semaphore {
  checkName(name)
  const capacity = wholeNumber(permits, 'permits', 1)
  const one: Shape = { kind: 'semaphore', mode: 'semaphore', weight: 1, capacity }
  const take = (options: SemaphoreOptions): Promise<LeaseHandle> => {
    const request = requestOf(name, one, options, scope.defaults, KNOWN)
    const weight = options.permits === undefined ? 1 : wholeNumber(options.permits, 'permits', 1)
    if (weight > capacity)
      throw new ArgumentRangeError(
        `permits is ${weight}, but "${name}" has only ${capacity}; take ${capacity} or fewer`,
      )
    return obtain(scope.session, { ...request, weight })
  }
  return lockable<SemaphoreOptions, LeaseHandle>(scope, take)
}
