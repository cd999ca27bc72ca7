/** Handles the signals that the supervisor receives. */

import { basename } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { pollForSignals } from '../../runtime/next-tick.ts'
import { IS_WINDOWS } from '../../runtime/platform.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { CHILD_SHARES_TERMINAL, trySignal } from './processes.ts'
import { SignalProbe } from './signal-probe.ts'

const TERMINATION_SIGNALS: readonly NodeJS.Signals[] = ['SIGINT', 'SIGTERM', 'SIGHUP', 'SIGQUIT']
const NON_TERMINATION_SIGNALS = ['SIGUSR1', 'SIGUSR2', 'SIGCONT', 'SIGTSTP'] as const
/** Stop and continue signals. They are idempotent, and must be forwarded without delay. */
const JOB_CONTROL_SIGNALS: readonly NodeJS.Signals[] = ['SIGCONT', 'SIGTSTP']

/**
 * Repeats of a signal within this window count as one. timeout(1) signals its child and then the
 * group, and npm forwards a Ctrl-C that the terminal has already delivered.
 */
const DEDUPE_WINDOW_MS = 200

/**
 * How long a release may continue after a termination signal. Exiting immediately could lose the
 * record of a job that has just succeeded, and the job would run again.
 */
const CLEANUP_GRACE_MS = 1000

/** Several time slices of the scheduler. No API reports a signal whose handler has yet to run. */
const SIGNAL_DELIVERY_MS = 50

/** @param wasBroadcast - Whether the sender also delivered the signal to the command. */
type SignalForwarder = (signal: NodeJS.Signals, wasBroadcast: boolean) => void

/**
 * Handles signals according to the current phase:
 * - While waiting for the lock, a termination signal aborts the acquisition.
 * - While the command runs, signals are forwarded to it.
 * - During cleanup, a termination signal limits the wait for the server.
 */
export class SignalHandler {
  /** The first termination signal that was received, in any phase. */
  terminationSignal: NodeJS.Signals | undefined
  readonly #abortController = new AbortController()
  readonly #listener = (signal: NodeJS.Signals): void => this.#handleSignal(signal)
  #abandonCleanup = (): void => {}
  readonly #cleanupAbandonedPromise = new Promise<undefined>(
    (resolve) => (this.#abandonCleanup = () => resolve(undefined)),
  )
  readonly #receivedAtBySignal = new Map<NodeJS.Signals, number>()
  #isCleaningUp = false
  #signalForwarder: SignalForwarder | undefined
  #probe: SignalProbe | undefined

  constructor() {
    for (const signal of [...TERMINATION_SIGNALS, ...NON_TERMINATION_SIGNALS])
      process.on(signal, signal === 'SIGHUP' && isUnderNohup() ? () => {} : this.#listener)
  }

  /** Aborts if a termination signal arrives in the waiting phase. Its reason is the signal name. */
  get abortSignal(): AbortSignal {
    return this.#abortController.signal
  }

  /** Returns to the waiting phase, in which a termination signal aborts the acquisition. */
  enterLockWaitPhase(): void {
    this.#signalForwarder = undefined
    this.#isCleaningUp = false
  }

  /** Enters the running phase, in which signals are passed to `forward`. */
  startForwardingSignals(forward: SignalForwarder): void {
    this.#signalForwarder = forward
    if (!IS_WINDOWS) this.#probe ??= new SignalProbe()
  }

  /**
   * Enters the cleanup phase and awaits `cleanup`. Resolves to `undefined` shortly after a
   * termination signal, which does not override the command's exit code.
   */
  enterCleanupAndAwait<T>(cleanup: Promise<T>): Promise<T | undefined> {
    this.#signalForwarder = undefined
    this.#isCleaningUp = true
    return Promise.race([cleanup, this.#cleanupAbandonedPromise])
  }

  #handleSignal(signal: NodeJS.Signals): void {
    const now = realRuntime.monotonicMs()
    const isRepeated = now - (this.#receivedAtBySignal.get(signal) ?? -Infinity) < DEDUPE_WINDOW_MS
    this.#receivedAtBySignal.set(signal, now)
    const isTermination = TERMINATION_SIGNALS.includes(signal)
    if (isTermination) this.terminationSignal ??= signal
    // A terminal delivers Ctrl-Z to the command directly.
    if (this.#signalForwarder && JOB_CONTROL_SIGNALS.includes(signal))
      return this.#signalForwarder(signal, signal === 'SIGTSTP' && CHILD_SHARES_TERMINAL)
    if (signal === 'SIGTSTP') return suspendSelf()
    if (isRepeated) return
    if (this.#signalForwarder) return void this.#probeAndForward(signal, this.#signalForwarder)
    if (!isTermination) return
    if (this.#isCleaningUp) return void setTimeout(this.#abandonCleanup, CLEANUP_GRACE_MS)
    if (!this.abortSignal.aborted) return this.#abortController.abort(signal)
    // A second termination signal means that the user will not wait for an unresponsive server.
    // Remove the listener and re-raise the signal, so that it ends this process.
    process.removeListener(signal, this.#listener)
    trySignal(process.pid, signal)
  }

  /**
   * Forwards a signal, noting whether its sender also delivered it to the command. Many programs
   * treat a duplicate as a request to skip graceful shutdown.
   */
  async #probeAndForward(signal: NodeJS.Signals, forward: SignalForwarder): Promise<void> {
    const isCancelled = (): boolean => this.#signalForwarder !== forward
    const wasBroadcast = await this.#probe?.consumeBroadcast(signal, isCancelled)
    if (!isCancelled()) forward(signal, wasBroadcast ?? true)
  }
}

/**
 * Whether the process was started by nohup(1) and must ignore HUP. Node resets inherited signal
 * dispositions at startup, but bash, zsh and ksh record the launched program in `$_`.
 */
function isUnderNohup(): boolean {
  return basename(process.env['_'] ?? '') === 'nohup'
}

/** Stops this process, as TSTP would without a listener. Returns after CONT. */
export function suspendSelf(): void {
  trySignal(process.pid, 'SIGSTOP')
}

/**
 * Gives a signal that has already been sent to this process time to reach its listeners.
 *
 * A signal to the process group, such as Ctrl-C, can end the command before this process has
 * handled the same signal. The kernel may deliver it to any thread, and that thread may not be
 * scheduled until the event loop has already reported the exit of the command.
 */
export async function waitForPendingSignals(): Promise<void> {
  await sleep(SIGNAL_DELIVERY_MS)
  await pollForSignals()
}
