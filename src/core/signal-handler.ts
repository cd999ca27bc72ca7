/** Implements the option `handleSignals`: closes clients on a signal, and then raises it again. */
import { constants } from 'node:os'
import { inspect } from 'node:util'
import { getErrorCode } from '../util/error-info.ts'
import { onBeforeExit } from '../runtime/before-exit.ts'
import { sleepFor, realRuntime } from '../runtime/runtime.ts'
import { nextTick, nextLoopIteration } from '../runtime/next-tick.ts'

/** Ctrl-C, a service manager, and nodemon. */
const SIGNALS = ['SIGINT', 'SIGTERM', 'SIGUSR2'] as const
/**
 * A signal that is repeated within this time counts once. Under `npm run`, one Ctrl-C arrives from
 * the terminal, and again from npm.
 */
const DUPLICATE_WINDOW_MS = 100
/** Keeps the event loop alive until other listeners have received the signal that was raised. */
const SIGNAL_DELIVERY_WAIT_MS = 100

/** The two phases in which a client shuts down. Other copies of this package implement it, too. */
interface Terminable {
  /** Refuses new calls, aborts the signals of all leases, and waits for running functions. */
  drain(): Promise<void>
  /** Releases what is still held. The process ends right afterwards. */
  terminate(): Promise<void>
}

/** All copies of this package share one handler, so that none ends the process too early. */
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
  /** The events that have lost a listener in the current tick. */
  readonly #eventsWithRemovedListener = new Set<unknown>()
  #state: 'idle' | 'listening' | 'terminating' = 'idle'
  #removeExitListener = (): void => {}

  register(client: Terminable): () => Promise<void> {
    this.#clients.add(client)
    if (this.#state === 'idle') this.#listen()
    return async () => {
      // Node drops a pending signal when its listener is removed. Two ticks include a poll for it.
      await new Promise<void>((resolve) => nextLoopIteration(() => nextLoopIteration(resolve)))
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
    // After synchronous work, the process could exit without having polled for a pending signal.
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
    // From now on, this signal has the effect that it would have without holdfast.
    if (hasOtherListener) process.off(signal, this.#handleSignal)
    else void this.#closeClientsAndExit(signal)
  }

  async #closeClientsAndExit(signal: NodeJS.Signals): Promise<void> {
    this.#state = 'terminating'
    process.on('uncaughtException', logUnlessClosedError)
    await sleepFor(realRuntime, DUPLICATE_WINDOW_MS)
    // Without a listener, a second signal ends even a process whose event loop is blocked.
    this.#removeListeners()
    if (process.pid === 1) for (const each of SIGNALS) process.on(each, raiseSignal)
    // Drain all clients before any releases its locks: a critical section that is still running
    // under one client keeps the process alive, so the leases of another may still be in use.
    await Promise.allSettled([...this.#clients].map((client) => client.drain()))
    await Promise.allSettled([...this.#clients].map((client) => client.terminate()))
    raiseSignal(signal)
    await sleepFor(realRuntime, SIGNAL_DELIVERY_WAIT_MS)
    // A listener that was added since the first signal must not keep a closed process alive.
    exitAsIfKilled(signal)
  }
}

/**
 * Counts the listeners of a signal, except those of the package `signal-exit`, which many libraries
 * load. It also acts only if it is the last listener, so neither of us would end the process.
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
 * Closing rejects waiters and aborts functions. In a script, those errors are uncaught, and would
 * end the process before the other locks are released.
 */
function logUnlessClosedError(error: unknown): void {
  const { cause } = Object(error) as Partial<Error>
  if (getErrorCode(error) !== 'CLOSED' && getErrorCode(cause) !== 'CLOSED')
    process.stderr.write(`${inspect(error)}\n`)
}

function raiseSignal(signal: NodeJS.Signals): void {
  // The first process of a container ignores signals without a listener, and Windows has none.
  if (process.pid === 1 || process.platform === 'win32') exitAsIfKilled(signal)
  process.kill(process.pid, signal)
}

function exitAsIfKilled(signal: NodeJS.Signals): never {
  process.exit(128 + constants.signals[signal])
}
