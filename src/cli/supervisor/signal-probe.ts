/**
 * Detects whether a signal that the supervisor received was also delivered to the command.
 *
 * `kill` signals one process, a terminal signals a process group, and systemd signals a whole
 * service. A process cannot observe another's signals, so an idle probe process runs beside the
 * command. A broadcast signal kills the probe, and its exit status reveals the signal.
 */
import { spawn } from 'node:child_process'
import { setTimeout as sleep } from 'node:timers/promises'
import { realRuntime } from '../../runtime/runtime.ts'
import { CHILD_SHARES_TERMINAL } from './processes.ts'

/**
 * How long to wait for a signal that the supervisor received to also kill the probe (an idle helper
 * process), before the signal is forwarded to the command. A signal to the whole group arrives
 * within milliseconds. The wait is longer because a script may signal only the supervisor and the
 * command; most commands exit within this time, and so are not signalled twice.
 */
const BROADCAST_WINDOW_MS = 1000
const POLL_INTERVAL_MS = 10

export class SignalProbe {
  /** When each signal last killed the probe, an idle `cat` process beside the command. */
  readonly #probeKilledAtBySignal = new Map<NodeJS.Signals, number>()

  constructor() {
    this.#spawn()
  }

  /**
   * Resolves to whether a signal that the supervisor just received also killed the probe, an idle
   * helper process. If so, the signal was broadcast and has reached the command too.
   *
   * @param isCancelled - Returns true once the result is no longer needed.
   */
  async consumeBroadcast(signal: NodeJS.Signals, isCancelled: () => boolean): Promise<boolean> {
    const receivedAt = realRuntime.monotonicMs()
    while (realRuntime.monotonicMs() - receivedAt < BROADCAST_WINDOW_MS && !isCancelled()) {
      if (receivedAt - (this.#probeKilledAtBySignal.get(signal) ?? -Infinity) < BROADCAST_WINDOW_MS)
        return this.#probeKilledAtBySignal.delete(signal)
      await sleep(POLL_INTERVAL_MS)
    }
    return false
  }

  #spawn(): void {
    // The probe exits with the supervisor, because its stdin then reaches EOF.
    const probe = spawn('cat', {
      cwd: '/',
      env: { PATH: process.env['PATH'] },
      stdio: ['pipe', 'ignore', 'ignore'],
      detached: !CHILD_SHARES_TERMINAL,
    })
    probe.unref()
    // Ignore a failure to spawn the probe, as in a container without `cat`. Broadcasts then go
    // undetected, so every signal is forwarded unless the command exits first.
    probe.on('error', () => {})
    probe.once('exit', (_, signal) => {
      if (signal === null) return
      this.#probeKilledAtBySignal.set(signal, realRuntime.monotonicMs())
      this.#spawn()
    })
  }
}
