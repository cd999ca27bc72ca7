/** Keeps the abort that follows a function's own error from ending the process. */

/** The description of the symbol that Node adds to an error whose `error` event has no listener. */
const UNHANDLED_EVENT_MARK = 'kEnhanceStackBeforeInspector'

const reasons = new WeakSet<object>()
let isMonitoring = false

/**
 * Ignores each `error` event that has no listener, if it only reports this abort. A stream, a
 * `readline` interface and a child process emit one when their signal aborts, and Node throws it.
 * The application receives the reason's cause anyway.
 *
 * A rejection or a throw stays fatal, because it may be the program's only way to fail.
 */
export function absorbAbort<T extends Error>(reason: T): T {
  reasons.add(reason)
  // Unlike a listener for `uncaughtException`, a monitor does not change the fate of other errors.
  if (!isMonitoring) process.on('uncaughtExceptionMonitor', absorbIfAbortEvent)
  isMonitoring = true
  return reason
}

function absorbIfAbortEvent(thrown: unknown, origin: NodeJS.UncaughtExceptionOrigin): void {
  const error = Object(thrown) as Error
  // Node's APIs wrap the reason in an `AbortError`. The body of a `fetch` emits the reason itself.
  const reason = error.name === 'AbortError' ? error.cause : error
  if (origin !== 'uncaughtException' || !reasons.has(Object(reason))) return
  const mark = Object.getOwnPropertySymbols(error).find(
    ({ description }) => description === UNHANDLED_EVENT_MARK,
  )
  if (!mark) return
  // Other code may throw the same object later.
  Reflect.deleteProperty(error, mark)
  ignoreCurrentException()
}

/** Node calls the monitors, and then either the capture callback or the listeners. */
function ignoreCurrentException(): void {
  if (process.hasUncaughtExceptionCaptureCallback()) return
  try {
    // This also bypasses the application's listeners, most of which log the error and exit.
    process.setUncaughtExceptionCaptureCallback(() =>
      process.setUncaughtExceptionCaptureCallback(null),
    )
  } catch {
    // Loading `node:domain` disables capture callbacks.
    process.once('uncaughtException', () => {})
  }
}
