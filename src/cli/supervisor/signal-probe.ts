/**
 * Detects whether a signal that the supervisor received was also delivered to the command.
 *
 * `kill` signals one process, a terminal signals a process group, and systemd signals a whole
 * service. A process cannot observe another's signals, so an idle probe process runs beside the
 * command. A broadcast signal kills the probe, and its exit status reveals the signal. A probe
 * that still echoes its input has no such signal pending, however busy the machine is.
 */

import { spawn } from 'node:child_process'
import type { Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { realRuntime } from '../../runtime/runtime.ts'
import { CHILD_SHARES_TERMINAL } from './processes.ts'

/**
 * How long the sender of a signal may take to reach the probe. A signal to a process group arrives
 * at once, and systemd signals the processes of a service one after another.
 */
const BROADCAST_DELAY_MS = 100
/** How long the probe has to reply or exit, and how long its exit counts as a broadcast. */
const BROADCAST_WINDOW_MS = 1000
const POLL_INTERVAL_MS = 10

export class SignalProbe {
  /** When each signal last killed the probe, an idle `cat` process beside the command. */
  readonly #probeKilledAtBySignal = new Map<NodeJS.Signals, number>()
  /** Sends a byte to the probe. Resolves when the probe has echoed it, or could not be started. */
  #ping = (): Promise<unknown> => Promise.resolve()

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
    let hasSurvived = false
    void sleep(BROADCAST_DELAY_MS)
      .then(() => this.#ping())
      .then(() => (hasSurvived = true))
    while (realRuntime.monotonicMs() - receivedAt < BROADCAST_WINDOW_MS && !isCancelled()) {
      if (receivedAt - (this.#probeKilledAtBySignal.get(signal) ?? -Infinity) < BROADCAST_WINDOW_MS)
        return this.#probeKilledAtBySignal.delete(signal)
      if (hasSurvived) break
      await sleep(POLL_INTERVAL_MS)
    }
    return false
  }

  #spawn(): void {
    // The probe exits with the supervisor, because its stdin then reaches EOF.
    const probe = spawn('cat', {
      cwd: '/',
      env: { PATH: process.env['PATH'] },
      stdio: ['pipe', 'pipe', 'ignore'],
      detached: !CHILD_SHARES_TERMINAL,
    })
    probe.unref()
    // Ignore a failure to spawn the probe, as in a container without `cat`. Broadcasts then go
    // undetected, so every signal is forwarded unless the command exits first.
    probe.on('error', () => {})
    if (probe.pid === undefined) return
    ;(probe.stdout as Socket).unref()
    // A write fails if the probe has just been killed, which its `exit` event reports.
    probe.stdin.on('error', () => {})
    this.#ping = () =>
      new Promise((resolve) => {
        probe.stdout.once('data', resolve)
        probe.stdin.write('.')
      })
    probe.once('exit', (_, signal) => {
      if (signal === null) return
      this.#probeKilledAtBySignal.set(signal, realRuntime.monotonicMs())
      this.#spawn()
    })
  }
}
