/** Notifies clients when the event loop has run empty, through one shared `beforeExit` listener. */
import { nextTurn, nextTurnIfAlive } from './turn.ts'

const listeners = new Set<() => void>()
/** Whether the loop has been empty since the other `beforeExit` listeners last ran. */
let hasStayedIdle = false

/**
 * Calls `listener` when the process is about to exit because it has no more work.
 *
 * @returns a function that removes the listener
 */
export function onBeforeExit(listener: () => void): () => void {
  // Prepended, so that it can count the listeners that were added with `once`.
  if (listeners.size === 0) process.prependListener('beforeExit', handleBeforeExit)
  listeners.add(listener)
  return () => {
    if (listeners.delete(listener) && listeners.size === 0) process.off('beforeExit', handleBeforeExit)
  }
}

/**
 * The application's own listeners may start more work that relies on a lock. So they get a round of
 * their own: one more tick makes Node emit the event again.
 */
function handleBeforeExit(): void {
  if (hasStayedIdle || process.listenerCount('beforeExit') === 1) {
    hasStayedIdle = false
    for (const listener of listeners) listener()
    return
  }
  hasStayedIdle = true
  // An unreferenced immediate runs only if other work keeps the loop alive for a further tick.
  nextTurn(() => nextTurnIfAlive(() => (hasStayedIdle = false)))
}
