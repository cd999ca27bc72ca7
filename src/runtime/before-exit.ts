/** Notifies clients when the event loop has run empty, through one shared `beforeExit` listener. */
import { nextTick, nextTurn } from './next-tick.ts'

const listeners = new Set<() => void>()

/**
 * Calls `listener` when the process is about to exit because it has no more work.
 *
 * @returns a function that removes the listener
 */
export function onBeforeExit(listener: () => void): () => void {
  // Prepended, so that it can see what the other listeners start.
  if (listeners.size === 0) process.prependListener('beforeExit', handleBeforeExit)
  listeners.add(listener)
  return () => {
    if (listeners.delete(listener) && listeners.size === 0)
      process.off('beforeExit', handleBeforeExit)
  }
}

/** The application's own listeners may start work that relies on a lock. That work goes first. */
function handleBeforeExit(): void {
  const resourceCount = process.getActiveResourcesInfo().length
  afterPendingPromises(() => {
    const hasNewWork = process.getActiveResourcesInfo().length > resourceCount
    // The new resource may be an idle stream, such as stdout. One more tick repeats the event anyway.
    if (hasNewWork) nextTurn(() => {})
    else for (const listener of listeners) listener()
  })
}

/** A tick that a promise callback schedules runs after all other promise callbacks. */
function afterPendingPromises(fn: () => void): void {
  void Promise.resolve().then(() => nextTick(fn))
}
