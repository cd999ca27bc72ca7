/**
 * Decides when a command times out. That happens only after a period without progress, however long
 * it has waited in total. Progress for a command is any of:
 *
 * - a reply to any other command, unless the command was overtaken (see {@link isOvertaken})
 * - a reply to a command that was sent earlier, even if it was overtaken: a server may work through
 *   a long queue of writes while it answers reads at once
 * - for a limited number of round trips, a slow reply to one of the requests that commands consist of
 * - for a limited time, a write conflict on its name, after which the backend retries
 *
 * This class only observes. `reset-policy.ts` and `shard-breaker.ts` act on what it has seen.
 */

import { getQueueName, isTry } from '../../command.ts'
import type { Command, ConnectionActivity } from '../../contract.ts'
import {
  addMs,
  DISTANT_PAST,
  latest,
  msBetween,
  NEVER,
  type TimeoutInstant,
} from '../../runtime/instant.ts'

/** A silence shorter than this is normal for a busy server or a busy process. */
export const MIN_SILENCE_MS = 250
/** Contention counts as progress for this long. A distant client might never win a conflict. */
const MAX_CONTENTION_MS = 60_000
/**
 * Slow replies count as progress until a command has taken this many times their latency. That
 * covers a rejected write, a read and a write, behind another such command. A longer one is retrying.
 */
const MAX_ROUND_TRIPS = 8
/** The time constant with which a slow reply fades from the estimate of a normal silence. */
const PEAK_LATENCY_DECAY_MS = 5000
/** Pings rotate through this many names, so that they reach different shards. */
const PING_NAME_COUNT = 16

interface MutableCallRecord {
  /** `undefined` for a task, such as a page of a listing. */
  readonly command: Command | undefined
  readonly submittedAt: TimeoutInstant
  /** When it was last handed to the backend, or `NEVER`. */
  transmittedAt: TimeoutInstant
  /** Its position in the order of transmission. */
  sequence: number
  /** The last progress that counts for it even if it is overtaken. */
  progressAt: TimeoutInstant
}

/** What {@link ProgressTracker} knows about one call. Only that class changes it. */
export type CallRecord = Readonly<MutableCallRecord>

export function createCallRecord(
  command: Command | undefined,
  submittedAt: TimeoutInstant,
): CallRecord {
  return { command, submittedAt, transmittedAt: NEVER, sequence: 0, progressAt: submittedAt }
}

/**
 * Whether something that is allowed `limitMs` without progress is stuck, because a request that was
 * sent `overtakenByMs` later has been answered. That indicates a hung shard, a blocked row or one
 * dead connection. Neither a full outage nor a stalled event loop can cause it.
 */
export function isOvertaken(overtakenByMs: number, limitMs: number): boolean {
  return overtakenByMs >= limitMs / 2
}

/** Returns the longest silence that a latency explains. */
function getNormalSilenceMs(latencyMs: number): number {
  return Math.max(MIN_SILENCE_MS, 2 * latencyMs)
}

export class ProgressTracker {
  readonly #requestTimeoutMs: number
  #nextSequence = 0
  #repliedAt: TimeoutInstant = DISTANT_PAST
  /** The last progress on any command, which is what counts for commands that are still queued. */
  #progressAt: TimeoutInstant = DISTANT_PAST
  #pingedAt: TimeoutInstant = DISTANT_PAST
  #answeredUpTo: TimeoutInstant = DISTANT_PAST
  /**
   * The highest recent latency as of the last reply, which a fast read must not hide. It rises at
   * once and decays exponentially, like Finagle's peak EWMA.
   */
  #peakLatencyMs = 0
  /** The earliest command that was answered since the last `applyRecentProgress`. */
  readonly #earliestReply: { sequence: number; at: TimeoutInstant } = {
    sequence: Infinity,
    at: DISTANT_PAST,
  }
  /** The last write conflict per name since the last `applyRecentProgress`. */
  readonly #conflictTimes = new Map<string, TimeoutInstant>()

  constructor(requestTimeoutMs: number) {
    this.#requestTimeoutMs = requestTimeoutMs
  }

  /** When the last command was answered. */
  get repliedAt(): TimeoutInstant {
    return this.#repliedAt
  }

  /** The last progress on any command. */
  get progressAt(): TimeoutInstant {
    return this.#progressAt
  }

  /** When the most recently sent command that has been answered was sent. */
  get answeredUpTo(): TimeoutInstant {
    return this.#answeredUpTo
  }

  get peakLatencyMs(): number {
    return this.#peakLatencyMs
  }

  getPeakLatencyMs(now: TimeoutInstant): number {
    return this.#peakLatencyMs * Math.exp(-msBetween(this.#repliedAt, now) / PEAK_LATENCY_DECAY_MS)
  }

  get #normalSilenceMs(): number {
    return getNormalSilenceMs(this.#peakLatencyMs)
  }

  // Facts

  /** Records that a call has left the client's queue, and credits the progress during its wait. */
  recordDequeue(call: MutableCallRecord): void {
    call.progressAt = latest(call.progressAt, this.#progressAt)
  }

  recordTransmission(call: MutableCallRecord, now: TimeoutInstant): void {
    call.transmittedAt = now
    call.sequence = this.#nextSequence++
  }

  /** Records a successful reply, and returns its latency. */
  recordReply({ transmittedAt, sequence }: CallRecord, now: TimeoutInstant): number {
    const latencyMs = msBetween(transmittedAt, now)
    this.#peakLatencyMs = Math.max(latencyMs, this.getPeakLatencyMs(now))
    this.#repliedAt = now
    this.#progressAt = now
    this.#answeredUpTo = latest(this.#answeredUpTo, transmittedAt)
    if (sequence < this.#earliestReply.sequence) {
      this.#earliestReply.sequence = sequence
      this.#earliestReply.at = now
    }
    return latencyMs
  }

  recordContention(name: string, now: TimeoutInstant): void {
    this.#progressAt = now
    this.#conflictTimes.set(name, now)
  }

  /**
   * Credits the progress since the last call to the commands that it concerns. Call it every
   * {@link MIN_SILENCE_MS} while commands are in flight.
   */
  applyRecentProgress(
    inFlight: Iterable<{ readonly record: MutableCallRecord }>,
    slowReply: ConnectionActivity['slowReply'],
    now: TimeoutInstant,
  ): void {
    for (const { record } of inFlight) {
      if (this.#earliestReply.sequence < record.sequence)
        record.progressAt = latest(record.progressAt, this.#earliestReply.at)
      record.progressAt = latest(record.progressAt, this.#getConflictAt(record, now))
      if (slowReply) this.#creditSlowReply(record, slowReply, now)
    }
    this.#earliestReply.sequence = Infinity
    this.#conflictTimes.clear()
  }

  /** Returns the last write conflict on the name of a call in flight, if that counts for it. */
  #getConflictAt({ command, transmittedAt }: CallRecord, now: TimeoutInstant): TimeoutInstant {
    if (!command || msBetween(transmittedAt, now) >= MAX_CONTENTION_MS) return DISTANT_PAST
    // A try must not wait for its competitors to finish.
    if (isTry(command)) return DISTANT_PAST
    return this.#conflictTimes.get(getQueueName(command)) ?? DISTANT_PAST
  }

  #creditSlowReply(
    call: MutableCallRecord,
    { ageMs, latencyMs }: NonNullable<ConnectionActivity['slowReply']>,
    now: TimeoutInstant,
  ): void {
    const receivedAt = addMs(now, -ageMs)
    if (msBetween(call.transmittedAt, receivedAt) > MAX_ROUND_TRIPS * latencyMs) return
    call.progressAt = latest(call.progressAt, receivedAt)
    this.#progressAt = latest(this.#progressAt, receivedAt)
  }

  // Questions of a caller whose `wait` ends

  /** Returns the last progress for a call. */
  getProgressAt(call: CallRecord): TimeoutInstant {
    if (call.transmittedAt === NEVER) return this.#progressAt
    const progressAt = this.getProgressWithin(call, this.#requestTimeoutMs)
    return progressAt > call.submittedAt ? progressAt : DISTANT_PAST
  }

  /** Whether a call has seen progress in the second half of its wait, or only a normal silence. */
  isProgressing(call: CallRecord, now: TimeoutInstant): boolean {
    const silenceMs = msBetween(this.getProgressAt(call), now)
    return silenceMs < Math.max(msBetween(call.submittedAt, now) / 2, this.#normalSilenceMs)
  }

  // Questions of the timeout check

  /** Returns the last progress for a command in flight that is allowed `limitMs` without any. */
  getProgressWithin(call: CallRecord, limitMs: number): TimeoutInstant {
    const { progressAt } = call
    return this.isOvertaken(call, limitMs) ? progressAt : latest(progressAt, this.#repliedAt)
  }

  isOvertaken({ progressAt, transmittedAt }: CallRecord, limitMs: number): boolean {
    const silentSince = latest(progressAt, transmittedAt)
    return isOvertaken(msBetween(silentSince, this.#answeredUpTo), limitMs)
  }

  /** Returns when a call in flight times out if it sees no further progress. */
  getTimeoutAt(call: CallRecord, timeoutMs: number): TimeoutInstant {
    return addMs(this.getProgressWithin(call, timeoutMs), timeoutMs)
  }

  /** Returns when a call in the client's queue times out if the server makes no further progress. */
  getQueueTimeoutAt(call: CallRecord): TimeoutInstant {
    return addMs(latest(call.submittedAt, this.#progressAt), this.#requestTimeoutMs)
  }

  /** Whether a call in flight is held up for a reason that does not affect other calls. */
  isStuck(call: CallRecord): boolean {
    return this.isOvertaken(call, this.#normalSilenceMs)
  }

  /**
   * Returns a read to send if the server is silent while calls are queued. The window may be full
   * of commands for one hung shard, and only a reply can tell that apart from an outage.
   */
  takePing(oldestQueued: CallRecord, now: TimeoutInstant): Command | undefined {
    const silentSince = latest(oldestQueued.submittedAt, this.#progressAt, this.#pingedAt)
    // On a server that is merely slow, a ping after each reply would take up all of its capacity.
    const normalSilenceMs = getNormalSilenceMs(this.getPeakLatencyMs(now))
    if (msBetween(silentSince, now) < normalSilenceMs) return undefined
    this.#pingedAt = now
    const name = `diagnose:${this.#nextSequence % PING_NAME_COUNT}`
    return { op: 'inspect', name, maxWaiters: 0 }
  }
}
