/** Parses durations: a number of milliseconds, or a string with a unit. */

import { ArgumentRangeError, ArgumentTypeError } from '../errors/errors.ts'
import { describeValue } from '../util/describe-value.ts'

const UNIT_MS = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 } as const
/** Enough for every digit of a computed number, and too little for one that overflows. */
const MAX_LENGTH = 40

/**
 * Milliseconds as a number, or a string with a unit: `'250ms'`, `'30s'`, `'5m'`, `'1.5h'`, `'1d'`.
 *
 * Strings are also validated at run time, so `process.env.TTL as Duration` is safe.
 */
export type Duration = number | `${number}${keyof typeof UNIT_MS}`

/**
 * Converts a duration to milliseconds.
 *
 * @param optionName - The name to use in error messages, such as `ttl`.
 * @returns A non-negative number. It is `Infinity` only if that number was passed.
 * @throws `TypeError` if the value is not a duration.
 * @throws `RangeError` if it is negative or `NaN`.
 */
export function parseDuration(value: number | string, optionName: string): number {
  if (typeof value === 'string') return parseDurationString(value, optionName)
  if (typeof value !== 'number') {
    throw new ArgumentTypeError(
      `${optionName} is ${describeValue(value)}; pass milliseconds as a number, or a string such as '30s'`,
    )
  }
  if (Number.isNaN(value) || value < 0)
    throw new ArgumentRangeError(`${optionName} is ${value}; a duration is 0 or more`)
  return value
}

function parseDurationString(given: string, optionName: string): number {
  // A value from a file or an environment variable often ends with a line break.
  const text = given.length > MAX_LENGTH ? '' : given.trim()
  const match = /^(\d+(?:\.\d+)?)(ms|s|m|h|d)$/.exec(text)
  if (!match) {
    const hint = /^\d+$/.test(text)
      ? ` ('${text}s' for seconds, or '${text}ms' for milliseconds)`
      : ''
    throw new ArgumentTypeError(
      `${optionName} is ${describeValue(given)}; a duration is a number with a unit: '250ms', '30s', '5m', '1h', '1d'${hint}`,
    )
  }
  return Number(match[1]) * UNIT_MS[match[2] as keyof typeof UNIT_MS]
}
