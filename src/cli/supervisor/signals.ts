/** Handles signals to this process. Each signal works in every phase, but its meaning changes. */
import { basename } from 'node:path'
import { realRuntime } from '../../runtime/runtime.ts'
import { WINDOWS } from '../../backends/shared/platform.ts'
import { IN_FOREGROUND, send } from './processes.ts'
import { Witness } from './signal-probe.ts'

/** They ask a process to end. */
const ENDING: readonly NodeJS.Signals[] = ['SIGINT', 'SIGTERM', 'SIGHUP', 'SIGQUIT']
const OTHERS = ['SIGUSR1', 'SIGUSR2', 'SIGCONT', 'SIGTSTP'] as const
/** These stop a process and continue it. They must be forwarded at once, and a second one changes nothing. */
const OF_JOBS: readonly NodeJS.Signals[] = ['SIGCONT', 'SIGTSTP']

/**
 * A signal that is repeated within this time counts once. timeout(1) signals its child and then the group. npm forwards a Ctrl-C that the
 * terminal has already sent to all.
 */
const SAME_MS = 200

/**
 * After a signal, the release still has this long. Otherwise: 1. a job has just ended by itself;  2. a deploy signals us, and we exit in the
 * middle of the release;  3. the server never hears that the job is done, so it is done again.
 */
const LAST_MS = 1000

/** @param isShared the command got the signal, too */
type Forward = (signal: NodeJS.Signals, isShared: boolean) => void

/**
 * Before the command runs, a signal such as INT or TERM ends the waiting. While the command runs, signals are forwarded to it. After its
 * end, a signal makes us exit without waiting for the server.
 */
export class Signals {
  /** The first signal of any phase that asked us to end. */
  endedBy: NodeJS.Signals | undefined
  readonly #interruption = new AbortController()
  readonly #listener = (signal: NodeJS.Signals): void => this.#hear(signal)
  #hurry = (): void => {}
  readonly #hurried = new Promise<undefined>((resolve) => (this.#hurry = () => resolve(undefined)))
  readonly #heardAt = new Map<NodeJS.Signals, number>()
  #isLeaving = false
  #forward: Forward | undefined
  #witness: Witness | undefined

  constructor() {
    for (const signal of [...ENDING, ...OTHERS])
      process.on(signal, signal === 'SIGHUP' && underNohup() ? () => {} : this.#listener)
  }

  /** Aborted when a signal ends the waiting. The reason is that signal. */
  get interruption(): AbortSignal {
    return this.#interruption.signal
  }

  /** From now on, signals end the waiting again. */
  wait(): void {
    this.#forward = undefined
    this.#isLeaving = false
  }

  /** From now on, signals are forwarded to the command. */
  forwardTo(forward: Forward): void {
    this.#forward = forward
    if (!WINDOWS) this.#witness ??= new Witness()
  }

  /**
   * Waits for the work that is left after the command has ended. A signal ends this wait a moment later, but it does not change the exit
   * code: that is still the command's.
   */
  unlessHurried<T>(work: Promise<T>): Promise<T | undefined> {
    this.#forward = undefined
    this.#isLeaving = true
    return Promise.race([work, this.#hurried])
  }

  #hear(signal: NodeJS.Signals): void {
    const now = realRuntime.monotonicMs()
    const isRepeated = now - (this.#heardAt.get(signal) ?? -Infinity) < SAME_MS
    this.#heardAt.set(signal, now)
    const isEnding = ENDING.includes(signal)
    if (isEnding) this.endedBy ??= signal
    // The terminal has sent Ctrl-Z to the command, too.
    if (this.#forward && OF_JOBS.includes(signal))
      return this.#forward(signal, signal === 'SIGTSTP' && IN_FOREGROUND)
    if (signal === 'SIGTSTP') return stopSelf()
    if (isRepeated) return
    if (this.#forward) return void this.#forwardOnce(signal, this.#forward)
    if (!isEnding) return
    if (this.#isLeaving) return void setTimeout(this.#hurry, LAST_MS)
    if (!this.interruption.aborted) return this.#interruption.abort(signal)
    // This is the second signal. The server does not answer, and the user does not want to wait for it.
    process.removeListener(signal, this.#listener)
    send(process.pid, signal)
  }

  /** The command may get the same signal from its sender, before us or after us. Many programs take a second one for "give up at once". */
  async #forwardOnce(signal: NodeJS.Signals, forward: Forward): Promise<void> {
    const isOver = (): boolean => this.#forward !== forward
    const isShared = await this.#witness?.saw(signal, isOver)
    if (!isOver()) forward(signal, isShared ?? true)
  }
}

/**
 * Whether to ignore HUP, as nohup(1) demands. Node resets the inherited signal settings before our first line runs. But bash, zsh and ksh put
 * the name of the program that they start into `_`.
 */
function underNohup(): boolean {
  return basename(process.env['_'] ?? '') === 'nohup'
}

/** Stops this process, as the signal would without our listener. Returns when the process is continued. */
export function stopSelf(): void {
  send(process.pid, 'SIGSTOP')
}
