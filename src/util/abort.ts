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
