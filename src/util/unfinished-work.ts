/** Detects a critical section that returns before its work is done, as far as its result shows it. */
import { ArgumentTypeError } from '../errors.ts'
import type { Log } from './log.ts'

const ADVICE =
  'Consume the generator inside an async function. To yield under a lock, call acquire() with ' +
  'maxHold inside the generator, and release in try/finally (docs/frameworks.md#async-generators).'

/** Throws if a critical section is a generator function. */
export function checkNotGenerator(fn: object, argumentName = 'fn'): void {
  const tag = getTag(fn)
  if (tag === 'AsyncGeneratorFunction' || tag === 'GeneratorFunction')
    throw new ArgumentTypeError(
      `${argumentName} is a generator function, whose body would not run under the lock. ${ADVICE}`,
    )
}

/**
 * Warns once an hour if the result of a function shows work that will run after the release. That is
 * no error, because the work may not need the lock.
 */
export function warnIfUnfinished(log: Log, lockName: string, result: unknown): void {
  if (!Array.isArray(result)) return warnIfLazy(log, lockName, result)
  // Only the first element, so that the check costs the same for any number of rows.
  const first: unknown = result[0]
  if (hasKey(first, 'then') && typeof first.then === 'function')
    warn(
      log,
      lockName,
      'an array of promises, whose work continues without the lock. Await them, as with Promise.all().',
    )
}

/** Like `warnIfUnfinished`, but only for work that does not start until the result is consumed. */
export function warnIfLazy(log: Log, lockName: string, result: unknown): void {
  if (hasKey(result, Symbol.asyncIterator) && getTag(result) === 'AsyncGenerator')
    warn(log, lockName, `an async generator, whose body does not run under the lock. ${ADVICE}`)
  else if (isObservable(result))
    warn(
      log,
      lockName,
      'an Observable, whose work does not run under the lock. Return a promise, as with lastValueFrom().',
    )
}

function warn(log: Log, lockName: string, problem: string): void {
  log.warnHourly('UNFINISHED_WORK', `the function under "${lockName}" has returned ${problem}`)
}

/**
 * Uses the interop key of RxJS and its relatives, because many clients have `subscribe` too. A
 * polyfill may define the symbol before or after a library has chosen its key.
 */
function isObservable(value: unknown): boolean {
  const { observable = '@@observable' } = Symbol as { observable?: symbol }
  return hasKey(value, '@@observable') || hasKey(value, observable)
}

/** Reads no property, because the value may be a proxy that throws for unknown ones. */
function hasKey<K extends PropertyKey>(value: unknown, key: K): value is Record<K, unknown> {
  return typeof value === 'object' && value !== null && key in value
}

/** Unlike `instanceof`, the tag also identifies a value from another realm, as under Jest. */
function getTag(value: object): unknown {
  return (value as { [Symbol.toStringTag]?: unknown })[Symbol.toStringTag]
}
