/**
 * Detects a number that probably means seconds, as it does for Redis's `EX`, etcd and Kubernetes.
 * It is only for durations that fail silently if they are a thousand times too short.
 */

import type { Log } from '../log/log.ts'

/** Warns once for each option if its value is a number from 1 to below `limitMs`. */
export function warnIfInSeconds(
  log: Log,
  value: unknown,
  optionName: string,
  limitMs = 1000,
): void {
  if (typeof value === 'number' && value >= 1 && value < limitMs)
    log.warnOnce(
      'DURATION_WITHOUT_UNIT',
      `${optionName} is ${value}, and a number counts as milliseconds. Write '${value}s' for seconds, or '${value}ms' to silence this warning.`,
      optionName,
    )
}

/**
 * Checks a `wait` whose timeout is a result instead of an error. Its limit is lower, because correct
 * programs often wait for a few hundred milliseconds.
 */
export function warnIfWaitInSeconds(log: Log, wait: unknown): void {
  warnIfInSeconds(log, wait, 'wait', 100)
}
