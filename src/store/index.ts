/** Creates the backend for a custom compare-and-swap store. */

import type { Backend } from '../contract.ts'
import { ArgumentRangeError, ArgumentTypeError } from '../errors/errors.ts'
import { realRuntime, type Runtime } from '../runtime/runtime.ts'
import { describeValue } from '../util/describe-value.ts'
import { DAY_MS } from '../util/time-units.ts'
import { CasBackend } from './backend.ts'
import type { Store } from './store.ts'

export { classifyError } from './classify-error.ts'
export { createWatch } from './create-watch.ts'
export type { WriteRequest, ReadResult, Store } from './store.ts'

/**
 * Creates a backend that keeps its locks in a custom compare-and-swap store. The backend provides
 * FIFO queueing, lease expiry, fencing tokens and retries after write conflicts.
 *
 * @param store - The store. The backend's `close()` closes it, and that of a client does not.
 * @returns A backend for `conformance()`, or for the `connect()` of any entry point.
 * @throws `TypeError` if `store` lacks `read` or `compareAndSet`.
 * @throws `TypeError` or `RangeError` if one of its durations is not a number from 0 to one day.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast'
 * import { createBackend } from 'holdfast/store'
 *
 * // The documents are in this process, so its clock is the store's.
 * const documents = new Map<string, { version: string; value: string }>()
 * const backend = createBackend({
 *   kind: 'map',
 *   async read(name) {
 *     return { version: '', value: '', ...documents.get(name), nowMs: Date.now() }
 *   },
 *   async compareAndSet({ name, expectedVersion, version, value }) {
 *     if ((documents.get(name)?.version ?? '') !== expectedVersion) return false
 *     documents.set(name, { version, value })
 *     return true
 *   },
 * })
 *
 * const locks = connect(backend)
 * await locks.run('demo', () => {})
 * await locks.close()
 * await backend.close()
 * ```
 */
export function createBackend(store: Store): Backend {
  return createStoreBackend(store)
}

/** Like `createBackend`, with the clocks and timers of a simulation. */
export function createStoreBackend(store: Store, runtime: Runtime = realRuntime): Backend {
  const missing = ['read', 'compareAndSet'].filter(
    (name) => typeof Object(store)[name] !== 'function',
  )
  if (missing.length > 0)
    throw new ArgumentTypeError(
      `the store is ${describeValue(store)}, which has no ${missing.join(' and no ')}; pass a Store`,
    )
  checkDuration(store.maxClockSkewMs, 'maxClockSkewMs')
  checkDuration(store.minPollIntervalMs, 'minPollIntervalMs')
  return new CasBackend(store, { runtime, mayResendWrites: true })
}

/** A longer duration is assumed to be a mistake, such as a timestamp. */
function checkDuration(ms: unknown, name: string): void {
  if (ms === undefined || (typeof ms === 'number' && ms >= 0 && ms <= DAY_MS)) return
  const ArgumentError = typeof ms === 'number' ? ArgumentRangeError : ArgumentTypeError
  throw new ArgumentError(
    `the store's ${name} is ${describeValue(ms)}; set a number of milliseconds from 0 to ${DAY_MS}`,
  )
}
