/**
 * Browser shims for the Node.js modules that the core imports. The build substitutes this file for
 * those modules, so it runs before any of their importers.
 *
 * Browsers cannot propagate context across `await`, so the enclosing lock is never known. Only a
 * warning depends on it.
 */
export class AsyncLocalStorage<T> {
  #store: T | undefined
  static snapshot(): (fn: () => void) => void {
    return (fn) => fn()
  }
  getStore(): T | undefined {
    return this.#store
  }
  run<R>(store: T, fn: () => R): R {
    const before = this.#store
    this.#store = store
    try {
      return fn()
    } finally {
      this.#store = before
    }
  }
}

export class AsyncResource {
  runInAsyncScope<R>(fn: () => R): R {
    return fn()
  }
  emitDestroy(): void {}
}

const silent = { hasSubscribers: false }
export const channel = (): object => silent
export const subscribe = (): void => {}
export const tracingChannel = (): object => ({ tracePromise: <R>(fn: () => R): R => fn() })

export const debuglog = (): object => Object.assign(() => {}, { enabled: false })

export const types = { isPromise: (value: unknown): boolean => value instanceof Promise }

export const getEventListeners = (): readonly [] => []

const missing = (): never => {
  throw new Error('a browser has no such thing')
}
export {
  missing as hostname,
  missing as inspect,
  missing as lstatSync,
  missing as readFileSync,
  missing as readdirSync,
  missing as readlinkSync,
  missing as setImmediate,
  missing as unsubscribe,
  missing as userInfo,
}
export const constants = {}
export const { clearInterval, clearTimeout, setInterval, setTimeout } = globalThis

Object.assign(globalThis, {
  process: { env: {}, nextTick: missing, on() {}, emitWarning: console.warn },
  Buffer: { byteLength: (text: string) => text.length },
})
