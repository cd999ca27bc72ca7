/**
 * Decides whether the server is slow or unresponsive. The dispatcher reports what it has sent and
 * what was answered, and a backend adds what only it can see: `getActivity` and `getShard`.
 *
 * **The life of a silent command**, with the default request timeout:
 *
 * ```text
 * 0 s     The command is sent. Any progress (see below) restarts this clock.
 * 1.25 s  `resetIfDead` starts a race: the backend opens a new connection, and keeps using the
 *         silent one (`ConnectionManager.replaceIfDead`). Either of these events ends the race:
 *         - The oldest request is answered. The server was slow, so the set-up is aborted.
 *         - The set-up opens. The silent connection is closed, and only then does the dispatcher
 *           resend its commands.
 * 2.25 s  From now on, a set-up that has failed ends the race too. If the server also refuses the
 *         resend, the command fails with `UNAVAILABLE` and the driver's error. A try gives up
 *         then, and other calls are retried (`retrier.ts`).
 * 5 s     The command times out with `UNAVAILABLE`: "did not respond within 5.0 s", and what the
 *         backend knows about the silence. Renewals, releases, and acquisitions with `wait` left
 *         are retried. All other callers get the error.
 * 5.75 s  A second reset closes the silent connection if the race is still undecided. The next
 *         command starts another set-up, and so on every 4.5 s.
 * ```
 *
 * The race starts sooner for a short `ttl` or `wait`. It starts later, at up to 4.5 s, after slow
 * replies and on a connection that has had no reply yet. A race that starts at 4.5 s leaves no time
 * for a resend.
 *
 * **Progress.** A command times out only after a period without progress, however long it has waited
 * in total. Progress for a command is any of:
 *
 * - a reply to any other command, unless the command was overtaken (see {@link isOvertaken})
 * - a reply to a command that was sent earlier, even if it was overtaken: a server may work through
 *   a long queue of writes while it answers reads at once
 * - for a limited number of round trips, a slow reply to one of the requests that commands consist of
 * - for a limited time, contention on its name: a write conflict, after which the backend retries,
 *   or for a blocking `acquire` any reply for that name. Such a reply does not postpone a reset,
 *   because it may have arrived on another connection
 *
 * **Hung shards.** Their commands and retries would fill the window, and starve the locks on
 * healthy shards. So each shard has a circuit breaker.
 */
import type { Backend, Command, ConnectionActivity } from '../../contract.ts'
import type { TimeoutInstant } from '../../runtime/instant.ts'
import { addMs, DISTANT_PAST, latest, msBetween, NEVER } from '../../runtime/instant.ts'
import { isServerError } from '../../util/backoff.ts'
import { getQueueName, isTry } from '../../util/command.ts'

/** A silence shorter than this is normal for a busy server or a busy process. */
export const MIN_SILENCE_MS = 250
/** Connections are reset after this share of a command's time has passed without progress. */
const RESET_FRACTION = 1 / 4
/** The same for a new connection, whose set-up takes several round trips. */
const NEW_CONNECTION_RESET_FRACTION = 0.9
/**
 * A resend after this share of a command's time is the last one. If all copies take equally long to
 * fail, the caller then gets the error of the last copy, which says more than a timeout.
 */
const LAST_RESEND_FRACTION = 1 / 3
/** A backend's silence may be this much shorter than a command's, which was issued a bit earlier. */
const BACKEND_SILENCE_FRACTION = 0.9
/** Contention counts as progress for this long. A distant client might never win a conflict. */
const MAX_CONTENTION_MS = 60_000
/**
 * Slow replies count as progress until a command has taken this many times their latency. That
 * covers a rejected write, a read and a write, behind another such command. A longer one is retrying.
 */
const MAX_ROUND_TRIPS = 8
/** The time constant with which a slow reply fades from the estimate of a normal silence. */
const PEAK_LATENCY_DECAY_MS = 5000
/** Progress on its name reaches a command within this many calls of `applyRecentProgress`. */
const RUNS_UNTIL_CREDITED = 3

/**
 * The limit of a shard's silence, in request timeouts. Before a shard is overtaken by half of it,
 * a silently dropped connection has normally been replaced.
 */
const SHARD_LIMIT_FACTOR = 1.2
/** A hung shard may have recovered, so it may have this many commands in flight. */
const MAX_TRIAL_COMMANDS = 8
/** A hung shard gets one command in this interval anyway. If that stalls, it causes a reset. */
const SHARD_PROBE_INTERVAL_MS = 1000
/** Pings rotate through this many names, so that they reach different shards. */
const PING_NAME_COUNT = 16

interface Shard {
  readonly address: string
  inFlightCount: number
  /** When the first and the last command since its last reply were sent. */
  firstSentAt: TimeoutInstant
  lastSentAt: TimeoutInstant
}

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
  /** For a blocking `acquire`, the last reply for its name, which postpones only its timeout. */
  nameRepliedAt: TimeoutInstant
  /** Set while it is in flight to a known shard. */
  shard: Shard | undefined
}

/** What {@link ServerHealth} knows about one call. Only that class changes it. */
export type CallRecord = Readonly<MutableCallRecord>

/**
 * Whether something that is allowed `limitMs` without progress is stuck, because a request that was
 * sent `overtakenByMs` later has been answered. That indicates a hung shard, a blocked row or one
 * dead connection. Neither a full outage nor a stalled event loop can cause it.
 */
function isOvertaken(overtakenByMs: number, limitMs: number): boolean {
  return overtakenByMs >= limitMs / 2
}

/**
 * Whether new connections may help a command that has seen no progress for `idleMs`. The command
 * alone does not show that: it may be retrying write conflicts, or be queued in the backend.
 */
export function isConnectionDead(
  activity: ConnectionActivity | undefined,
  idleMs: number,
): boolean {
  if (!activity) return true
  const { silentMs, overtakenByMs = -Infinity, requests, setup } = activity
  // A reset would only repeat the set-up.
  if (setup && setup.elapsedMs < setup.expectedMs) return false
  const minSilentMs = idleMs * BACKEND_SILENCE_FRACTION
  if (requests?.every(({ elapsedMs, expectedMs }) => elapsedMs < Math.max(minSilentMs, expectedMs)))
    return false
  return silentMs >= minSilentMs || isOvertaken(overtakenByMs, idleMs)
}

/** Returns the last sign of contention on the name of a call in flight, if that counts for it. */
function getContendedAt(
  timesByName: ReadonlyMap<string, TimeoutInstant>,
  { command, transmittedAt }: CallRecord,
  now: TimeoutInstant,
): TimeoutInstant {
  if (!command || msBetween(transmittedAt, now) >= MAX_CONTENTION_MS) return DISTANT_PAST
  // A try must not wait for its competitors to finish.
  if (isTry(command)) return DISTANT_PAST
  return timesByName.get(getQueueName(command)) ?? DISTANT_PAST
}

type MonitoredBackend = Pick<Backend, 'getActivity' | 'getShard' | 'resetConnections'>

export class ServerHealth {
  readonly #backend: MonitoredBackend
  readonly #requestTimeoutMs: number
  readonly #maxResetDelayMs: number
  /** An unanswered command is evidence for this long, even after it has timed out. */
  readonly #forgetAfterMs: number
  #nextSequence = 0
  #repliedAt: TimeoutInstant = DISTANT_PAST
  #contendedAt: TimeoutInstant = DISTANT_PAST
  /** The last slow reply that was progress for a command. */
  #slowReplyAt: TimeoutInstant = DISTANT_PAST
  #pingedAt: TimeoutInstant = DISTANT_PAST
  /** When the most recently sent command that has been answered was sent. */
  #answeredUpTo: TimeoutInstant = DISTANT_PAST
  /** The latency of the last reply, or `Infinity` if there was none since the last reset. */
  #latencyMs = Infinity
  #resetAt: TimeoutInstant = DISTANT_PAST
  /** The command that caused the last reset, until it has been answered. */
  #resetCause: CallRecord | undefined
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
  /** The last reply per name since the last `applyRecentProgress`. */
  readonly #replyTimes = new Map<string, TimeoutInstant>()
  /** The last write conflict per name since the last `applyRecentProgress`. */
  readonly #conflictTimes = new Map<string, TimeoutInstant>()
  /** Replies are recorded per name only while a command is slow, to keep the fast path cheap. */
  #hasSlowCommands = false
  readonly #shardsByAddress = new Map<string, Shard>()

  constructor(backend: MonitoredBackend, requestTimeoutMs: number) {
    this.#backend = backend
    this.#requestTimeoutMs = requestTimeoutMs
    this.#maxResetDelayMs = requestTimeoutMs * NEW_CONNECTION_RESET_FRACTION
    this.#forgetAfterMs = 2 * requestTimeoutMs
  }

  /** The last progress on any command, which is what counts for commands that are still queued. */
  get #progressAt(): TimeoutInstant {
    return latest(this.#repliedAt, this.#contendedAt, this.#slowReplyAt)
  }

  /** The longest silence that recent latency explains. */
  get #normalSilenceMs(): number {
    return Math.max(MIN_SILENCE_MS, 2 * this.#peakLatencyMs)
  }

  // Facts

  createRecord(command: Command | undefined, submittedAt: TimeoutInstant): CallRecord {
    return {
      command,
      submittedAt,
      transmittedAt: NEVER,
      sequence: 0,
      progressAt: submittedAt,
      nameRepliedAt: DISTANT_PAST,
      shard: undefined,
    }
  }

  /** Records that a call has left the client's queue, and credits the progress during its wait. */
  recordDequeue(call: MutableCallRecord): void {
    call.progressAt = latest(call.progressAt, this.#progressAt)
  }

  recordTransmission(call: MutableCallRecord, now: TimeoutInstant): void {
    call.transmittedAt = now
    call.sequence = this.#nextSequence++
  }

  /** Records a successful reply, and returns its latency. */
  recordReply(command: Command, call: CallRecord, now: TimeoutInstant): number {
    const { transmittedAt, sequence } = call
    const latencyMs = msBetween(transmittedAt, now)
    this.#peakLatencyMs = Math.max(latencyMs, this.#getPeakLatencyMs(now))
    this.#repliedAt = now
    this.#answeredUpTo = latest(this.#answeredUpTo, transmittedAt)
    if (transmittedAt >= this.#resetAt || call === this.#resetCause) this.#latencyMs = latencyMs
    if (call === this.#resetCause) this.#resetCause = undefined
    if (sequence < this.#earliestReply.sequence) {
      this.#earliestReply.sequence = sequence
      this.#earliestReply.at = now
    }
    if (this.#hasSlowCommands) this.#replyTimes.set(getQueueName(command), now)
    // The shard of a command that had to wait for a connection is only known now.
    const shard = call.shard ?? this.#getShard(command)
    if (shard) shard.lastSentAt = DISTANT_PAST
    this.#leaveShard(call)
    return latencyMs
  }

  /** Records a failed call. An error that the server has sent ends the silence of its shard. */
  recordError(call: MutableCallRecord, error: unknown): void {
    if (call.shard && isServerError(error)) call.shard.lastSentAt = DISTANT_PAST
    this.#leaveShard(call)
  }

  #leaveShard(call: MutableCallRecord): void {
    if (call.shard) call.shard.inFlightCount -= 1
    call.shard = undefined
  }

  recordContention(name: string, now: TimeoutInstant): void {
    this.#contendedAt = now
    this.#conflictTimes.set(name, now)
  }

  #getPeakLatencyMs(now: TimeoutInstant): number {
    return this.#peakLatencyMs * Math.exp(-msBetween(this.#repliedAt, now) / PEAK_LATENCY_DECAY_MS)
  }

  // Progress

  /**
   * Credits the progress since the last call to the commands that it concerns. Call it every
   * {@link MIN_SILENCE_MS} while commands are in flight.
   */
  applyRecentProgress(
    inFlight: Iterable<{ readonly record: MutableCallRecord }>,
    now: TimeoutInstant,
  ): void {
    const slowReply = this.#backend.getActivity?.()?.slowReply
    this.#hasSlowCommands = false
    for (const { record } of inFlight) {
      const { sequence, transmittedAt } = record
      if (msBetween(transmittedAt, now) >= MIN_SILENCE_MS) this.#hasSlowCommands = true
      if (this.#earliestReply.sequence < sequence)
        record.progressAt = latest(record.progressAt, this.#earliestReply.at)
      record.progressAt = latest(
        record.progressAt,
        getContendedAt(this.#conflictTimes, record, now),
      )
      if (slowReply) this.#creditSlowReply(record, slowReply, now)
      record.nameRepliedAt = this.#getNameRepliedAt(record, now)
    }
    this.#earliestReply.sequence = Infinity
    this.#replyTimes.clear()
    this.#conflictTimes.clear()
  }

  #creditSlowReply(
    call: MutableCallRecord,
    { ageMs, latencyMs }: NonNullable<ConnectionActivity['slowReply']>,
    now: TimeoutInstant,
  ): void {
    const receivedAt = addMs(now, -ageMs)
    if (msBetween(call.transmittedAt, receivedAt) > MAX_ROUND_TRIPS * latencyMs) return
    call.progressAt = latest(call.progressAt, receivedAt)
    this.#slowReplyAt = receivedAt
  }

  #getNameRepliedAt(call: CallRecord, now: TimeoutInstant): TimeoutInstant {
    if (call.command?.op !== 'acquire') return DISTANT_PAST
    return latest(call.nameRepliedAt, getContendedAt(this.#replyTimes, call, now))
  }

  /** Returns the last progress for a call, or `undefined` if it has seen none. */
  getProgressAt(call: CallRecord, now: TimeoutInstant): TimeoutInstant | undefined {
    const { submittedAt, transmittedAt } = call
    if (transmittedAt === NEVER) return this.getProgressSince(submittedAt, now)
    // A command that is queued behind others for the same name must not count as overtaken before
    // the progress on that name has been credited.
    const minLimitMs = 2 * RUNS_UNTIL_CREDITED * MIN_SILENCE_MS
    const waitedMs = msBetween(submittedAt, now)
    const limitMs = Math.min(Math.max(waitedMs, minLimitMs), this.#requestTimeoutMs)
    // A short wait can end before the next `applyRecentProgress`.
    const conflictAt = getContendedAt(this.#conflictTimes, call, now)
    const contendedAt = latest(conflictAt, this.#getNameRepliedAt(call, now))
    const progressAt = latest(this.#getProgressWithin(call, limitMs), contendedAt)
    return progressAt > submittedAt ? progressAt : undefined
  }

  /** Returns the last progress for a caller that has been queued locally since `queuedAt`. */
  getProgressSince(queuedAt: TimeoutInstant, now: TimeoutInstant): TimeoutInstant | undefined {
    const progressAt = this.#progressAt
    // A short wait can fall between two replies of a server that is working normally.
    const isRecent = msBetween(progressAt, now) < this.#normalSilenceMs
    return progressAt > queuedAt || isRecent ? progressAt : undefined
  }

  /** Whether a call has seen progress in the second half of its wait, or only a normal silence. */
  isProgressing(call: CallRecord, now: TimeoutInstant): boolean {
    const silenceMs = msBetween(this.getProgressAt(call, now) ?? DISTANT_PAST, now)
    return silenceMs < Math.max(msBetween(call.submittedAt, now) / 2, this.#normalSilenceMs)
  }

  /** Returns the last progress for a command in flight that is allowed `limitMs` without any. */
  #getProgressWithin(call: CallRecord, limitMs: number): TimeoutInstant {
    const { progressAt } = call
    return this.#isOvertaken(call, limitMs) ? progressAt : latest(progressAt, this.#repliedAt)
  }

  #isOvertaken({ progressAt, transmittedAt }: CallRecord, limitMs: number): boolean {
    const silentSince = latest(progressAt, transmittedAt)
    return isOvertaken(msBetween(silentSince, this.#answeredUpTo), limitMs)
  }

  // Timeouts

  /** Returns when a call in flight times out if it sees no further progress. */
  getTimeoutAt(call: CallRecord, timeoutMs: number): TimeoutInstant {
    return addMs(latest(this.#getProgressWithin(call, timeoutMs), call.nameRepliedAt), timeoutMs)
  }

  /** Returns when a call in the client's queue times out if the server makes no further progress. */
  getQueueTimeoutAt(call: CallRecord): TimeoutInstant {
    return addMs(latest(call.submittedAt, this.#progressAt), this.#requestTimeoutMs)
  }

  /** Whether a call in flight is held up for a reason that does not affect other calls. */
  isStuck(call: CallRecord): boolean {
    return this.#isOvertaken(call, this.#normalSilenceMs)
  }

  /** Whether a call that has timed out is too old to justify a reset. */
  isObsolete(call: CallRecord, now: TimeoutInstant): boolean {
    return msBetween(call.transmittedAt, now) > this.#forgetAfterMs
  }

  /**
   * Returns a read to send if the server is silent while calls are queued. The window may be full
   * of commands for one hung shard, and only a reply can tell that apart from an outage.
   */
  takePing(oldestQueued: CallRecord, now: TimeoutInstant): Command | undefined {
    const silentSince = latest(oldestQueued.submittedAt, this.#progressAt, this.#pingedAt)
    if (msBetween(silentSince, now) < MIN_SILENCE_MS) return undefined
    this.#pingedAt = now
    const name = `diagnose:${this.#nextSequence % PING_NAME_COUNT}`
    return { op: 'inspect', name, maxWaiters: 0 }
  }

  // Resets

  /** Returns the silence that justifies a reset, for a caller that needs a result in `withinMs`. */
  getResetDelayMs(withinMs: number, now: TimeoutInstant): number {
    // A slow write can lose the race, so a silence that latency explains must not start one.
    const explainedMs = 2 * Math.max(this.#latencyMs, this.#getPeakLatencyMs(now))
    const slowReplyMs = Math.min(explainedMs, this.#maxResetDelayMs)
    return Math.max(withinMs * RESET_FRACTION, slowReplyMs, MIN_SILENCE_MS)
  }

  /** Returns when to call `resetIfDead` if this command sees no further progress. */
  getResetAt(call: CallRecord, delayMs: number): TimeoutInstant {
    const progressAt = this.#getProgressWithin(call, delayMs)
    const resetAt = addMs(latest(progressAt, call.transmittedAt, this.#resetAt), delayMs)
    // A reset interrupts healthy names too. If the last one has not helped, the cause is probably a
    // hung shard or a slow write, so wait as long as for a new connection.
    const isLimited = this.#resetCause !== undefined && this.#isOvertaken(call, delayMs)
    return isLimited ? latest(resetAt, addMs(this.#resetAt, this.#maxResetDelayMs)) : resetAt
  }

  /**
   * Resets the connections, unless their activity explains why `cause` is idle for `idleMs`.
   *
   * @returns What the backend knows about the silence, if it was reset.
   */
  resetIfDead(cause: CallRecord, idleMs: number, now: TimeoutInstant): Error | void {
    if (!isConnectionDead(this.#backend.getActivity?.(), idleMs)) return
    const isPartial = now < addMs(this.#repliedAt, idleMs)
    this.#resetCause = cause
    this.#resetAt = now
    this.#latencyMs = Infinity
    return this.#backend.resetConnections?.(isPartial)
  }

  /** Whether to resend an interrupted command, for a caller that needs a result in `withinMs`. */
  hasTimeToResend(call: CallRecord, withinMs: number, now: TimeoutInstant): boolean {
    const { transmittedAt } = call
    const silentSince = latest(this.#getProgressWithin(call, withinMs), transmittedAt)
    // A slow reply can delay the client's own reset past the half, and a reset is meant to be
    // followed by a resend. Only the latest reset leaves no time, and reports its cause instead.
    return this.#resetAt > transmittedAt
      ? this.#resetAt < addMs(silentSince, withinMs * NEW_CONNECTION_RESET_FRACTION)
      : msBetween(silentSince, now) <= withinMs / 2
  }

  /**
   * Returns the earliest time at which a command that is resent now may be resent again. A copy
   * that fails at once was refused, as the next one would be. A copy that fails after a silence was
   * lost, for example in a failover that had not finished yet.
   */
  getNextResendAt(call: CallRecord, withinMs: number, now: TimeoutInstant): TimeoutInstant {
    const isLast = msBetween(call.submittedAt, now) >= withinMs * LAST_RESEND_FRACTION
    return isLast ? NEVER : addMs(now, MIN_SILENCE_MS)
  }

  // Shards

  /**
   * Passes a command through the circuit breaker of its shard.
   *
   * @returns The address of the shard if that is hung. The command must then not be sent.
   */
  admitToShard(command: Command, call: MutableCallRecord, now: TimeoutInstant): string | undefined {
    const shard = this.#getShard(command)
    if (!shard) return undefined
    const sinceLastSendMs = msBetween(shard.lastSentAt, now)
    if (sinceLastSendMs >= this.#forgetAfterMs) shard.firstSentAt = now
    const limitMs = this.#requestTimeoutMs * SHARD_LIMIT_FACTOR
    const isHung = isOvertaken(msBetween(shard.firstSentAt, this.#answeredUpTo), limitMs)
    const isTrial =
      shard.inFlightCount < MAX_TRIAL_COMMANDS || sinceLastSendMs >= SHARD_PROBE_INTERVAL_MS
    if (isHung && !isTrial) return shard.address
    shard.lastSentAt = now
    shard.inFlightCount += 1
    call.shard = shard
    return undefined
  }

  #getShard(command: Command): Shard | undefined {
    const address = this.#backend.getShard?.(getQueueName(command))
    if (address === undefined) return undefined
    return this.#shardsByAddress.get(address) ?? this.#addShard(address)
  }

  #addShard(address: string): Shard {
    const shard = { address, inFlightCount: 0, firstSentAt: DISTANT_PAST, lastSentAt: DISTANT_PAST }
    this.#shardsByAddress.set(address, shard)
    return shard
  }
}
