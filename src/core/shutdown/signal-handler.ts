/** Implements the option `handleSignals`: closes clients on a signal, and then raises it again. */

import { constants } from 'node:os'
import { inspect } from 'node:util'
import { getErrorCode } from '../../errors/error-info.ts'
import { onBeforeExit } from '../../runtime/before-exit.ts'
import { nextTick, nextLoopIteration, pollForSignals } from '../../runtime/next-tick.ts'
import { sleepFor, realRuntime } from '../../runtime/runtime.ts'

/** The signals that start a graceful shutdown, as sent by Ctrl-C, a service manager and nodemon. */
const SIGNALS = ['SIGINT', 'SIGTERM', 'SIGUSR2'] as const
/**
 * A signal that is repeated within this time counts once. Under `npm run`, one Ctrl-C arrives from
 * the terminal, and again from npm.
 */
const DUPLICATE_WINDOW_MS = 100
/**
 * How long the process stays alive after it has closed its clients and raised the shutdown signal
 * again, so that other listeners can receive that signal before the forced exit.
 */
const SIGNAL_DELIVERY_WAIT_MS = 100

/**
 * A lock client that shuts down in two phases, `drain` and then `terminate`. Clients from other
 * copies of this package in the same process implement this interface, too.
 */
interface Terminable {
  /** Records that `drain` will follow shortly. Runs no application code. */
  expectDrain(): void
  /** Refuses new calls, aborts the signals of all leases, and waits for running functions. */
  drain(): Promise<void>
  /** Releases the locks that the client still holds. The process ends right afterwards. */
  terminate(): Promise<void>
}

/**
 * The `globalThis` key of the signal handler. All copies of this package share one handler, so that
 * none ends the process while the clients of another are still closing.
 */
const GLOBAL_HANDLER_KEY = Symbol.for('holdfast:signal-handler')

/**
 * Closes `client` on a signal for which the application has no listener, and ends the process when
 * all registered clients are closed.
 *
 * @returns a function that cancels the registration
 */
export function closeOnSignal(client: Terminable): () => Promise<void> {
  const shared = globalThis as { [GLOBAL_HANDLER_KEY]?: Pick<SignalHandler, 'register'> }
  return (shared[GLOBAL_HANDLER_KEY] ??= new SignalHandler()).register(client)
}

class SignalHandler {
  readonly #clients = new Set<Terminable>()
  /** The names of the `process` events, such as `SIGTERM`, that lost a listener in this tick. */
  readonly #eventsWithRemovedListener = new Set<unknown>()
  #state: 'idle' | 'listening' | 'terminating' = 'idle'
  #removeExitListener = (): void => {}

  register(client: Terminable): () => Promise<void> {
    this.#clients.add(client)
    if (this.#state === 'idle') this.#listen()
    return async () => {
      // Node drops a pending signal when its listener is removed.
      await pollForSignals()
      this.#clients.delete(client)
      if (this.#clients.size > 0 || this.#state !== 'listening') return
      this.#state = 'idle'
      this.#removeListeners()
    }
  }

  #listen(): void {
    this.#state = 'listening'
    for (const signal of SIGNALS) process.on(signal, this.#handleSignal)
    process.on('removeListener', this.#handleListenerRemoved)
    // A signal that arrives during synchronous work is only delivered when the event loop next
    // polls for I/O. Run one more iteration before exit, so that such a signal is not lost.
    this.#removeExitListener = onBeforeExit(() => {
      this.#removeExitListener()
      nextLoopIteration(() => {})
    })
  }

  #removeListeners(): void {
    this.#removeExitListener()
    process.off('removeListener', this.#handleListenerRemoved)
    for (const signal of SIGNALS) process.off(signal, this.#handleSignal)
  }

  /**
   * Records listener removals for one tick. An application's signal listener that was added with
   * `once` is already gone when ours is called, but must still count as a listener.
   */
  readonly #handleListenerRemoved = (event: unknown): void => {
    this.#eventsWithRemovedListener.add(event)
    nextTick(() => this.#eventsWithRemovedListener.delete(event))
  }

  readonly #handleSignal = (signal: NodeJS.Signals): void => {
    if (this.#state === 'terminating') return
    const hasOtherListener =
      this.#eventsWithRemovedListener.has(signal) || countListenersExceptSignalExit(signal) > 1
    // If the application has its own listener, it is responsible for the shutdown. Remove ours, so
    // that this signal has the effect from now on that it would have without holdfast.
    if (hasOtherListener) process.off(signal, this.#handleSignal)
    else void this.#closeClientsAndExit(signal)
  }

  async #closeClientsAndExit(signal: NodeJS.Signals): Promise<void> {
    this.#state = 'terminating'
    process.on('uncaughtException', logUnlessClosedError)
    for (const client of this.#clients) client.expectDrain()
    await sleepFor(realRuntime, DUPLICATE_WINDOW_MS)
    // Remove our listeners to restore the default action, so that a second signal ends the process
    // even if its event loop is blocked.
    this.#removeListeners()
    if (process.pid === 1) for (const each of SIGNALS) process.on(each, raiseSignal)
    // Wait for the critical sections of all clients before any client releases its remaining locks.
    // Code that is still running under one client may be using the leases of another.
    await Promise.allSettled([...this.#clients].map((client) => client.drain()))
    await Promise.allSettled([...this.#clients].map((client) => client.terminate()))
    raiseSignal(signal)
    await sleepFor(realRuntime, SIGNAL_DELIVERY_WAIT_MS)
    // If the process is still alive, a listener that was added during the shutdown has caught the
    // raised signal. Exit anyway, because all clients are closed.
    exitAsIfKilled(signal)
  }
}

/**
 * Counts the listeners of a signal, except those of the package `signal-exit`, which many libraries
 * load. Like holdfast, `signal-exit` only ends the process if there is no other listener. If each
 * counted the other's listener, neither would end it.
 */
function countListenersExceptSignalExit(signal: NodeJS.Signals): number {
  const version4: unknown = Reflect.get(globalThis, Symbol.for('signal-exit emitter'))
  const version3: unknown = Reflect.get(process, '__signal_exit_emitter__')
  const copies = [version4, version3].map(
    (emitter) => (Object(emitter) as { count?: number }).count ?? 0,
  )
  return copies.reduce((count, each) => count - each, process.listenerCount(signal))
}

/**
 * Handles uncaught exceptions during shutdown: ignores `CLOSED` errors, and logs all others.
 * Closing a client rejects its waiters and aborts its critical sections. If a script does not catch
 * those errors, they would end the process before the remaining locks are released.
 */
function logUnlessClosedError(error: unknown): void {
  const { cause } = Object(error) as Partial<Error>
  if (getErrorCode(error) !== 'CLOSED' && getErrorCode(cause) !== 'CLOSED')
    process.stderr.write(`${inspect(error)}\n`)
}

function raiseSignal(signal: NodeJS.Signals): void {
  // Exit directly where raising the signal would not work: PID 1 of a container ignores signals for
  // which it has no listener, and Windows has no POSIX signals.
  if (process.pid === 1 || process.platform === 'win32') exitAsIfKilled(signal)
  process.kill(process.pid, signal)
}

function exitAsIfKilled(signal: NodeJS.Signals): never {
  process.exit(128 + constants.signals[signal])
}
