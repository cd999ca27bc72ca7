const listenersBySignal = new WeakMap<AbortSignal, Set<() => void>>()

/**
 * Calls `listener` when `signal` aborts. All listeners of a signal share one event listener,
 * because `addEventListener` takes linear time, and thousands of callers may pass the same signal.
 *
 * @returns A function that removes the listener.
 */
export function onAbort(signal: AbortSignal, listener: () => void): () => void {
  const listeners = listenersBySignal.get(signal) ?? new Set()
  if (listeners.size === 0) {
    listenersBySignal.set(signal, listeners)
    signal.addEventListener('abort', notifyListeners)
  }
  listeners.add(listener)
  return () => {
    if (listeners.delete(listener) && listeners.size === 0)
      signal.removeEventListener('abort', notifyListeners)
  }
}

function notifyListeners(this: AbortSignal): void {
  for (const listener of listenersBySignal.get(this) ?? []) listener()
}

/**
 * An `AbortController` whose signal also reports an abort that is due, but whose timer has not fired
 * yet. After an event loop stall, the next statement runs before any timer, and would otherwise pass
 * `signal.throwIfAborted()`. The signal is a native one, and its listeners wait for `abort`.
 */
export class DeadlineController {
  readonly #controller = new AbortController()
  readonly signal: AbortSignal = this.#controller.signal
  #hasAborted = false

  /** @param getDueReason - Returns the reason of the abort that is due, or else `undefined`. */
  constructor(getDueReason: () => unknown) {
    const throwIfAborted = (): void => {
      const reason = getDueReason()
      if (reason !== undefined) throw reason
    }
    Object.defineProperties(this.signal, {
      aborted: { get: () => getDueReason() !== undefined, configurable: true },
      reason: { get: getDueReason, configurable: true },
      throwIfAborted: { value: throwIfAborted, configurable: true, writable: true },
    })
  }

  /** Whether `abort` was called. */
  get hasAborted(): boolean {
    return this.#hasAborted
  }

  abort(reason?: unknown): void {
    this.#hasAborted = true
    // Deno would read `aborted`, and call no listener.
    for (const name of ['aborted', 'reason', 'throwIfAborted'])
      Reflect.deleteProperty(this.signal, name)
    this.#controller.abort(reason)
  }
}
