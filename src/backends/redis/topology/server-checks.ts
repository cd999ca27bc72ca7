/**
 * Holds back the replies of a server until it has been checked. The check follows a script on the
 * same socket, so it costs no round trip and needs no timer.
 *
 * A connection can outlive what was checked: a replica is promoted, a primary is demoted, a proxy
 * switches to another server, or a cluster client reconnects to a node by itself. So the check is
 * repeated after each failure, and once a second.
 */

import type { Clocks } from '../../../runtime/runtime.ts'
import type { Connection } from '../drivers/connection.ts'
import { isErrorReply, throwRedisBackendError, toRedisBackendError } from '../errors.ts'
import { findNode, isReplica, type ServerInfo, Shard } from './server-info.ts'

/** Just under the interval of a holder's probes, so that each of them carries a check. */
const CHECK_INTERVAL_MS = 950

/** Judges a server. If it rejects, so do the scripts that wait for the check. */
type Examine = (shard: Shard, info: ServerInfo) => Promise<void>

interface ServerState {
  isChecked: boolean
  nextCheckAt: number
  pendingCheck: Promise<void> | undefined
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
  checkNow(key: string): Promise<void> {
    return this.#check(this.#getState(key), key, false)
  }

  /** Makes each server wait for a new check, which includes the scripts in flight. */
  forgetAll(): void {
    this.#states.clear()
  }

  readonly run: Connection['run'] = (script, keys, args, onSent) => {
    const key = keys[0] ?? ''
    const state = this.#getState(key)
    const reply = this.#connection.run(script, keys, args, onSent)
    const isDue = !state.isChecked || this.#clocks.monotonicMs() >= state.nextCheckAt
    // A check that fails also closes the connection, or is repeated for the reply.
    if (isDue) this.#check(state, key, false).catch(() => {})
    return reply.then(
      (result) => {
        // A cluster client may have sent the script to another node.
        const current = this.#getState(key)
        if (current.isChecked && !current.pendingCheck) return result
        return this.#awaitCheck(current, key).then(() => result)
      },
      (error: unknown) => {
        this.#states.delete(findNode(this.#connection, key))
        throw error
      },
    )
  }

  async #awaitCheck(state: ServerState, key: string): Promise<void> {
    await state.pendingCheck
    if (!state.isChecked) await this.#check(state, key, true)
  }

  #check(state: ServerState, key: string, isLastTry: boolean): Promise<void> {
    if (state.pendingCheck) return state.pendingCheck
    state.nextCheckAt = this.#clocks.monotonicMs() + CHECK_INTERVAL_MS
    state.isChecked = false
    return (state.pendingCheck = this.#checkServer(key, isLastTry)
      .then((isChecked) => void (state.isChecked = isChecked))
      .finally(() => (state.pendingCheck = undefined)))
  }

  /**
   * @param isLastTry - Set if the server has just run a script, so that it is ready.
   * @returns Whether the result holds until the next check. A replica may be promoted at any time.
   */
  async #checkServer(key: string, isLastTry: boolean): Promise<boolean> {
    const shard = new Shard(this.#connection, key, this.#namespace)
    let info: ServerInfo
    try {
      info = await shard.readInfo()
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
      state = { isChecked: false, nextCheckAt: -Infinity, pendingCheck: undefined }
      this.#states.set(address, state)
    }
    return state
  }
}
