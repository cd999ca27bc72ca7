/** Finishes or refuses the work that a critical section returns instead of doing it. */

import { types } from 'node:util'
import { ArgumentTypeError } from '../errors/errors.ts'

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
 * Awaits the promises in an array that a critical section has returned, at any depth.
 *
 * @returns `undefined` if there are none. Otherwise, a promise that settles after all of them, and
 *   rejects with the earliest error.
 * @throws `TypeError` if the result is work that would run after the release, or never.
 */
export function finishWork(lockName: string, result: unknown): Promise<void> | undefined {
  checkNotLazy(lockName, result)
  if (!passes(Array.isArray, result)) return undefined
  const seen = new Set<unknown>()
  const work = findWork(result, seen)
  return work.length > 0 ? awaitWork(lockName, work, seen) : undefined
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

/** Returns the thenables and the lazy work in an array, and in the arrays that it contains. */
function findWork(result: unknown, seen: Set<unknown>): readonly unknown[] {
  const work: unknown[] = []
  const visit = (array: unknown): boolean => {
    if (!Array.isArray(array) || seen.has(array)) return false
    seen.add(array)
    // Unlike a loop over the indices, this is fast for a sparse array too.
    for (const each of Object.values(array))
      if (passes(isWork, each)) work.push(each)
      else passes(visit, each)
    return true
  }
  passes(visit, result)
  return work
}

/** Awaits only native promises, because a query builder runs its query again at each `then`. */
async function awaitWork(
  name: string,
  work: readonly unknown[],
  seen: Set<unknown>,
): Promise<void> {
  const promises = work
    .filter(types.isPromise)
    .map(async (promise) => awaitWork(name, findWork(await promise, seen), seen))
  const all = Promise.all(promises)
  await Promise.allSettled([all, ...promises])
  await all
  for (const each of work) checkNotLazy(name, each)
  if (promises.length < work.length)
    throw createError(
      name,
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

function isWork(value: unknown): boolean {
  if (Object(value) !== value) return false
  const object = value as Partial<PromiseLike<unknown>>
  return typeof object.then === 'function' || isGenerator(object) || isObservable(object)
}

function isGenerator(value: object): boolean {
  const tag = getTag(value)
  // The `map` of an iterator returns a helper, which is as lazy as a generator.
  return tag === 'AsyncGenerator' || tag === 'Generator' || tag === 'Iterator Helper'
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
