/**
 * Estimates how long a login takes, so that a slow one is not mistaken for a dead connection.
 *
 * A login costs etcd about 100 ms of CPU time, and etcd finishes it even if the client disconnects.
 * When many clients log in at once, each repeated login therefore slows down all others. So a
 * client waits for its login as long as the member replies to a probe that needs no login.
 */

import type { PendingOperation } from '../../../contract.ts'
import type { Runtime, Timer } from '../../../runtime/runtime.ts'
import { readHeader } from './cluster-id.ts'
import type { Connection } from './connection.ts'

const PROBE_INTERVAL_MS = 500
/** A login is expected to last this much longer than the last reply to a probe. */
const MAX_SILENCE_MS = 4000
/** No login is expected to take longer, even if the member replies to probes. */
const MAX_LOGIN_MS = 60_000

export class LoginMonitor {
  readonly connection: Connection
  readonly #runtime: Runtime
  readonly #startedAt: number
  #lastReplyAt: number
  /** Undefined once the monitor has stopped. */
  #probeTimer: Timer | undefined

  /** Starts to monitor a login that has just been sent on `connection`. */
  constructor(connection: Connection, runtime: Runtime) {
    this.connection = connection
    this.#runtime = runtime
    this.#startedAt = this.#lastReplyAt = runtime.monotonicMs()
    this.#scheduleProbe()
  }

  get login(): PendingOperation {
    return {
      elapsedMs: this.#runtime.monotonicMs() - this.#startedAt,
      expectedMs: Math.min(this.#lastReplyAt - this.#startedAt + MAX_SILENCE_MS, MAX_LOGIN_MS),
    }
  }

  stop(): void {
    this.#probeTimer?.cancel()
    this.#probeTimer = undefined
  }

  #scheduleProbe(): void {
    this.#probeTimer = this.#runtime.after(PROBE_INTERVAL_MS, () => void this.#probe())
  }

  async #probe(): Promise<void> {
    // A failed probe counts as silence. If the connection is closed, the login reports that.
    const header = await readHeader(this.connection).catch(() => undefined)
    if (header) this.#lastReplyAt = this.#runtime.monotonicMs()
    if (this.#probeTimer) this.#scheduleProbe()
  }
}
