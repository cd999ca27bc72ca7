/**
 * Puts work off until later, without a timer. These are the real functions: the fake timers of a test replace them, and hold back what they
 * are given, so no request would ever be sent.
 */
import { setImmediate } from 'node:timers'

/** Call `fn` when the current task and all promises are done. */
export const nextTick: (fn: () => void) => void = process.nextTick.bind(process)

/** Call `fn` after the timers and sockets of this turn of the event loop have been served. */
export const nextTurn: (fn: () => void) => void = setImmediate
