/** Validates the arguments of public entry points. */
import { MAX_CAPACITY } from '../contract.ts'
import { ArgumentRangeError, ArgumentTypeError } from '../errors.ts'
import type { Duration } from './duration.ts'
import { parseDuration } from './duration.ts'
import { TEXT_MAX, describe, didYouMean } from './format.ts'

const NAME_BYTES_MAX = 512
/** A longer duration must be a mistake. */
const LONGEST_MS = 366 * 86_400_000

/** Call this before reading an option. @throws ArgumentTypeError unless `options` is an object */
export function checkObject(options: unknown): asserts options is object {
  if (typeof options !== 'object' || options === null || Array.isArray(options))
    throw new ArgumentTypeError(
      `options are ${describe(options)}; pass an object, such as { wait: '10s' }`,
    )
}

/** @throws ArgumentTypeError, ArgumentRangeError when `name` cannot be the name of a lock */
export function checkName(name: unknown, what = 'a name'): asserts name is string {
  if (typeof name !== 'string')
    throw new ArgumentTypeError(`${what} is ${describe(name)}; pass a string, such as 'orders:42'`)
  if (name === '') throw new ArgumentTypeError(`${what} is empty; use at least one character`)
  if (!name.isWellFormed())
    throw new ArgumentTypeError(
      `${what} has half of a surrogate pair in it; use well-formed Unicode`,
    )
  // eslint-disable-next-line no-control-regex -- control characters are exactly what it looks for
  if (/[\u0000-\u001F\u007F-\u009F]/.test(name))
    throw new ArgumentTypeError(
      `${what} has a control character in it, such as a line end; remove it`,
    )
  if (name.length > NAME_BYTES_MAX / 3 && Buffer.byteLength(name) > NAME_BYTES_MAX) {
    throw new ArgumentRangeError(
      `${what} has ${Buffer.byteLength(name)} bytes; the limit is ${NAME_BYTES_MAX} bytes of UTF-8`,
    )
  }
}

/** @throws ArgumentTypeError unless `options` is an object with known names only */
export function checkKnown(
  options: unknown,
  known: ReadonlySet<string>,
): asserts options is object {
  checkObject(options)
  for (const key of Object.keys(options)) {
    if (!known.has(key))
      throw new ArgumentTypeError(
        `unknown option '${key}'${didYouMean(key, known) || `; there are ${[...known].join(', ')}`}`,
      )
  }
}

export function checkSignal(signal: unknown): void {
  // Not `instanceof`: a test environment such as jsdom has its own class.
  if (signal !== undefined && typeof (signal as AbortSignal | null)?.aborted !== 'boolean')
    throw new ArgumentTypeError(`signal is ${describe(signal)}; pass an AbortSignal`)
}

/** Check an optional text. */
export function checkText(text: unknown, what: string): void {
  if (text !== undefined && typeof text !== 'string')
    throw new ArgumentTypeError(`${what} is ${describe(text)}; pass a string`)
  if (text !== undefined && text.length > TEXT_MAX)
    throw new ArgumentRangeError(`${what} has ${text.length} characters; the limit is ${TEXT_MAX}`)
}

/** @throws ArgumentTypeError unless `fn` is a function. @param user the name of the method that needs it */
export function checkFunction(fn: unknown, user: string): void {
  if (typeof fn !== 'function')
    throw new ArgumentTypeError(`${user} needs a function; this is ${describe(fn)}`)
}

/** Check a whole number of at least `least`. */
export function wholeNumber(value: unknown, what: string, least: number): number {
  if (typeof value !== 'number' || !Number.isInteger(value))
    throw new ArgumentTypeError(`${what} is ${describe(value)}; pass a whole number`)
  if (value < least || value >= MAX_CAPACITY)
    throw new ArgumentRangeError(
      `${what} is ${value}; pass a whole number from ${least} to ${MAX_CAPACITY - 1}`,
    )
  return value
}

export function finite(value: Duration, what: string): number {
  const ms = parseDuration(value, what)
  if (ms > LONGEST_MS)
    throw new ArgumentRangeError(`${what} is ${describe(value)}; the longest is a year ('366d')`)
  return ms
}

/** Parse a duration above 0. `most` checks the upper limit. */
export function positive(
  value: Duration,
  what: string,
  most: typeof finite = parseDuration,
): number {
  const ms = most(value, what)
  if (ms === 0) throw new ArgumentRangeError(`${what} is 0; use a duration above 0`)
  return ms
}
