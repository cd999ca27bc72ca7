/** Notifies clients when the event loop has run empty, through one shared `beforeExit` listener. */

import { nextTick, nextLoopIteration } from './next-tick.ts'

const listeners = new Set<() => void>()

/**
 * Calls `listener` when the process is about to exit because it has no more work.
 *
 * @returns a function that removes the listener
 */
export function onBeforeExit(listener: () => void): () => void {
  // Run before the application's `beforeExit` listeners, so that `handleBeforeExit` can detect
  // whether they start new work.
  if (listeners.size === 0) process.prependListener('beforeExit', handleBeforeExit)
  listeners.add(listener)
  return () => {
    if (listeners.delete(listener) && listeners.size === 0)
      process.off('beforeExit', handleBeforeExit)
  }
}

/**
 * Notifies the lock clients that the process is about to exit, unless the application's own
 * `beforeExit` listeners have started new work, which may still need a lock.
 */
function handleBeforeExit(): void {
  const resourceCount = process.getActiveResourcesInfo().length
  runAfterMicrotasks(() => {
    const hasNewWork = process.getActiveResourcesInfo().length > resourceCount
    // If another `beforeExit` listener created a resource, wait for the next `beforeExit`. Schedule
    // an empty event loop iteration to ensure that one is emitted, because the resource may be an
    // idle stream, such as stdout, which does not keep the loop running.
    if (hasNewWork) nextLoopIteration(() => {})
    else for (const listener of listeners) listener()
  })
}

/** Calls `fn` after the microtask queue has drained, by scheduling a tick from a microtask. */
function runAfterMicrotasks(fn: () => void): void {
  void Promise.resolve().then(() => nextTick(fn))
}
