/** Detects generators, whose body only runs once their caller has returned and released its lock. */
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
 * Warns once an hour if a critical section has returned an async generator. That is no error,
 * because the generator may not need the lock.
 */
export function warnIfGenerator(log: Log, lockName: string, result: unknown): void {
  if (typeof result !== 'object' || result === null) return
  // `in` comes first, because the result may be a proxy that throws for unknown properties.
  const isAsyncGenerator = Symbol.asyncIterator in result && getTag(result) === 'AsyncGenerator'
  if (!isAsyncGenerator) return
  log.warnHourly(
    'GENERATOR_RETURNED',
    `the function under "${lockName}" has returned an async generator, whose body does not run under the lock. ${ADVICE}`,
  )
}

/** Unlike `instanceof`, the tag also identifies a value from another realm, as under Jest. */
function getTag(value: object): unknown {
  return (value as { [Symbol.toStringTag]?: unknown })[Symbol.toStringTag]
}
