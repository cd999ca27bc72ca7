/** Detects swapped and surplus arguments of public methods, which JavaScript does not report. */

import { ArgumentTypeError } from '../errors/errors.ts'
import { describeValue } from '../util/describe-value.ts'
import { checkOptionsObject } from './validate.ts'

/** What a parameter takes. `'any'` leaves the check of the argument to the method. */
type Parameter = 'name' | 'names' | 'limit' | 'options' | 'fn' | 'any'

/** What each kind of parameter accepts, and how an error names it. */
const PARAMETERS = {
  name: { types: ['string'], subject: 'a name is', expected: 'a string' },
  names: { types: ['string', 'array'], subject: 'a name is', expected: 'a string' },
  limit: { types: ['number'], subject: 'limit is', expected: 'an integer' },
  options: { types: ['object', 'undefined'], subject: 'options are', expected: 'an object' },
  fn: { types: ['function'], subject: 'fn is', expected: 'a function' },
}

/**
 * Throws unless each argument has the type of its parameter. It does not check their values.
 *
 * Do not call it in a method that is often passed as a listener, such as `close`, `stop` or
 * `release`: that must ignore the arguments of the event.
 *
 * @param usage - A correct call, for the error message.
 */
export function checkArguments(
  args: ArrayLike<unknown>,
  parameters: readonly Parameter[],
  usage: string,
): void {
  const count = Math.max(args.length, parameters.length)
  for (let index = 0; index < count; index += 1) {
    const parameter = parameters[index]
    const value = args[index]
    if (!accepts(parameter, value)) throw createUsageError(Array.from(args), parameters, usage)
    // Many methods copy their options, after which a signal or a promise is an empty object.
    if (parameter === 'options' && value !== undefined) checkOptionsObject(value)
  }
}

function accepts(parameter: Parameter | undefined, value: unknown): boolean {
  // A wrapper may forward an argument that its own caller has omitted.
  if (parameter === undefined) return value === undefined
  return parameter === 'any' || PARAMETERS[parameter].types.includes(getType(value))
}

function createUsageError(
  args: readonly unknown[],
  parameters: readonly Parameter[],
  usage: string,
): ArgumentTypeError {
  const [problem, ...otherProblems] = parameters.flatMap((parameter, index) => {
    if (parameter === 'any' || accepts(parameter, args[index])) return []
    const { subject, expected } = PARAMETERS[parameter]
    return `${subject} ${describeValue(args[index])}; pass ${expected}, as in ${usage}`
  })
  if (problem !== undefined && otherProblems.length === 0) return new ArgumentTypeError(problem)
  // Show only the types, because one of the arguments may be the token of a detached lease.
  return new ArgumentTypeError(
    `unexpected arguments (${args.map(getType).join(', ')}); write ${usage}`,
  )
}

function getType(value: unknown): string {
  if (value === null) return 'null'
  return Array.isArray(value) ? 'array' : typeof value
}
