/** Implements `wrap`: a scheduler callback for a job, which never rejects because of the lock. */
import { LeaseLostError } from '../errors.ts'
import { warn, warnSync } from '../util/warnings.ts'
import type { Lease } from '../core/lease.ts'
import { getErrorCode, getErrorMessage } from '../util/error-info.ts'
import type { LockClientDependencies } from './lockable.ts'
import { isCausedByAbort } from './lockable.ts'
import type { OnceOptions } from './once.ts'
import { resolveJob, once } from './once.ts'

export function wrap<A extends unknown[], T>(
  scope: LockClientDependencies,
  name: string,
  options: OnceOptions,
  fn: (lease: Lease, ...args: A) => T | Promise<T>,
): (...args: A) => Promise<T | undefined> {
  // The first run may be at night.
  resolveJob(scope, name, options, fn)
  return async (...args) => {
    let lease: Lease | undefined
    try {
      const result = await once(scope, name, options, (granted) => fn((lease = granted), ...args))
      return result.ran ? result.value : undefined
    } catch (error) {
      if (!lease) {
        // Some messages begin with the name.
        const why = getErrorMessage(error).replace(`"${name}": `, '')
        // If the locks are closed, this program is about to end.
        if (getErrorCode(error) !== 'CLOSED') warn('JOB_SKIPPED', `"${name}" was skipped: ${why}`)
        return undefined
      }
      const { signal } = lease
      const reason: unknown = signal.reason
      if (!signal.aborted) throw error
      if (!(reason instanceof LeaseLostError))
        // Many programs call `process.exit` as soon as `close` has resolved.
        warnSync(
          'JOB_INTERRUPTED',
          `"${name}" was interrupted, because the client was closed; the next call runs it again.`,
        )
      // If the function threw a text, `once` has warned already.
      else if (Object.isExtensible(error)) warn('LEASE_LOST', getErrorMessage(reason))
      if (isCausedByAbort(error, signal)) return undefined
      throw error
    }
  }
}
