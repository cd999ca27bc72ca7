/**
 * Refuses wrong arguments, reads what was thrown, and warns the people who run the program.
 *
 * It never uses `instanceof Error`: in Jest, each test file has its own `Error` class, and the errors of Node are not instances of it.
 */

/** `BAD_ARGUMENT`: an argument of the wrong type or form. */
export class ArgumentTypeError extends TypeError {
  override readonly name = 'ArgumentTypeError'
  readonly code = 'BAD_ARGUMENT'
}

/** `BAD_ARGUMENT`: an argument outside of its range. */
export class ArgumentRangeError extends RangeError {
  override readonly name = 'ArgumentRangeError'
  readonly code = 'BAD_ARGUMENT'
}

/**
 * Make `instanceof` recognize the errors of another copy of this package. A monorepo has one for each version of a client.
 *
 * @param classes by name, because a bundler may have renamed them
 */
export function recognize(classes: Readonly<Record<string, Function>>): void {
  for (const [name, own] of Object.entries(classes)) {
    const mark = Symbol.for(`holdfast.${name}`)
    Object.defineProperty(own.prototype, mark, { value: true })
    Object.defineProperty(own, Symbol.hasInstance, {
      // Classes that users derive from it inherit this.
      value(this: Function, thrown: unknown): boolean {
        return this === own ? mark in Object(thrown) : Function.prototype[Symbol.hasInstance].call(this, thrown)
      },
    })
  }
}

/** Describe any value in an error message. Long text is not quoted. */
export function describe(value: unknown): string {
  if (value === null) return 'null'
  if (typeof value === 'string') return value.length > 40 ? `text of ${value.length} characters` : `'${value}'`
  if (typeof value === 'number' || typeof value === 'boolean' || value === undefined) return String(value)
  if (Array.isArray(value)) return 'an array'
  return typeof value === 'object' ? 'an object' : `a ${typeof value}`
}

/** Call this before reading an option. @throws ArgumentTypeError unless `options` is an object */
export function checkObject(options: unknown): asserts options is object {
  if (typeof options !== 'object' || options === null || Array.isArray(options))
    throw new ArgumentTypeError(`options are ${describe(options)}; pass an object, such as { wait: '10s' }`)
}

/** The code of an error, such as `'ENOENT'`. */
export function codeOf(thrown: unknown): string | undefined {
  const code = (thrown as { readonly code?: unknown } | null | undefined)?.code
  return typeof code === 'string' ? code : undefined
}

const BUSY: ReadonlySet<string | undefined> = new Set(['HELD', 'WAIT_TIMEOUT'])

/** Whether a lock was not granted because somebody else has it. */
export function isBusy(thrown: unknown): boolean {
  return BUSY.has(codeOf(thrown))
}

/** The message of an error. An error about several addresses has none of its own, only those of its `errors`. */
export function messageOf(thrown: unknown): string {
  const { message, errors } = (thrown ?? {}) as { readonly message?: unknown; readonly errors?: unknown }
  if (Array.isArray(errors) && errors.length > 0) return [...new Set(errors.map(messageOf))].join('; ')
  return typeof message === 'string' ? message : String(thrown)
}

const TYPE = 'HoldfastWarning'

/** Tell the people who run this program. Node writes a warning to stderr, and `detail` below it, unless the program listens for warnings. */
export function warn(code: string, text: string, detail?: string): void {
  process.emitWarning(text, { type: TYPE, code: `HOLDFAST_${code}`, ...(detail && { detail }) })
}

/** Like `warn`, but synchronous, because the caller may exit the process before the next tick. */
export function warnSync(code: string, text: string): void {
  process.emit('warning', Object.assign(new Error(text), { name: TYPE, code: `HOLDFAST_${code}` }))
}
