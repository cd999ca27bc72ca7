/**
 * Errors for code that was written for redlock 4. Its members exist only at run time, so that
 * TypeScript still reports them when compiling.
 */
import { ArgumentTypeError } from '../errors.ts'

/** Makes the members and the callbacks of redlock 4 throw an error that names their replacement. */
export function rejectVersion4Api(redlockClass: Function, lockClass: Function): void {
  rejectMethod(redlockClass.prototype, 'lock', 'acquire()')
  rejectMethod(redlockClass.prototype, 'lockWithOptions', 'acquire()')
  rejectMethod(redlockClass.prototype, 'acquireWithOptions', 'acquire()')
  rejectMethod(redlockClass.prototype, 'disposer', 'using()')
  rejectMethod(redlockClass.prototype, 'unlock', 'release()')
  rejectMethod(lockClass.prototype, 'unlock', 'release()')
  rejectCallbacks(redlockClass.prototype, ['acquire', 'extend', 'release', 'quit'])
  rejectCallbacks(lockClass.prototype, ['extend', 'release'])
  Object.defineProperties(redlockClass, {
    Lock: { get: () => throwVersion4Error('Redlock.Lock', 'the export Lock') },
    LockError: { get: () => throwVersion4Error('Redlock.LockError', 'the export ExecutionError') },
  })
}

export function throwVersion4Error(feature: string, replacement: string): never {
  throw new ArgumentTypeError(
    `${feature} is part of redlock 4, but redlock-compat implements redlock 5; use ${replacement}`,
  )
}

function rejectMethod(prototype: object, name: string, replacement: string): void {
  const value = (): never => throwVersion4Error(`${name}()`, replacement)
  Object.defineProperty(prototype, name, { value, writable: true, configurable: true })
}

/** Throws synchronously, because a caller that passes a callback ignores the returned promise. */
function rejectCallbacks(prototype: object, names: readonly string[]): void {
  for (const name of names) {
    const method = Reflect.get(prototype, name) as (...args: unknown[]) => unknown
    Reflect.set(prototype, name, function (this: unknown, ...args: unknown[]) {
      if (typeof args.at(-1) === 'function')
        throwVersion4Error(`a callback for ${name}()`, 'the returned promise')
      return method.apply(this, args)
    })
  }
}
