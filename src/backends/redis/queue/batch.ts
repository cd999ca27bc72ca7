/**
 * Sends commands to the server, as one call of the script (`queue.lua`) for each lock name. The
 * calls of one batch are pipelined.
 *
 * A call never spans two names. Sharding proxies such as twemproxy and Envoy route a script by its
 * first key, so the second lock would be granted on the wrong shard. A client cannot rule such a
 * proxy out: it may forward `INFO`, and it may gain a shard while the connection is open.
 */

import type { ConnectionManager } from '../../../backend-kit/connection/connection-manager.ts'
import { toMicros } from '../../../backend-kit/reply-decoder.ts'
import { getQueueName, throwUnknownCommand } from '../../../command.ts'
import type { Command, LockRequest } from '../../../contract.ts'
import type { Clocks } from '../../../runtime/runtime.ts'
import type { Connection, RunScript, Script } from '../drivers/connection.ts'
import { toRedisBackendError } from '../errors.ts'
import type { KeyBuilder } from './keys.ts'
import type { ScriptVariants } from './script.ts'

/** The maximum number of commands per script call. A running script blocks the server. */
const MAX_COMMANDS_PER_CALL = 500

/** Sends calls of the script over the current connection. */
export interface ScriptSender {
  /** Set while the connection is blocked by WAIT. Resolves when it is usable again. */
  readonly pendingReplicaWait?: Promise<void> | undefined
  readonly run: RunScript
  /** Calls `send`, and writes all scripts that it runs to the socket together. */
  pipeline(send: () => void): void
}

/** Turns the script's reply to a command into its result. */
type DecodeReply = (command: Command, reply: unknown) => unknown

interface PendingCommand {
  readonly command: Command
  readonly resolve: (result: unknown) => void
  readonly reject: (error: unknown) => void
}

interface EncodedOwner {
  readonly metadata: string | undefined
  readonly shortRetention: true | undefined
  readonly json: string
}

/** Groups commands by lock name, and sends each group as a call of the script. */
export class BatchSender {
  readonly #sender: ScriptSender
  readonly #scripts: ScriptVariants
  readonly #keyBuilder: KeyBuilder
  readonly #inboxChannel: string
  readonly #localClocks: Clocks
  readonly #decodeReply: DecodeReply
  /**
   * Caches the last request metadata and its JSON encoding, because an application nearly always
   * sends the same metadata with every `acquire`.
   */
  #cachedOwnerJson: EncodedOwner | undefined
  /** Unsent commands. They accumulate while a Redis WAIT command blocks the connection. */
  #pending: PendingCommand[] = []

  /** @param inbox - The channel on which the server publishes events about our requests. */
  constructor(
    sender: ScriptSender,
    scripts: ScriptVariants,
    keyBuilder: KeyBuilder,
    inbox: string,
    clocks: Clocks,
    decodeReply: DecodeReply,
  ) {
    this.#sender = sender
    this.#scripts = scripts
    this.#keyBuilder = keyBuilder
    this.#inboxChannel = inbox
    this.#localClocks = clocks
    this.#decodeReply = decodeReply
  }

  /** Sends the commands, and returns one promise of the result for each. */
  send(commands: readonly Command[]): Promise<unknown>[] {
    const replies = commands.map(
      (command) =>
        new Promise((resolve, reject) => this.#pending.push({ command, resolve, reject })),
    )
    this.#flush()
    return replies
  }

  /** Runs another script with one key on the same connection, and returns its only reply. */
  async runScript(script: Script, key: string, args: readonly string[]): Promise<unknown> {
    const [reply] = await this.#sender
      .run(script, [key], args)
      .then(listReplies, (cause: unknown) => [['error', cause]])
    if (isFailedBatchEntry(reply)) throw toRedisBackendError(reply[1])
    return reply
  }

  #flush(): void {
    const { pendingReplicaWait } = this.#sender
    if (pendingReplicaWait) return void pendingReplicaWait.then(() => this.#flush())
    const pending = this.#pending
    this.#pending = []
    const single = pending.length === 1 ? pending[0] : undefined
    if (single) this.#callScript(getQueueName(single.command), pending)
    else this.#sender.pipeline(() => this.#callForEachName(pending))
  }

  #callForEachName(pending: readonly PendingCommand[]): void {
    for (const [name, group] of Map.groupBy(pending, ({ command }) => getQueueName(command)))
      for (let offset = 0; offset < group.length; offset += MAX_COMMANDS_PER_CALL)
        this.#callScript(name, group.slice(offset, offset + MAX_COMMANDS_PER_CALL))
  }

  /** Encodes a command for `queue.lua`, one argument per line. Trailing defaults are omitted. */
  #encodeCommand(command: Command): string {
    switch (command.op) {
      case 'acquire': {
        const { ttlMs, weight, capacity } = command.request
        const { blocking, waiterTtlMs, claimTimeoutMs = 0 } = command.request
        const owner = this.#encodeOwner(command.request)
        const waiting = blocking ? `${toMicros(waiterTtlMs)}\n${toMicros(claimTimeoutMs)}` : '0\n0'
        return `acquire\n${toMicros(ttlMs)}\n${weight}\n${capacity}\n${owner}\n${waiting}`
      }
      case 'renew':
        return `renew\n${toMicros(command.ttlMs)}`
      case 'release': {
        const { retainMs, tombstone = false, durable = false } = command
        if (tombstone) return `release\n${toMicros(retainMs)}\n1`
        return retainMs > 0 || durable ? `release\n${toMicros(retainMs)}` : 'release'
      }
      case 'forceRelease':
        if (!command.retainMs) return `forceRelease\n${command.fencingToken}`
        return `forceRelease\n${command.fencingToken}\n${toMicros(command.retainMs)}`
      case 'inspect':
        if (command.linearizable)
          return `inspect\n${command.maxWaiters ?? Number.MAX_SAFE_INTEGER}\n1`
        return command.maxWaiters === undefined ? 'inspect' : `inspect\n${command.maxWaiters}`
      default:
        return throwUnknownCommand(command)
    }
  }

  /** Returns the JSON that the script stores as a request's `ownerJson`. */
  #encodeOwner({ metadata, shortRetention }: LockRequest): string {
    const cached = this.#cachedOwnerJson
    if (cached && cached.metadata === metadata && cached.shortRetention === shortRetention)
      return cached.json
    // The flag comes first, where the script finds it without parsing the JSON.
    const json = JSON.stringify({ shortRetention, metadata, inbox: this.#inboxChannel })
    this.#cachedOwnerJson = { metadata, shortRetention, json }
    return json
  }

  #callScript(
    name: string,
    batch: readonly PendingCommand[],
    script = batch.every(isRoutine) ? this.#scripts.routine : this.#scripts.standard,
  ): void {
    const args = [String(toMicros(this.#localClocks.wallMs()))]
    for (const { command } of batch) args.push(getOwnerToken(command), this.#encodeCommand(command))
    this.#sender.run(script, this.#keyBuilder.getKeys(name), args).then(
      (reply) => {
        const replies = listReplies(reply)
        batch.forEach((pending, index) => this.#settle(pending, replies[index]))
      },
      (cause: unknown) => {
        const error = toRedisBackendError(cause)
        // At `maxmemory`, no command was applied. All but `acquire` can still succeed with the
        // `allowOom` variant of the script.
        const isOutOfMemory = error.code === 'STORE_FULL' && script !== this.#scripts.allowOom
        const retryable = isOutOfMemory
          ? batch.filter(({ command }) => command.op !== 'acquire')
          : []
        for (const pending of batch) if (!retryable.includes(pending)) pending.reject(error)
        if (retryable.length > 0) this.#callScript(name, retryable, this.#scripts.allowOom)
      },
    )
  }

  #settle({ command, resolve, reject }: PendingCommand, reply: unknown): void {
    if (isFailedBatchEntry(reply)) return reject(toRedisBackendError(reply[1]))
    try {
      resolve(this.#decodeReply(command, expandBareReply(command, reply)))
    } catch (error) {
      reject(error)
    }
  }
}

function isRoutine({ command: { op } }: PendingCommand): boolean {
  return op === 'renew' || op === 'inspect'
}

function getOwnerToken(command: Command): string {
  if (command.op === 'acquire') return command.request.ownerToken
  // See RETAINED_PREFIX in `queue.lua`.
  if (command.op === 'inspect' && command.retainedToken) return `retained:${command.retainedToken}`
  if (command.op === 'inspect') return command.holder?.ownerToken ?? ''
  return command.op === 'forceRelease' ? '' : command.ref.ownerToken
}

/** Returns one reply for each command of a call. The script's fast path returns a bare integer. */
export function listReplies(reply: unknown): readonly unknown[] {
  if (typeof reply === 'number') return [reply]
  return Array.isArray(reply) ? reply : []
}

/** Expands the fencing token with which the fast path grants or renews a lease. */
function expandBareReply(command: Command, reply: unknown): unknown {
  if (typeof reply !== 'number') return reply
  if (command.op === 'acquire') return ['held', reply, toMicros(command.request.ttlMs)]
  return command.op === 'renew' ? ['held', reply, toMicros(command.ttlMs)] : reply
}

/** Whether a reply reports the failure of a single command within a batch. */
function isFailedBatchEntry(reply: unknown): reply is readonly ['error', unknown] {
  return Array.isArray(reply) && reply[0] === 'error'
}

/** Returns the `pipeline` method of a sender that uses the connections of `server`. */
export function createPipelineFunction(
  server: ConnectionManager<Connection>,
): ScriptSender['pipeline'] {
  return (send) =>
    server.currentConnection?.pipeline ? server.currentConnection.pipeline(send) : send()
}
