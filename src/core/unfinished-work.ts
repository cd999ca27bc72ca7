/** Finishes or refuses the work that a critical section returns instead of doing it. */
import { types } from 'node:util'
import { ArgumentTypeError } from '../errors.ts'

const GENERATOR_ADVICE =
  'Consume the generator inside an async function. To yield under a lock, call acquire() with ' +
  'maxHold inside the generator, and release in try/finally (docs/frameworks.md#async-generators).'

/** Throws if a critical section is a generator function. */
export function checkNotGenerator(fn: object, argumentName = 'fn'): void {
  const tag = getTag(fn)
  if (tag === 'AsyncGeneratorFunction' || tag === 'GeneratorFunction')
    throw new ArgumentTypeError(
      `${argumentName} is a generator function, whose body would not run under the lock. ${GENERATOR_ADVICE}`,
    )
}

/**
 * Awaits the promises in an array that a critical section has returned.
 *
 * @returns `undefined` if there are none. Otherwise, a promise that settles after all of them, and
 *   rejects with the earliest error.
 * @throws `TypeError` if the result is work that would run after the release, or never.
 */
export function finishWork(lockName: string, result: unknown): Promise<void> | undefined {
  checkNotLazy(lockName, result)
  if (!passes(hasThenable, result)) return undefined
  return awaitThenables(lockName, findThenables(result as unknown[]))
}

/** Throws if a critical section has returned work that starts only when it is consumed. */
export function checkNotLazy(lockName: string, result: unknown): void {
  if (typeof result !== 'object' || result === null) return
  if (passes(isGenerator, result))
    throw createError(lockName, 'a generator, whose body does not run', GENERATOR_ADVICE)
  if (passes(isObservable, result))
    throw createError(
      lockName,
      'an Observable, whose work does not run',
      'Return a promise, as with lastValueFrom().',
    )
}

function hasThenable(result: unknown): boolean {
  return Array.isArray(result) && findThenables(result).length > 0
}

function findThenables(array: readonly unknown[]): readonly unknown[] {
  // Unlike a loop over the indices, this is fast for a sparse array too.
  return Object.values(array).filter((each) => passes(isThenable, each))
}

/** Awaits only native promises, because a query builder runs its query again at each `then`. */
async function awaitThenables(lockName: string, thenables: readonly unknown[]): Promise<void> {
  const promises = thenables.filter(types.isPromise).map(async (promise) => promise)
  const all = Promise.all(promises)
  await Promise.allSettled([all, ...promises])
  await all
  if (promises.length < thenables.length)
    throw createError(
      lockName,
      'an array of queries or other thenables, which may not have run',
      'Return Promise.all() of them. If the function has awaited them, return their results.',
    )
}

function createError(lockName: string, problem: string, advice: string): ArgumentTypeError {
  return new ArgumentTypeError(
    `the function under "${lockName}" has returned ${problem} under the lock. ${advice} If that work needs no lock, return it inside an object.`,
  )
}

/** A proxy, such as a strict row or a mock, may throw for any property, and is a valid result. */
function passes<T>(test: (value: T) => boolean, value: T): boolean {
  try {
    return test(value)
  } catch {
    return false
  }
}

function isThenable(value: unknown): boolean {
  return typeof (value as Partial<PromiseLike<unknown>> | undefined)?.then === 'function'
}

function isGenerator(value: object): boolean {
  const tag = getTag(value)
  return tag === 'AsyncGenerator' || tag === 'Generator'
}

function isObservable(value: object): boolean {
  // The interop key of RxJS and its relatives, because many clients have `subscribe` too. A polyfill
  // may define the symbol before or after a library has chosen its key.
  const { observable = '@@observable' } = Symbol as { observable?: symbol }
  // A Subject has `next`, and does no work of its own.
  return ('@@observable' in value || observable in value) && !('next' in value)
}

/** Unlike `instanceof`, the tag also identifies a value from another realm, as under Jest. */
function getTag(value: object): unknown {
  return (value as { [Symbol.toStringTag]?: unknown })[Symbol.toStringTag]
}
