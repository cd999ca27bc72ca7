/**
 * Detects a number that probably means seconds, as it does for Redis's `EX`, etcd and Kubernetes.
 * It is only for durations that fail silently if they are a thousand times too short.
 */

import { ArgumentRangeError } from '../errors/errors.ts'
import type { Log } from '../log/log.ts'

/**
 * Checks a TTL whose expiry nothing reports, so that a value in seconds would end the protection
 * unnoticed.
 *
 * @throws `RangeError` if it is a positive number below 1,000.
 */
export function refuseTtlInSeconds(ttl: unknown, optionName: string): void {
  if (typeof ttl === 'number' && ttl > 0 && ttl < 1000)
    throw new ArgumentRangeError(
      `${optionName} is ${ttl}, and a number below 1000 needs a unit here; write '${ttl}s' for seconds, or '${ttl}ms' for milliseconds`,
    )
}

/**
 * Warns once of a `wait` whose timeout is a result instead of an error. Its limit is lower, because
 * correct programs often wait for a few hundred milliseconds.
 */
export function warnIfWaitInSeconds(log: Log, wait: unknown): void {
  if (typeof wait === 'number' && wait >= 1 && wait < 100)
    log.warnOnce(
      'DURATION_WITHOUT_UNIT',
      `wait is ${wait}, and a number counts as milliseconds. Write '${wait}s' for seconds, or '${wait}ms' to silence this warning.`,
      'wait',
    )
}
