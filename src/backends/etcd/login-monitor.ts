/**
 * Distinguishes a slow login from a dead connection.
 *
 * A login costs etcd about 100 ms of CPU time, and etcd finishes it even if the client disconnects.
 * When many clients log in at once, each repeated login therefore slows down all others. So a
 * client waits for its login as long as the member replies to a probe that needs no login.
 */
import type { Runtime, Timer } from '../../runtime/runtime.ts'
import { readClusterId } from './cluster-id.ts'
import type { Connection } from './connection.ts'

const PROBE_INTERVAL_MS = 500
/** A member that has replied to no probe for this long is considered unresponsive. */
const MAX_SILENCE_MS = 4000
/** After this time, a login is considered stuck, even if the member replies to probes. */
const MAX_LOGIN_MS = 60_000

export class LoginMonitor {
  readonly #connection: Connection
  readonly #runtime: Runtime
  readonly #startedAt: number
  #lastReplyAt: number
  /** Undefined once the monitor has stopped. */
  #probeTimer: Timer | undefined

  /** Starts to monitor a login that has just been sent on `connection`. */
  constructor(connection: Connection, runtime: Runtime) {
    this.#connection = connection
    this.#runtime = runtime
    this.#startedAt = this.#lastReplyAt = runtime.monotonicMs()
    this.#scheduleProbe()
  }

  get isMemberResponsive(): boolean {
    const now = this.#runtime.monotonicMs()
    return now - this.#lastReplyAt < MAX_SILENCE_MS && now - this.#startedAt < MAX_LOGIN_MS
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
    const clusterId = await readClusterId(this.#connection).catch(() => undefined)
    if (clusterId !== undefined) this.#lastReplyAt = this.#runtime.monotonicMs()
    if (this.#probeTimer) this.#scheduleProbe()
  }
}
