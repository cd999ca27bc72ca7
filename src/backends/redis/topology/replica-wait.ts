/**
 * Sends scripts, and reports their results only after enough replicas have acknowledged them.
 *
 * WAIT covers only the writes of its own connection, and blocks that connection. So it follows the
 * script on a dedicated connection. Pipelined calls share one WAIT, and `BatchSender` collects
 * further commands until it returns (see `pendingReplicaWait`).
 *
 * A lease that is not replicated may not survive a failover, so `held` and `waiting` replies become
 * errors if too few replicas acknowledge them. So do the replies to a release with `retainMs` or
 * `durable`. Rejections and `not-found` replies are valid without replication.
 *
 * If the script is not cached on the server and a replica is down, a call takes two timeouts,
 * because WAIT also follows the NOSCRIPT error.
 */

import type { ConnectionManager } from '../../../backend-kit/connection/connection-manager.ts'
import type { PendingOperation } from '../../../contract.ts'
import { BackendError } from '../../../errors/errors.ts'
import type { Clocks } from '../../../runtime/runtime.ts'
import type { Connection, Script } from '../drivers/connection.ts'
import { addProxyAdvice, toRedisBackendError } from '../errors.ts'
import { createPipelineFunction, listReplies, type ScriptSender } from '../queue/batch.ts'

/** The server checks the timeout of WAIT only periodically, and its reply has to travel. */
const WAIT_TOLERANCE_FACTOR = 1.5

export class ReplicaWaitSender implements ScriptSender {
  readonly pipeline: ScriptSender['pipeline']
  /** Set while calls are in flight. Resolves when the last one and its WAIT have completed. */
  pendingReplicaWait: Promise<void> | undefined
  readonly #dedicatedConnection: ConnectionManager<Connection>
  readonly #requiredReplicaCount: number
  readonly #timeoutMs: number
  readonly #clocks: Clocks
  /** When the calls in flight began or last got a reply, and how long the next one should take. */
  #step = { startedAt: 0, expectedMs: 0 }
  /** The WAIT that is scheduled on a connection but not sent yet. */
  readonly #unsentWaits = new Map<Connection, Promise<unknown>>()
  #hasWaitSucceeded = false

  /** @param server - A dedicated connection, because WAIT blocks all other commands on it. */
  constructor(
    server: ConnectionManager<Connection>,
    replicas: number,
    timeoutMs: number,
    clocks: Clocks,
  ) {
    this.#clocks = clocks
    this.#dedicatedConnection = server
    this.pipeline = createPipelineFunction(server)
    this.#requiredReplicaCount = replicas
    this.#timeoutMs = timeoutMs
  }

  /** What the connection is waiting for. The silence during a WAIT is no sign of a failure. */
  get pendingOperation(): PendingOperation | undefined {
    const { startedAt, expectedMs } = this.#step
    return (
      this.pendingReplicaWait && { elapsedMs: this.#clocks.monotonicMs() - startedAt, expectedMs }
    )
  }

  async run(script: Script, keys: readonly string[], args: readonly string[]): Promise<unknown> {
    let waitResult: Promise<unknown> | undefined
    const recordScriptReply = (): void => this.#startStep(this.#timeoutMs * WAIT_TOLERANCE_FACTOR)
    if (!this.pendingReplicaWait) this.#startStep(0)
    const scriptReply = this.#dedicatedConnection.use((connection) =>
      connection.run(script, keys, args, () => {
        // A second transmission follows a NOSCRIPT reply, and is queued behind the first WAIT.
        if (waitResult) recordScriptReply()
        waitResult = this.#scheduleWait(connection)
      }),
    )
    const completion: Promise<void> = Promise.allSettled([this.pendingReplicaWait, scriptReply])
      .then(() => waitResult)
      .then(() => {
        if (this.pendingReplicaWait === completion) this.pendingReplicaWait = undefined
      })
    this.pendingReplicaWait = completion
    const replies = listReplies(
      await scriptReply.catch((error: unknown) => {
        // A proxy that closes the connection at a WAIT also drops the reply to the script.
        throw waitResult ? this.#explainFailedWait(error) : error
      }),
    )
    recordScriptReply()
    if (!replies.some(replyRequiresReplication)) return replies
    const ackCount = await waitResult
    if (ackCount instanceof Error) throw ackCount
    if (Number(ackCount) >= this.#requiredReplicaCount) return replies
    return replies.map((reply) =>
      replyRequiresReplication(reply)
        ? ['error', this.#createReplicationError(Number(ackCount), reply)]
        : reply,
    )
  }

  #startStep(expectedMs: number): void {
    this.#step = { startedAt: this.#clocks.monotonicMs(), expectedMs }
  }

  /** Schedules a WAIT behind the scripts that the current tick sends on this connection. */
  #scheduleWait(connection: Connection): Promise<unknown> {
    const unsent = this.#unsentWaits.get(connection)
    if (unsent) return unsent
    const scheduled = Promise.resolve().then(() => {
      this.#unsentWaits.delete(connection)
      return this.#sendWait(connection)
    })
    this.#unsentWaits.set(connection, scheduled)
    return scheduled
  }

  /** Resolves with the number of replicas that acknowledged, or with the error. Never rejects. */
  #sendWait(connection: Connection): Promise<unknown> {
    const args = [this.#requiredReplicaCount, this.#timeoutMs].map(String)
    // If the client closes the connection, `use` rejects with the reason for that.
    return this.#dedicatedConnection
      .use(() => connection.sendToPrimaries('WAIT', ...args))
      .then(
        ([count]) => {
          this.#hasWaitSucceeded = true
          this.#startStep(0)
          return count
        },
        (error: unknown) => toRedisBackendError(this.#explainFailedWait(error)),
      )
  }

  /** Removing `replicas` weakens a guarantee, so a server that has answered WAIT gets no advice. */
  #explainFailedWait(error: unknown): unknown {
    return this.#hasWaitSucceeded ? error : addProxyAdvice(error, 'WAIT')
  }

  #createReplicationError(count: number, reply: unknown): BackendError {
    const message =
      `only ${count} of ${this.#requiredReplicaCount} replicas acknowledged the write within ` +
      `${this.#timeoutMs} ms; check the replicas. If the option replicas counts all of them, ` +
      'locks stop after a failover until the old primary has rejoined as a replica'
    // Reply 0 is a release that found no request. NOT_REPLICATED would tell the client that the
    // request existed and was removed. That is unknown, because an earlier attempt may or may not
    // have removed it, so report UNAVAILABLE.
    return new BackendError(reply === 0 ? 'UNAVAILABLE' : 'NOT_REPLICATED', `redis: ${message}`)
  }
}

/** A number is the reply to a release, or the fencing token of a lease from the fast path. */
function replyRequiresReplication(reply: unknown): boolean {
  return (
    typeof reply === 'number' ||
    (Array.isArray(reply) && (reply[0] === 'held' || reply[0] === 'waiting'))
  )
}
