/**
 * A circuit breaker for each shard of a cluster.
 *
 * Commands for a hung shard, and their retries, would fill the client's window of commands in
 * flight, and starve the locks on healthy shards. So they fail immediately instead.
 */
import { BackendError } from '../../errors.ts'
import type { Clocks } from '../../runtime/runtime.ts'
import type { Connection } from './connection.ts'
import { getHashSlot } from './keys.ts'

/**
 * A shard is considered hung after this much silence while other shards reply. By then, a silently
 * dropped connection has normally been replaced.
 */
const HUNG_AFTER_MS = 3000
/** A hung shard may have recovered, so each connection may have this many commands in flight. */
const MAX_TRIAL_COMMANDS = 8
/** One command in this interval is sent anyway. If it stalls, the client resets the connection. */
const PROBE_INTERVAL_MS = 1000
/** The silence of a shard is forgotten if no command was sent to it for this long. */
const FORGET_AFTER_MS = 10_000

/** What is known about a shard that has not replied to its last commands. */
interface Silence {
  readonly startedAt: number
  lastSentAt: number
}

export class ShardBreaker {
  readonly #clocks: Clocks
  /** By the address of the shard's primary. Outlives connections. */
  readonly #silences = new Map<string, Silence>()
  /**
   * The latest send time of an answered command. Silence is measured up to this time, so that
   * neither a full outage nor a stalled event loop counts.
   */
  #answeredUpTo = -Infinity

  constructor(clocks: Clocks) {
    this.#clocks = clocks
  }

  /**
   * Wraps a cluster connection, so that it rejects scripts for hung shards with `UNAVAILABLE`.
   *
   * @param onMoved - Called when the driver has followed a slot to another node.
   */
  guard(connection: Connection, onMoved: () => void): Connection {
    const inFlightByAddress = new Map<string, number>()
    const run: Connection['run'] = async (script, keys, args, onSent) => {
      const slot = getHashSlot(keys[0] ?? '')
      const address = connection.getSlotOwner?.(slot)
      if (address === undefined) return connection.run(script, keys, args, onSent)
      const now = this.#clocks.monotonicMs()
      const inFlight = inFlightByAddress.get(address) ?? 0
      if (inFlight >= MAX_TRIAL_COMMANDS && this.#shouldReject(address, now))
        throw new BackendError('UNAVAILABLE', `redis: the cluster node ${address} is unresponsive`)
      inFlightByAddress.set(address, inFlight + 1)
      this.#recordSend(address, now)
      try {
        const reply = await connection.run(script, keys, args, onSent)
        this.#silences.delete(address)
        this.#answeredUpTo = Math.max(this.#answeredUpTo, now)
        return reply
      } finally {
        inFlightByAddress.set(address, (inFlightByAddress.get(address) ?? 1) - 1)
        if (connection.getSlotOwner?.(slot) !== address) onMoved()
      }
    }
    return { ...connection, run }
  }

  #shouldReject(address: string, now: number): boolean {
    const silence = this.#silences.get(address)
    return (
      silence !== undefined &&
      this.#answeredUpTo - silence.startedAt >= HUNG_AFTER_MS &&
      now - silence.lastSentAt < PROBE_INTERVAL_MS
    )
  }

  #recordSend(address: string, now: number): void {
    const silence = this.#silences.get(address)
    if (silence && now - silence.lastSentAt < FORGET_AFTER_MS) silence.lastSentAt = now
    else this.#silences.set(address, { startedAt: now, lastSentAt: now })
  }
}
