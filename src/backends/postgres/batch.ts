/**
 * Batches commands into calls of the SQL functions in `schema.ts`. One call is in flight at a time,
 * and commands that arrive meanwhile go into the next one. A contended lock therefore cannot
 * exhaust a pool, and many commands share one disk flush.
 */

import { getPostgresNamespace } from '../../backend-kit/postgres-namespace.ts'
import { toMicros } from '../../backend-kit/reply-decoder.ts'
import { getQueueName, throwUnknownCommand } from '../../command.ts'
import type { Command, Op } from '../../contract.ts'
import type { Clocks } from '../../runtime/runtime.ts'
import type { Connection } from './client.ts'
import { isServerError, isRetryableRollback, toPostgresBackendError } from './errors.ts'

/**
 * The limits of one call. Excess commands go into the next call. The limit per name keeps a renewal
 * from waiting behind a thousand `acquire` commands for another lock.
 */
const MAX_BATCH_SIZE = 500
const MAX_COMMANDS_PER_NAME = 50
/** A command fails once the server has rolled it back this many times. */
const MAX_RETRIES = 20

/** A command in the JSON format of the SQL functions. */
interface CommandJson {
  readonly op: Op
  readonly [field: string]: unknown
}

interface PendingCommand {
  readonly name: string
  readonly command: CommandJson
  readonly resolve: (reply: unknown) => void
  readonly reject: (error: unknown) => void
  retryCount: number
}

export class CommandBatcher {
  readonly #query: Connection['query']
  readonly #notifyChannel: string
  readonly #localClocks: Clocks
  readonly #schemaName: string
  readonly #qualifier: string
  readonly #callByOp: Partial<Record<Op, string>> = {}
  #pending: PendingCommand[] = []
  #isSending = false
  /** Whether the last batch was the retry of a single name. */
  #wasLastBatchIsolated = false

  /**
   * @param query - Runs one SELECT, to which it may append columns.
   * @param channel - The NOTIFY channel for events about this client's requests.
   */
  constructor(query: Connection['query'], channel: string, clocks: Clocks, schemaName: string) {
    this.#query = query
    this.#notifyChannel = channel
    this.#localClocks = clocks
    this.#schemaName = schemaName
    this.#qualifier = getPostgresNamespace(schemaName).qualifier
  }

  /** Queues the commands, and returns one promise of the undecoded reply for each. */
  submit(commands: readonly Command[]): Promise<unknown>[] {
    const replies = commands.map((command) =>
      this.#enqueue(getQueueName(command), toCommandJson(command, this.#notifyChannel)),
    )
    void this.#drain()
    return replies
  }

  #enqueue(name: string, command: CommandJson): Promise<unknown> {
    return new Promise((resolve, reject) => {
      this.#pending.push({ name, command, resolve, reject, retryCount: 0 })
    })
  }

  async #drain(): Promise<void> {
    if (this.#isSending) return
    this.#isSending = true
    while (this.#pending.length > 0) {
      const batch = this.#takeBatch()
      const toRetry = await this.#sendBatch(batch)
      if (toRetry.length === 0) continue
      for (const pending of toRetry) pending.retryCount += 1
      // Retry after the commands for other names, but keep the order within each name.
      const names = new Set(toRetry.map(({ name }) => name))
      const isRetriedName = ({ name }: PendingCommand): boolean => names.has(name)
      this.#pending = [
        ...this.#pending.filter((pending) => !isRetriedName(pending)),
        ...toRetry,
        ...this.#pending.filter(isRetriedName),
      ]
    }
    this.#isSending = false
  }

  /** Removes the commands of the next call from the pending list. */
  #takeBatch(): readonly PendingCommand[] {
    /**
     * Lock names with a command that is being retried, because the lock's row was locked or the
     * command may have made a batch fail. Each of these names is sent in a batch of its own.
     */
    const isolatedNames = new Set(
      this.#pending.filter(({ retryCount }) => retryCount > 0).map(({ name }) => name),
    )
    // A retry may wait for a blocked row. Alternate between retries and the other commands, so that
    // these wait for one row at most, however many are blocked.
    const isRegular = ({ name }: PendingCommand): boolean => !isolatedNames.has(name)
    const [oldest] = this.#pending as [PendingCommand]
    const first = (this.#wasLastBatchIsolated && this.#pending.find(isRegular)) || oldest
    this.#wasLastBatchIsolated = !isRegular(first)
    const counts = new Map<string, number>()
    const batch: PendingCommand[] = []
    const rest: PendingCommand[] = []
    for (const pending of this.#pending) {
      const count = counts.get(pending.name) ?? 0
      counts.set(pending.name, count + 1)
      const isAllowed = isRegular(first) ? isRegular(pending) : pending.name === first.name
      const fitsBatch = isAllowed && count < MAX_COMMANDS_PER_NAME && batch.length < MAX_BATCH_SIZE
      if (fitsBatch) batch.push(pending)
      else rest.push(pending)
    }
    this.#pending = rest
    return batch
  }

  /**
   * Sends one batch, and returns the commands that were definitely not applied and need a retry.
   */
  async #sendBatch(batch: readonly PendingCommand[]): Promise<readonly PendingCommand[]> {
    const byName = Map.groupBy(batch, ({ name }) => name)
    // All clients sort the names, so that concurrent inserts of new names cannot deadlock.
    const names = [...byName.keys()].sort()
    try {
      const replies =
        batch.length === 1
          ? [[await this.#executeOne(batch[0]!)]]
          : await this.#executeMany(byName, names, names.length === 1 && !batch.every(isNewPoll))
      return names.flatMap((name, index) => {
        const repliesForName = replies[index]
        const commands = byName.get(name)!
        if (!repliesForName) return commands
        for (const [position, { resolve }] of commands.entries()) resolve(repliesForName[position])
        return []
      })
    } catch (error) {
      // Retry a transient rollback up to `MAX_RETRIES` times. After any other server error, retry
      // each lock name separately, so that only the name that caused the error fails.
      const shouldRetry = isRetryableRollback(error)
        ? batch[0]!.retryCount < MAX_RETRIES
        : names.length > 1 && isServerError(error)
      if (shouldRetry) return batch
      for (const { reject } of batch) reject(toPostgresBackendError(error, this.#schemaName))
      return []
    }
  }

  /** Without JSON and the loop over it, a command takes a sixth less of the server's time. */
  #executeOne({ name, command }: PendingCommand): Promise<unknown> {
    const call = (this.#callByOp[command.op] ??= formatCommandCall(command))
    return this.#call(call, [name, ...Object.values(command).map((value) => value ?? null)])
  }

  /** Returns the replies for each name, or `null` for a name whose row was locked. */
  #executeMany(
    byName: ReadonlyMap<string, readonly PendingCommand[]>,
    names: readonly string[],
    waitsForRow: boolean,
  ): Promise<(readonly unknown[] | null)[]> {
    const items = names.map((name) => ({
      name,
      commands: byName.get(name)!.map(({ command }) => command),
    }))
    return this.#call('execute_1($2, $3, $1)', [JSON.stringify(items), waitsForRow])
  }

  /** `$1` is this client's time. The process ID tells the connection that it has no pooler. */
  async #call<T>(call: string, values: readonly unknown[]): Promise<T> {
    const sql = `SELECT ${this.#qualifier}${call} AS replies, pg_backend_pid() AS pid`
    const [row] = await this.#query(sql, [toMicros(this.#localClocks.wallMs()), ...values])
    return JSON.parse(String(row!['replies'])) as T
  }
}

function formatCommandCall(command: CommandJson): string {
  const parameters = Object.keys(command).map((field, index) => `${field} => $${index + 3}`)
  return `command_1($2, $1, ${parameters.join(', ')})::text`
}

/** A batch of polls can avoid the name's row only if it promises not to wait for that row. */
function isNewPoll({ command, retryCount }: PendingCommand): boolean {
  return command.op === 'renew' && command['fencing_token'] === undefined && retryCount === 0
}

/** Converts a command for the SQL functions. All commands of one kind have the same fields. */
function toCommandJson(command: Command, channel: string): CommandJson {
  const { op } = command
  switch (op) {
    case 'acquire': {
      const {
        ownerToken,
        weight,
        capacity,
        ttlMs,
        waiterTtlMs,
        claimTimeoutMs = 0,
        blocking,
        metadata,
      } = command.request
      return {
        op,
        owner_token: ownerToken,
        weight,
        capacity,
        ttl_us: toMicros(ttlMs),
        waiter_ttl_us: toMicros(waiterTtlMs),
        claim_timeout_us: toMicros(claimTimeoutMs),
        blocking,
        channel,
        metadata,
      }
    }
    case 'renew':
      return {
        op,
        owner_token: command.ref.ownerToken,
        fencing_token: command.ref.fencingToken,
        ttl_us: toMicros(command.ttlMs),
      }
    case 'release': {
      const { ref, retainMs, tombstone = false, durable = false } = command
      return {
        op,
        owner_token: ref.ownerToken,
        retain_us: toMicros(retainMs),
        tombstone,
        durable,
      }
    }
    case 'inspect': {
      const { maxWaiters, linearizable, holder, retainedToken } = command
      const fencingToken = holder?.fencingToken ?? retainedToken
      return { op, max_waiters: maxWaiters, linearizable, fencing_token: fencingToken }
    }
    case 'forceRelease':
      return { op, fencing_token: command.fencingToken, retain_us: toMicros(command.retainMs ?? 0) }
    default:
      return throwUnknownCommand(command)
  }
}
