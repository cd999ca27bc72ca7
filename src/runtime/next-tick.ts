/**
 * Defers work without a timer. The real functions are captured at load time, because fake timers in
 * a user's tests would hold the callbacks back, and no command would ever be sent.
 */

import { setImmediate } from 'node:timers'

/** The real `process.nextTick`: calls `fn` after the current task, before any timers or I/O. */
export const nextTick: (fn: () => void) => void = process.nextTick.bind(process)

/** The real `setImmediate`: calls `fn` after this event loop iteration's timers and I/O. */
export const nextLoopIteration: (fn: () => void) => void = setImmediate

/** Waits until the event loop has polled for I/O, which is when it calls signal listeners. */
export function pollForSignals(): Promise<void> {
  return new Promise((resolve) => nextLoopIteration(() => nextLoopIteration(resolve)))
}
