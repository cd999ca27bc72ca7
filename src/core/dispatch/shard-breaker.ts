/**
 * A circuit breaker for each shard of a Redis Cluster. The commands of a hung shard and their
 * retries would fill the window, and starve the locks on healthy shards.
 */

import { getQueueName } from '../../command.ts'
import type { Backend, Command } from '../../contract.ts'
import { isServerError } from '../../errors/backoff.ts'
import { DISTANT_PAST, msBetween, type TimeoutInstant } from '../../runtime/instant.ts'
import { isOvertaken, type ProgressTracker } from './progress-tracker.ts'

/**
 * The limit of a shard's silence, in request timeouts. Before a shard is overtaken by half of it,
 * a silently dropped connection has normally been replaced.
 */
const SHARD_LIMIT_FACTOR = 1.2
/** A hung shard may have recovered, so it may have this many commands in flight. */
const MAX_TRIAL_COMMANDS = 8
/** A hung shard gets one command in this interval anyway. If that stalls, it causes a reset. */
const SHARD_PROBE_INTERVAL_MS = 1000

interface Shard {
  readonly address: string
  inFlightCount: number
  /** When the first and the last command since its last reply were sent. */
  firstSentAt: TimeoutInstant
  lastSentAt: TimeoutInstant
}

export interface ShardedCall {
  /** Set while it is in flight to a known shard. Only {@link ShardBreaker} uses it. */
  shard: Shard | undefined
}

export class ShardBreaker {
  readonly #backend: Pick<Backend, 'getShard'>
  readonly #progress: Pick<ProgressTracker, 'answeredUpTo'>
  readonly #requestTimeoutMs: number
  readonly #shardsByAddress = new Map<string, Shard>()

  constructor(backend: Backend, progress: ProgressTracker, requestTimeoutMs: number) {
    this.#backend = backend
    this.#progress = progress
    this.#requestTimeoutMs = requestTimeoutMs
  }

  /** @returns The address of the command's shard if that is hung. It must then not be sent. */
  admit(command: Command, call: ShardedCall, now: TimeoutInstant): string | undefined {
    const shard = this.#getShard(command)
    if (!shard) return undefined
    const sinceLastSendMs = msBetween(shard.lastSentAt, now)
    if (sinceLastSendMs >= 2 * this.#requestTimeoutMs) shard.firstSentAt = now
    const limitMs = this.#requestTimeoutMs * SHARD_LIMIT_FACTOR
    const isHung = isOvertaken(msBetween(shard.firstSentAt, this.#progress.answeredUpTo), limitMs)
    const isTrial =
      shard.inFlightCount < MAX_TRIAL_COMMANDS || sinceLastSendMs >= SHARD_PROBE_INTERVAL_MS
    if (isHung && !isTrial) return shard.address
    shard.lastSentAt = now
    shard.inFlightCount += 1
    call.shard = shard
    return undefined
  }

  recordReply(command: Command, call: ShardedCall): void {
    // The shard of a command that had to wait for a connection is only known now.
    const shard = call.shard ?? this.#getShard(command)
    if (shard) shard.lastSentAt = DISTANT_PAST
    leaveShard(call)
  }

  /** Records a failed call. An error that the server has sent ends the silence of its shard. */
  recordError(call: ShardedCall, error: unknown): void {
    if (call.shard && isServerError(error)) call.shard.lastSentAt = DISTANT_PAST
    leaveShard(call)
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

function leaveShard(call: ShardedCall): void {
  if (call.shard) call.shard.inFlightCount -= 1
  call.shard = undefined
}
