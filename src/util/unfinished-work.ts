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
 *
 * @param options - `keepsLock` if the lock outlasts the function, so that started work may go on.
 */
export function warnIfUnfinished(
  log: Log,
  lockName: string,
  result: unknown,
  { keepsLock = false }: { readonly keepsLock?: boolean } = {},
): void {
  try {
    const problem =
      describeLazyWork(result) ?? (keepsLock ? undefined : describeStartedWork(result))
    if (problem)
      log.warnHourly('UNFINISHED_WORK', `the function under "${lockName}" has returned ${problem}`)
  } catch {
    // A proxy may throw for any property. That must not prevent the release.
  }
}

/** Describes work that does not start until the result is consumed. */
function describeLazyWork(result: unknown): string | undefined {
  if (typeof result !== 'object' || result === null) return undefined
  if (Symbol.asyncIterator in result && getTag(result) === 'AsyncGenerator')
    return `an async generator, whose body does not run under the lock. ${ADVICE}`
  // The interop key of RxJS and its relatives, because many clients have `subscribe` too. A polyfill
  // may define the symbol before or after a library has chosen its key.
  const { observable = '@@observable' } = Symbol as { observable?: symbol }
  const isObservable = '@@observable' in result || observable in result
  // A Subject has `next`, and does no work of its own.
  if (!isObservable || 'next' in result) return undefined
  return 'an Observable, whose work does not run under the lock. Return a promise, as with lastValueFrom().'
}

function describeStartedWork(result: unknown): string | undefined {
  // Only the first element, so that the check costs the same for any number of rows.
  if (!Array.isArray(result) || typeof result[0]?.then !== 'function') return undefined
  return 'an array of promises, whose work continues without the lock. Await them, as with Promise.all(). If they need no lock, return the array inside an object.'
}

/** Unlike `instanceof`, the tag also identifies a value from another realm, as under Jest. */
function getTag(value: object): unknown {
  return (value as { [Symbol.toStringTag]?: unknown })[Symbol.toStringTag]
}
