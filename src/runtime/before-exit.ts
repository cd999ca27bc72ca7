/** Notifies clients when the event loop has run empty, through one shared `beforeExit` listener. */
import { nextTick, nextLoopIteration } from './next-tick.ts'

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

/** Defers to the application's own `beforeExit` listeners, whose work may still need a lock. */
function handleBeforeExit(): void {
  const resourceCount = process.getActiveResourcesInfo().length
  runAfterMicrotasks(() => {
    const hasNewWork = process.getActiveResourcesInfo().length > resourceCount
    // The new resource may be an idle stream, such as stdout, which would not trigger another
    // `beforeExit`. One more event loop iteration does.
    if (hasNewWork) nextLoopIteration(() => {})
    else for (const listener of listeners) listener()
  })
}

/** Calls `fn` after the microtask queue has drained, by scheduling a tick from a microtask. */
function runAfterMicrotasks(fn: () => void): void {
  void Promise.resolve().then(() => nextTick(fn))
}
