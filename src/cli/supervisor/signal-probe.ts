/**
 * Tells whether a signal that has reached us has reached the command as well.
 *
 * `kill` sends a signal to one process, a terminal to a process group, and systemd to all processes of a service. Nobody can see which
 * signals another process has had. So a process that does nothing runs beside the command. Whatever is sent to everybody ends it, and its
 * parent hears by which signal.
 */
import { spawn } from 'node:child_process'
import { setTimeout as sleep } from 'node:timers/promises'
import { realRuntime } from '../../runtime/runtime.ts'
import { IN_FOREGROUND } from './processes.ts'

/**
 * A sender that goes from one process to the next reaches all within milliseconds. This is longer, because a script may know only us and the
 * command. Then most commands have ended by now.
 */
const NOTICE_MS = 1000
const LOOK_MS = 10

export class Witness {
  /** When it was ended by which signal. */
  readonly #endedAt = new Map<NodeJS.Signals, number>()

  constructor() {
    this.#start()
  }

  /** Whether everybody got the signal that we have just heard. @param isOver the answer is no longer needed */
  async saw(signal: NodeJS.Signals, isOver: () => boolean): Promise<boolean> {
    const heardAt = realRuntime.monotonicMs()
    while (realRuntime.monotonicMs() - heardAt < NOTICE_MS && !isOver()) {
      if (heardAt - (this.#endedAt.get(signal) ?? -Infinity) < NOTICE_MS)
        return this.#endedAt.delete(signal)
      await sleep(LOOK_MS)
    }
    return false
  }

  #start(): void {
    // It ends with us, because then its input ends.
    const witness = spawn('cat', {
      cwd: '/',
      env: { PATH: process.env['PATH'] },
      stdio: ['pipe', 'ignore', 'ignore'],
      detached: !IN_FOREGROUND,
    })
    witness.unref()
    // A container may have no `cat`. Then only the end of the command shows that it got the signal.
    witness.on('error', () => {})
    witness.once('exit', (_, signal) => {
      if (signal === null) return
      this.#endedAt.set(signal, realRuntime.monotonicMs())
      this.#start()
    })
  }
}
