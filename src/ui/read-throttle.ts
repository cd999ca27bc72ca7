import { type Runtime, sleepFor } from '../runtime/runtime.ts'
import { POLL_INTERVAL_MS } from './api-types.ts'

/** The pause after a reading, as a multiple of the time that it took. */
const PAUSE_FACTOR = 10
/** On a fast server, each poll of a single page gets a new reading. */
const MIN_PAUSE_MS = 0.9 * POLL_INTERVAL_MS
/**
 * Fast readings pause for longer than they must, and up to this much of the surplus shortens a
 * later pause. A new dashboard starts with all of it. A stall in the middle of a reading then does
 * not freeze the page during an incident.
 */
const MAX_CREDIT_MS = 60_000
/** A slower ping means that the server has stalled. */
const STALL_MS = 1000
/** After a stall, the renewals that have piled up get this long. Until then, holders look dead. */
const CATCH_UP_MS = 1000
/** Once a reading has taken this long, pages get the previous rows instead of waiting for it. */
const MAX_WAIT_MS = 2000

/** Neither function may reject. */
interface Reader {
  /** Returns whether the server replies to one small request. */
  ping(): Promise<boolean>
  /** Returns whether the reading has succeeded. */
  read(): Promise<boolean>
}

/**
 * Shares one reading of the server among all open pages, and keeps the time spent reading below a
 * tenth. A failed reading counts too, because it may have overloaded the server. A ping precedes
 * each reading, so a stall or an outage does not count, and the page recovers with the server.
 * While no page is open, nothing is read.
 */
export class ReadThrottle {
  /** The length of the pause after the last reading. */
  pauseMs = 0
  readonly #runtime: Runtime
  readonly #reader: Reader
  #isReachable = true
  #pausedUntil = -Infinity
  #creditMs = MAX_CREDIT_MS
  #pending: Promise<void> | undefined

  constructor(runtime: Runtime, reader: Reader) {
    this.#runtime = runtime
    this.#reader = reader
  }

  get remainingPauseMs(): number {
    return Math.max(0, this.#pausedUntil - this.#runtime.monotonicMs())
  }

  /** Reads again if the pause is over. Never rejects. */
  async refresh(): Promise<void> {
    if (this.remainingPauseMs > 0) return
    this.#pending ??= new Promise((resolve) => {
      const timer = this.#runtime.after(MAX_WAIT_MS, resolve)
      void this.#readAndPause().finally(() => {
        timer.cancel()
        this.#pending = undefined
        resolve()
      })
    })
    await this.#pending
  }

  /** Returns how long the reading has kept the server busy. */
  async #timeReading(): Promise<number> {
    const pingedAt = this.#runtime.monotonicMs()
    const wasReachable = this.#isReachable
    this.#isReachable = await this.#reader.ping()
    if (!this.#isReachable) return 0
    const hasStalled = !wasReachable || this.#runtime.monotonicMs() - pingedAt > STALL_MS
    if (hasStalled) await sleepFor(this.#runtime, CATCH_UP_MS)
    const startedAt = hasStalled ? this.#runtime.monotonicMs() : pingedAt
    const hasSucceeded = await this.#reader.read()
    const readMs = this.#runtime.monotonicMs() - startedAt
    this.#isReachable = hasSucceeded || (await this.#reader.ping())
    return this.#isReachable ? readMs : 0
  }

  async #readAndPause(): Promise<void> {
    const owedMs = PAUSE_FACTOR * (await this.#timeReading()) - this.#creditMs
    this.pauseMs = Math.max(MIN_PAUSE_MS, owedMs)
    this.#creditMs = Math.min(MAX_CREDIT_MS, this.pauseMs - owedMs)
    this.#pausedUntil = this.#runtime.monotonicMs() + this.pauseMs
  }
}
