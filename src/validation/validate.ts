/** Validates the arguments of public entry points. */

import { ArgumentRangeError, ArgumentTypeError } from '../errors/errors.ts'
import { describeValue, didYouMean } from '../util/describe-value.ts'
import { MAX_LABEL_LENGTH } from '../util/format.ts'
import { DAY_MS } from '../util/time-units.ts'
import { type Duration, parseDuration } from './duration.ts'

const MAX_NAME_BYTES = 512
/** What a template literal makes of an object or a promise, such as `[object Object]`. */
const STRINGIFIED_OBJECT = /\[object [A-Z][\w .]{0,40}]/
/** A duration of more than a year is assumed to be a mistake. */
const MAX_DURATION_MS = 366 * DAY_MS

/** Throws unless `options` is an object of options. Call it before reading any option. */
export function checkOptionsObject(options: unknown): asserts options is object {
  if (typeof options !== 'object' || options === null || Array.isArray(options))
    throw new ArgumentTypeError(
      `options are ${describeValue(options)}; pass an object, such as { wait: '10s' }`,
    )
  // A promise, a signal and a Date have no keys of their own, so they would pass for empty options. The
  // checks avoid `instanceof`, because each may come from another realm.
  const { then, throwIfAborted } = options as Partial<PromiseLike<unknown> & AbortSignal>
  if (typeof then === 'function') throw new ArgumentTypeError('options are a promise; await it')
  if (typeof throwIfAborted === 'function')
    throw new ArgumentTypeError('options are an AbortSignal; pass an object, such as { signal }')
  if (isDate(options))
    throw new ArgumentTypeError('options are a Date; pass an object with a named option')
}

/** `instanceof` would fail for a Date from another realm, as in Jest. */
export function isDate(value: unknown): value is Date {
  return Object.prototype.toString.call(value) === '[object Date]'
}

export function isObject(value: unknown): value is object {
  return typeof value === 'object' && value !== null
}

interface TypesByName {
  string: string
  bigint: bigint
  boolean: boolean
}

/** Throws unless `value` has the type. `expected` completes the advice "pass …". */
export function checkType<T extends keyof TypesByName>(
  value: unknown,
  type: T,
  argumentName: string,
  expected: string = `a ${type}`,
): asserts value is TypesByName[T] {
  if (typeof value !== type)
    throw new ArgumentTypeError(`${argumentName} is ${describeValue(value)}; pass ${expected}`)
}

/** Throws unless `value` is one of the `choices`. */
export function checkOneOf(value: unknown, choices: readonly unknown[], noun: string): void {
  if (!choices.includes(value))
    throw new ArgumentTypeError(
      `unknown ${noun} ${describeValue(value)}; expected one of: ${choices.join(', ')}`,
    )
}

/** Throws unless `name` is a valid lock name. */
export function checkName(
  name: unknown,
  argumentName = 'a name',
  maxBytes: number = MAX_NAME_BYTES,
): asserts name is string {
  checkType(name, 'string', argumentName, "a string, such as 'orders:42'")
  if (name === '')
    throw new ArgumentTypeError(`${argumentName} is empty; use at least one character`)
  if (name.length > maxBytes / 3 && Buffer.byteLength(name) > maxBytes)
    throw new ArgumentRangeError(
      `${argumentName} has ${Buffer.byteLength(name)} bytes; the limit is ${maxBytes} bytes of UTF-8`,
    )
  if (STRINGIFIED_OBJECT.test(name))
    throw new ArgumentTypeError(
      `${argumentName} contains ${STRINGIFIED_OBJECT.exec(name)?.[0]}, which is the same for all such objects; use the object's ID, and await a promise first`,
    )
  if (!name.isWellFormed())
    throw new ArgumentTypeError(
      `${argumentName} contains an unpaired surrogate; use well-formed Unicode`,
    )
  // eslint-disable-next-line no-control-regex -- control characters are exactly what it looks for
  if (/[\u0000-\u001F\u007F-\u009F]/.test(name))
    throw new ArgumentTypeError(
      `${argumentName} contains a control character, such as a newline; remove it`,
    )
}

/** Checks the name of an existing lock or job, which may include the prefix of another client. */
export function checkFullName(name: unknown): asserts name is string {
  checkName(name, 'a name', 2 * MAX_NAME_BYTES)
}

/** Throws unless `prefix` is empty, or could be the start of a name. */
export function checkPrefix(prefix: unknown): asserts prefix is string {
  if (prefix !== '') checkName(prefix, 'prefix')
}

/** Call it before any pattern sees the text, so that a huge one is refused at once. */
export function checkLength(text: string, argumentName: string, maxLength: number): void {
  if (text.length > maxLength)
    throw new ArgumentRangeError(
      `${argumentName} has ${text.length} characters; the limit is ${maxLength}`,
    )
}

/** Throws unless `options` is an object whose keys are all in `optionNames`. */
export function checkOptionNames(
  options: unknown,
  optionNames: ReadonlySet<string>,
): asserts options is object {
  checkOptionsObject(options)
  for (const key of Object.keys(options)) {
    if (!optionNames.has(key))
      throw new ArgumentTypeError(
        `unknown option ${describeValue(key)}${didYouMean(key, optionNames) || `; expected one of: ${[...optionNames].join(', ')}`}`,
      )
  }
}

export function checkAbortSignal(signal: unknown): void {
  // Avoid `instanceof AbortSignal`: a test environment such as jsdom has its own `AbortSignal`
  // class.
  if (signal !== undefined && typeof (signal as AbortSignal | null)?.aborted !== 'boolean')
    throw new ArgumentTypeError(`signal is ${describeValue(signal)}; pass an AbortSignal`)
}

/** Throws unless `text` is `undefined`, or a string of at most `MAX_LABEL_LENGTH` characters. */
export function checkOptionalString(text: unknown, argumentName: string): void {
  if (text === undefined) return
  checkType(text, 'string', argumentName)
  checkLength(text, argumentName, MAX_LABEL_LENGTH)
}

/** Throws unless `value` is `undefined` or a boolean. The string `'false'` would count as true. */
export function checkOptionalBoolean(value: unknown, argumentName: string): void {
  if (value !== undefined) checkType(value, 'boolean', argumentName, 'true or false')
}

/** Throws unless `fn` is a function. */
export function checkFunction(fn: unknown, methodName: string): void {
  if (typeof fn !== 'function')
    throw new ArgumentTypeError(`${methodName} needs a function, but got ${describeValue(fn)}`)
}

/** Returns `value` if it is an integer from 1 to `max`, and otherwise throws. */
export function parseCount(value: unknown, argumentName: string, max: number): number {
  if (typeof value !== 'number' || !Number.isInteger(value))
    throw new ArgumentTypeError(`${argumentName} is ${describeValue(value)}; pass an integer`)
  if (value < 1 || value > max)
    throw new ArgumentRangeError(`${argumentName} is ${value}; pass an integer from 1 to ${max}`)
  return value
}

/** Returns `value` if it is a positive integer or `Infinity`, and otherwise throws. */
export function parseLimit(value: number, argumentName: string): number {
  if (value === Infinity) return value
  return parseCount(value, argumentName, Infinity)
}

export function parseFiniteDuration(value: Duration, argumentName: string): number {
  const ms = parseDuration(value, argumentName)
  if (ms > MAX_DURATION_MS)
    throw new ArgumentRangeError(
      `${argumentName} is ${describeValue(value)}; the longest is a year ('366d')`,
    )
  return ms
}

/** Parses a duration that must be positive. `parse` enforces the upper limit, if any. */
export function parsePositiveDuration(
  value: Duration,
  argumentName: string,
  parse: typeof parseFiniteDuration = parseDuration,
): number {
  const ms = parse(value, argumentName)
  if (ms === 0) throw new ArgumentRangeError(`${argumentName} is 0; use a duration above 0`)
  return ms
}
