/**
 * Decides whether the server is slow or unresponsive. Slowness is never a failure: a command times
 * out only after a period without progress, however long it has waited in total.
 *
 * Progress for a command is any of:
 *
 * - a reply to any other command, unless the command was overtaken: commands that were sent much
 *   later have been answered, which indicates a hung shard, a blocked row or one dead connection
 * - a reply to a command that was sent earlier, even if it was overtaken: a server may work through
 *   a long queue of writes while it answers reads at once
 * - for a limited time, contention on its name: a write conflict, after which the backend retries,
 *   or for a blocking `acquire` any reply for that name
 *
 * A firewall can drop a connection silently, so connections are reset well before the timeout.
 * That leaves time to resend the command.
 *
 * All times are readings of the timeout clock.
 */
import type { Command } from '../../contract.ts'
import { getQueueName } from '../../util/command.ts'

/** A silence shorter than this is normal for a busy server or a busy process. */
export const MIN_SILENCE_MS = 250
/** Connections are reset after this share of a command's time has passed without progress. */
const RESET_FRACTION = 1 / 4
/** The same for a new connection, whose set-up takes several round trips. */
const NEW_CONNECTION_RESET_FRACTION = 0.9
/** Contention counts as progress for this long. A distant client might never win a conflict. */
const MAX_CONTENTION_MS = 60_000

/** The time constant with which a slow reply fades from the estimate of a normal silence. */
const PEAK_LATENCY_DECAY_MS = 5000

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
  /** The command that caused the last reset, until it has been answered. */
  #resetCause: Transmission | undefined
  /**
   * The highest recent latency as of the last reply, which a fast read must not hide. It rises at
   * once and decays exponentially, like Finagle's peak EWMA.
   */
  #peakLatencyMs = 0
  /** The earliest command that was answered since the last `applyRecentProgress`. */
  readonly #earliestReply = { sequence: Infinity, at: -Infinity }
  /** The last reply per name since the last `applyRecentProgress`. */
  readonly #replyTimes = new Map<string, number>()
  /** The last write conflict per name since the last `applyRecentProgress`. */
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

  /** The longest silence that recent latency explains. */
  get normalSilenceMs(): number {
    return Math.max(MIN_SILENCE_MS, 2 * this.#peakLatencyMs)
  }

  /** Records a successful reply, and returns its latency. */
  recordReply(command: Command, transmission: Transmission, now: number): number {
    const { transmittedAt, sequence } = transmission
    if (transmission === this.#resetCause) this.#resetCause = undefined
    const latencyMs = now - transmittedAt
    this.#peakLatencyMs = Math.max(latencyMs, this.#getPeakLatencyMs(now))
    this.#repliedAt = now
    this.#answeredUpTo = Math.max(this.#answeredUpTo, transmittedAt)
    if (transmittedAt >= this.#resetAt) this.#latencyMs = latencyMs
    if (sequence < this.#earliestReply.sequence) {
      this.#earliestReply.sequence = sequence
      this.#earliestReply.at = now
    }
    if (this.#hasSlowCommands) this.#replyTimes.set(getQueueName(command), now)
    return latencyMs
  }

  #getPeakLatencyMs(now: number): number {
    return this.#peakLatencyMs * Math.exp((this.#repliedAt - now) / PEAK_LATENCY_DECAY_MS)
  }

  recordContention(name: string, now: number): void {
    this.#contendedAt = now
    this.#conflictTimes.set(name, now)
  }

  recordReset(cause: Transmission, now: number): void {
    this.#resetCause = cause
    this.#resetAt = now
    this.#latencyMs = Infinity
  }

  /** Credits the progress since the last call to the commands that it concerns. */
  applyRecentProgress(inFlight: Iterable<Transmission>, now: number): void {
    this.#hasSlowCommands = false
    for (const each of inFlight) {
      const { command, sequence, transmittedAt } = each
      if (now - transmittedAt >= MIN_SILENCE_MS) this.#hasSlowCommands = true
      if (this.#earliestReply.sequence < sequence)
        each.progressAt = Math.max(each.progressAt, this.#earliestReply.at)
      if (command && now - transmittedAt < MAX_CONTENTION_MS)
        each.progressAt = Math.max(each.progressAt, this.#getContendedAt(command))
    }
    this.#earliestReply.sequence = Infinity
    this.#replyTimes.clear()
    this.#conflictTimes.clear()
  }

  #getContendedAt(command: Command): number {
    const name = getQueueName(command)
    const conflictAt = this.#conflictTimes.get(name) ?? -Infinity
    if (command.op !== 'acquire') return conflictAt
    // A try must not wait for its competitors to finish.
    if (!command.request.blocking) return -Infinity
    return Math.max(conflictAt, this.#replyTimes.get(name) ?? -Infinity)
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

  /** Whether to resend an interrupted command, for a caller that needs a result in `withinMs`. */
  hasTimeToResend(transmission: Transmission, withinMs: number, now: number): boolean {
    const { transmittedAt } = transmission
    const silentSince = Math.max(this.getProgressAt(transmission, withinMs), transmittedAt)
    // A slow reply can delay the client's own reset past the half, and a reset is meant to be
    // followed by a resend. Only the latest reset leaves no time, and reports its cause instead.
    return this.#resetAt > transmittedAt
      ? now < silentSince + withinMs * NEW_CONNECTION_RESET_FRACTION
      : now - silentSince <= withinMs / 2
  }

  /** Returns the silence that justifies a reset, for a caller that needs a result in `withinMs`. */
  getResetDelayMs(withinMs: number, now: number): number {
    // A reset fails every command in flight, so a silence that latency explains must not cause one.
    const explainedMs = 2 * Math.max(this.#latencyMs, this.#getPeakLatencyMs(now))
    const slowReplyMs = Math.min(explainedMs, this.#maxResetDelayMs)
    return Math.max(withinMs * RESET_FRACTION, slowReplyMs, MIN_SILENCE_MS)
  }

  /** Returns when to reset the connections if this command sees no further progress. */
  getResetAt(transmission: Transmission, delayMs: number): number {
    const progressAt = this.getProgressAt(transmission, delayMs)
    const resetAt = Math.max(progressAt, transmission.transmittedAt, this.#resetAt) + delayMs
    // A reset interrupts healthy names too. If the last one has not helped, the cause is probably a
    // hung shard or a slow write, so wait as long as for a new connection.
    const isLimited = this.#resetCause !== undefined && this.isOvertaken(transmission, delayMs)
    return isLimited ? Math.max(resetAt, this.#resetAt + this.#maxResetDelayMs) : resetAt
  }
}
