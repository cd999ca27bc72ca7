/** Parses the durations that users give: a number of milliseconds, or text with a number and a unit. */
import { ArgumentRangeError, ArgumentTypeError } from '../errors.ts'
import { describe } from './format.ts'

const UNIT_MS = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 } as const

/**
 * Milliseconds as a number, or text such as `'250ms'`, `'30s'`, `'5m'`, `'1.5h'`, `'1d'`.
 *
 * Any other text is checked when the program runs: `ttl: process.env.TTL as Duration`.
 */
export type Duration = number | `${number}${keyof typeof UNIT_MS}`

/**
 * Read a duration.
 *
 * @param what names the option in the error: `ttl`
 * @returns milliseconds, above or equal to 0; `Infinity` only if it was given as that number
 * @throws ArgumentTypeError when it is neither a number nor such text; ArgumentRangeError when negative or NaN
 */
export function parseDuration(value: number | string, what: string): number {
  if (typeof value === 'string') return parseText(value, what)
  if (typeof value !== 'number') {
    throw new ArgumentTypeError(
      `${what} is ${describe(value)}; pass milliseconds as a number, or text such as '30s'`,
    )
  }
  if (Number.isNaN(value) || value < 0)
    throw new ArgumentRangeError(`${what} is ${value}; a duration is 0 or more`)
  return value
}

function parseText(text: string, what: string): number {
  const match = /^(\d+(?:\.\d+)?)(ms|s|m|h|d)$/.exec(text)
  if (!match) {
    const hint = /^\d+$/.test(text)
      ? ` ('${text}s' for seconds, or the number ${text} for milliseconds)`
      : ''
    throw new ArgumentTypeError(
      `${what} is '${text}'; a duration is a number with a unit: '250ms', '30s', '5m', '1h', '1d'${hint}`,
    )
  }
  return Number(match[1]) * UNIT_MS[match[2] as keyof typeof UNIT_MS]
}
