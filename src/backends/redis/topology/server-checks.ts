/**
 * Holds back the replies of a server until it has been checked. The check follows a script on the
 * same socket, so it costs no round trip and needs no timer. If it can, it is part of that script.
 *
 * A connection can outlive what was checked: a replica is promoted, a primary is demoted, a proxy
 * switches to another server, or a cluster client reconnects to a node by itself. So the check is
 * repeated after each failure, and once a second.
 *
 * A script relies on one check: a recent one, even if that is still in flight, or else a new one
 * right behind it. A later check may be at the end of a long pipeline, and waiting for it would make
 * a working connection look silent. Only a failure or a redirect makes a script wait for another.
 */

import type { Clocks } from '../../../runtime/runtime.ts'
import type { Connection } from '../drivers/connection.ts'
import { isErrorReply, throwRedisBackendError, toRedisBackendError } from '../errors.ts'
import { findNode, isReplica, type ServerInfo, Shard } from './server-info.ts'

/** Just under the interval of a holder's probes, so that each of them carries a check. */
const CHECK_INTERVAL_MS = 950

/** Judges a server. If it rejects, so do the scripts that wait for the check. */
type Examine = (shard: Shard, info: ServerInfo) => Promise<void>

interface Check {
  /** The scripts that are sent before this time rely on the check. */
  readonly validUntil: number
  /** Resolves with whether the check has passed. See `#checkServer`. */
  readonly result: Promise<boolean>
  hasPassed: boolean
}

/** Lasts until the next failure, so a script whose state was replaced cannot rely on its check. */
interface ServerState {
  latestCheck: Check | undefined
}

export class ServerChecks {
  readonly #connection: Connection
  readonly #clocks: Clocks
  readonly #namespace: string
  readonly #examine: Examine
  /** By the address of a cluster node. Other connections have only the entry `undefined`. */
  readonly #states = new Map<string | undefined, ServerState>()

  constructor(connection: Connection, clocks: Clocks, namespace: string, examine: Examine) {
    this.#connection = connection
    this.#clocks = clocks
    this.#namespace = namespace
    this.#examine = examine
  }

  /** Checks a server ahead of its first script. */
  async checkNow(key: string): Promise<void> {
    await this.#startCheck(this.#getState(key), this.#getShard(key), false).result
  }

  /** Makes each server wait for a new check, which includes the scripts in flight. */
  forgetAll(): void {
    this.#states.clear()
  }

  readonly run: Connection['run'] = (script, keys, args, onSent) => {
    const key = keys[0] ?? ''
    const state = this.#getState(key)
    let check = this.#findRecentCheck(state)
    const shard = check ? undefined : this.#getShard(key)
    const carried = shard?.canReadInfoWith(script)
      ? shard.readInfoWith(script, keys, args, onSent)
      : undefined
    const reply = carried?.reply ?? this.#connection.run(script, keys, args, onSent)
    check ??= this.#startCheck(state, shard!, false, carried?.info)
    return reply.then(
      (result) => {
        // A cluster client may have sent the script to another node.
        const current = this.#getState(key)
        const relevant = current === state ? check : this.#findRecentCheck(current)
        return relevant?.hasPassed ? result : this.#awaitCheck(relevant, key).then(() => result)
      },
      (error: unknown) => {
        this.#states.delete(findNode(this.#connection, key))
        throw error
      },
    )
  }

  async #awaitCheck(check: Check | undefined, key: string): Promise<void> {
    if (await check?.result) return
    const state = this.#getState(key)
    await (this.#findRecentCheck(state) ?? this.#startCheck(state, this.#getShard(key), true))
      .result
  }

  #findRecentCheck({ latestCheck }: ServerState): Check | undefined {
    const isRecent = latestCheck && this.#clocks.monotonicMs() < latestCheck.validUntil
    return isRecent ? latestCheck : undefined
  }

  #getShard(key: string): Shard {
    return new Shard(this.#connection, key, this.#namespace)
  }

  #startCheck(
    state: ServerState,
    shard: Shard,
    isLastTry: boolean,
    info = shard.readInfo(),
  ): Check {
    const validUntil = this.#clocks.monotonicMs() + CHECK_INTERVAL_MS
    const check = {
      validUntil,
      result: this.#checkServer(shard, info, isLastTry),
      hasPassed: false,
    }
    const settle = (hasPassed: boolean): void => {
      check.hasPassed = hasPassed
      if (!hasPassed) this.#states.delete(shard.address)
    }
    // The scripts that already wait get the error, and the later replies repeat the check.
    check.result.then(settle, () => settle(false))
    return (state.latestCheck = check)
  }

  /**
   * @param isLastTry - Set if the server has just run a script, so that it is ready.
   * @returns Whether the result holds until the next check. A replica may be promoted at any time.
   */
  async #checkServer(
    shard: Shard,
    reading: Promise<ServerInfo>,
    isLastTry: boolean,
  ): Promise<boolean> {
    let info: ServerInfo
    try {
      info = await reading
    } catch (error) {
      if (isLastTry && !isErrorReply(error)) throw error
      // Locks work without the permission to run INFO, and `doctor` reports what that hides.
      return isLastTry || toRedisBackendError(error).code !== 'UNAVAILABLE'
    }
    // While a cluster is down, no holder can check its lock, so the lock delay must not begin yet.
    if (shard.address !== undefined && info.markerError !== undefined && !isLastTry) return false
    await this.#examine(shard, info).catch(throwRedisBackendError)
    return !isReplica(info)
  }

  #getState(key: string): ServerState {
    const address = findNode(this.#connection, key)
    let state = this.#states.get(address)
    if (!state) {
      state = { latestCheck: undefined }
      this.#states.set(address, state)
    }
    return state
  }
}
