/**
 * Decides whether the server is slow or unresponsive. Slowness is never a failure: a command times
 * out only after a period without progress, however long it has waited in total.
 *
 * Progress for a command is any of:
 *
 * - a reply to any other command, unless the command was overtaken: commands that were sent much
 *   later have been answered, which indicates a hung shard, a blocked row or one dead connection
 * - a reply to an earlier command for the same name, which a backend may execute serially
 * - for a limited time, contention on its name: a write conflict, after which the backend retries,
 *   or for a blocking `acquire` any reply for that name
 *
 * A firewall can drop a connection silently, so connections are reset well before the timeout.
 * That leaves time to resend the command.
 *
 * All times are readings of the timeout clock.
 */
import type { Command } from '../contract.ts'
import { getQueueName } from '../util/command.ts'

/** A silence shorter than this is normal for a busy server or a busy process. */
export const MIN_SILENCE_MS = 250
/** Connections are reset after this share of a command's time has passed without progress. */
const RESET_FRACTION = 1 / 4
/** The same for a new connection, whose set-up takes several round trips. */
const NEW_CONNECTION_RESET_FRACTION = 0.9
/** Contention counts as progress for this long. A distant client might never win a conflict. */
const MAX_CONTENTION_MS = 60_000

/** A command in flight. */
export interface Transmission {
  /** `undefined` for a task, such as a page of a listing. */
  readonly command: Command | undefined
  /** When it was last handed to the backend. */
  readonly transmittedAt: number
  /** Its position in the order of transmission. */
  readonly sequence: number
  /** The last progress that counts for it even if it is overtaken. */
  progressAt: number
}

export class Liveness {
  readonly #maxResetDelayMs: number
  #repliedAt = -Infinity
  #contendedAt = -Infinity
  /** When the most recently sent command that has been answered was sent. */
  #answeredUpTo = -Infinity
  /** The latency of the last reply, or `Infinity` if there was none since the last reset. */
  #latencyMs = Infinity
  #resetAt = -Infinity
  /** The earliest command per name that was answered since the last `applyNameProgress`. */
  readonly #answeredSequences = new Map<string, { sequence: number; at: number }>()
  /** The last write conflict per name since the last `applyNameProgress`. */
  readonly #conflictTimes = new Map<string, number>()
  /** Replies are recorded per name only while a command is slow, to keep the fast path cheap. */
  #hasSlowCommands = false

  constructor(requestTimeoutMs: number) {
    this.#maxResetDelayMs = requestTimeoutMs * NEW_CONNECTION_RESET_FRACTION
  }

  /** The last progress on any command, which is what counts for commands that are still queued. */
  get progressAt(): number {
    return Math.max(this.#repliedAt, this.#contendedAt)
  }

  /** The longest silence that the current latency explains. */
  get normalSilenceMs(): number {
    return Math.max(MIN_SILENCE_MS, this.#latencyMs < Infinity ? 2 * this.#latencyMs : 0)
  }

  /** Records a successful reply, and returns its latency. */
  recordReply(command: Command, { transmittedAt, sequence }: Transmission, now: number): number {
    const latencyMs = now - transmittedAt
    this.#repliedAt = now
    this.#answeredUpTo = Math.max(this.#answeredUpTo, transmittedAt)
    if (transmittedAt >= this.#resetAt) this.#latencyMs = latencyMs
    if (this.#hasSlowCommands) {
      const name = getQueueName(command)
      const earliest = this.#answeredSequences.get(name)?.sequence ?? sequence
      this.#answeredSequences.set(name, { sequence: Math.min(earliest, sequence), at: now })
    }
    return latencyMs
  }

  recordContention(name: string, now: number): void {
    this.#contendedAt = now
    this.#conflictTimes.set(name, now)
  }

  recordReset(now: number): void {
    this.#resetAt = now
    this.#latencyMs = Infinity
  }

  /** Credits the progress that was recorded per name to the commands that it concerns. */
  applyNameProgress(inFlight: Iterable<Transmission>, now: number): void {
    this.#hasSlowCommands = false
    for (const each of inFlight) {
      const { command, sequence, transmittedAt } = each
      if (!command) continue
      if (now - transmittedAt >= MIN_SILENCE_MS) this.#hasSlowCommands = true
      const name = getQueueName(command)
      const reply = this.#answeredSequences.get(name)
      const isAcquire = command.op === 'acquire'
      // A try must not wait for its competitors to finish.
      const isTry = isAcquire && !command.request.blocking
      const toleratesContention = !isTry && now - transmittedAt < MAX_CONTENTION_MS
      if (reply && (reply.sequence < sequence || (isAcquire && toleratesContention)))
        each.progressAt = Math.max(each.progressAt, reply.at)
      if (toleratesContention)
        each.progressAt = Math.max(each.progressAt, this.#conflictTimes.get(name) ?? -Infinity)
    }
    this.#answeredSequences.clear()
    this.#conflictTimes.clear()
  }

  /** Returns the last progress for a command that is allowed `limitMs` without any. */
  getProgressAt(transmission: Transmission, limitMs: number): number {
    const { progressAt } = transmission
    return this.isOvertaken(transmission, limitMs)
      ? progressAt
      : Math.max(progressAt, this.#repliedAt)
  }

  /** Whether a command was answered that was sent at least half of `limitMs` after this one. */
  isOvertaken({ progressAt, transmittedAt }: Transmission, limitMs: number): boolean {
    return this.#answeredUpTo - Math.max(progressAt, transmittedAt) >= limitMs / 2
  }

  /** Returns the silence that justifies a reset, for a caller that needs a result in `withinMs`. */
  getResetDelayMs(withinMs: number): number {
    const slowReplyMs = Math.min(2 * this.#latencyMs, this.#maxResetDelayMs)
    return Math.max(withinMs * RESET_FRACTION, slowReplyMs, MIN_SILENCE_MS)
  }

  /** Returns when to reset the connections if this command sees no further progress. */
  getResetAt(transmission: Transmission, delayMs: number): number {
    const progressAt = this.getProgressAt(transmission, delayMs)
    const resetAt = Math.max(progressAt, transmission.transmittedAt, this.#resetAt) + delayMs
    // A reset interrupts healthy names too, so a stalled one must not cause resets constantly.
    return this.isOvertaken(transmission, delayMs)
      ? Math.max(resetAt, this.#resetAt + this.#maxResetDelayMs)
      : resetAt
  }
}
