/**
 * The PostgreSQL backend. The queue logic runs in the database (`schema.ts`). Each backend has one
 * connection (`connection.ts`), which sends commands (`batch.ts`) and receives events
 * (`notifications.ts`).
 */

import { ConnectionManager } from '../../backend-kit/connection/connection-manager.ts'
import { errorDiagnostic } from '../../backend-kit/diagnostics.ts'
import { closedError } from '../../backend-kit/errors.ts'
import { inspectMany } from '../../backend-kit/inspect-many.ts'
import { DEFAULT_SCHEMA, getPostgresNamespace } from '../../backend-kit/postgres-namespace.ts'
import { decodeCommandReply, capRetryAfterForPolling } from '../../backend-kit/reply-decoder.ts'
import { toPages } from '../../backend-kit/to-pages.ts'
import type {
  Backend,
  Command,
  Diagnostic,
  BackendEvent,
  CommandResult,
  ConnectionActivity,
  HolderNeeds,
  QueueSnapshot,
  AcquireResult,
  RequestRef,
} from '../../contract.ts'
import { BackendError } from '../../errors/errors.ts'
import type { Log } from '../../log/log.ts'
import { realRuntime, type Runtime } from '../../runtime/runtime.ts'
import { AbandonedStatementGuard } from './abandoned-statements.ts'
import { CommandBatcher } from './batch.ts'
import type { Connection, ResultRow } from './client.ts'
import type { ConnectionOpener } from './connection.ts'
import { diagnose } from './diagnose.ts'
import {
  requiresReconnect,
  isSchemaMissing,
  isRetryableRollback,
  isSerializationFailure,
  isSubscriberError,
  toPostgresBackendError,
} from './errors.ts'
import { buildInstallStatement, installIfMissing } from './install.ts'
import { lowerIsolationLevel } from './isolation.ts'
import { Notifications } from './notifications.ts'
import { FOR_UPDATE_CLAUSE, NO_LOAD_BALANCE_COMMENT, assertWritable } from './primary.ts'
import { PromotionDetector } from './promotion-detector.ts'
import { LIST_PAGE_SIZE } from './schema.ts'

export class PostgresBackend implements Backend {
  readonly kind = 'postgres'

  readonly #schemaName: string
  readonly #qualifier: string
  readonly #connections: ConnectionManager<Connection>
  readonly #notifications: Notifications
  readonly #batcher: CommandBatcher
  readonly #promotions: PromotionDetector
  readonly #abandonedStatements: AbandonedStatementGuard

  constructor(
    open: ConnectionOpener,
    runtime: Runtime = realRuntime,
    log?: Log,
    schemaName: string = DEFAULT_SCHEMA,
  ) {
    this.#schemaName = schemaName
    this.#qualifier = getPostgresNamespace(schemaName).qualifier
    this.#connections = new ConnectionManager(
      runtime,
      async (lost, closing, _slow, lookups) => {
        const onNotification = (channel: string, payload: string): void =>
          this.#notifications.handleNotification(channel, payload)
        try {
          const connection = await open(
            { lookups, onNotification, onLost: (error) => lost(toPostgresBackendError(error)) },
            closing,
          )
          // A pooler accepts a login at once, however long its queue is. That must not win a race.
          if (this.#connections.currentConnection) await connection.query('SELECT 1')
          closing.addEventListener('abort', () => {
            this.#abandonedStatements.handleDisconnect()
            this.#promotions.handleDisconnect()
            this.#notifications.handleDisconnect()
          })
          return connection
        } catch (error) {
          throw toPostgresBackendError(error, this.#schemaName)
        }
      },
      requiresReconnect,
      log,
    )
    this.#notifications = new Notifications(runtime, this.#connections, schemaName)
    this.#abandonedStatements = new AbandonedStatementGuard(this.#notifications.channel)
    this.#promotions = new PromotionDetector(
      (sql, values) => this.#queryWithSchemaInstall(sql, values),
      (event) => this.#notifications.emit(event),
      schemaName,
    )
    this.#batcher = new CommandBatcher(
      (sql, values) => this.#promotions.query(sql, values),
      this.#notifications.channel,
      runtime,
      schemaName,
    )
  }

  execute<C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] {
    const replies = this.#batcher.submit(commands)
    return commands.map(
      (command, index) =>
        this.#decodeReplyAndListenIfWaiting(command, replies[index]!) as Promise<CommandResult<C>>,
    )
  }

  subscribe(listener: (event: BackendEvent) => void): () => void {
    return this.#notifications.subscribe(listener)
  }

  watch(name: string, listener: () => void): () => void {
    return this.#notifications.watch(name, listener)
  }

  announce(name: string): void {
    if (!this.#connections.currentConnection) return
    // A failure is ignored, because watchers also poll.
    this.#query('SELECT pg_notify($1, $2)', [this.#notifications.announcementChannel, name]).catch(
      () => {},
    )
  }

  async *list(prefixes: readonly string[], maxWaiters?: number): AsyncGenerator<QueueSnapshot[]> {
    let cursors = prefixes.map((prefix) => ({ prefix, after: '' }))
    while (cursors.length > 0) {
      // One statement advances all prefixes, most of which usually have no names.
      const columns = cursors.map(
        (_, index) =>
          `${this.#qualifier}list_1($${2 * index + 1}, $${2 * index + 2}) AS page_${index}`,
      )
      const values = cursors.flatMap(({ prefix, after }) => [prefix, after])
      const [row] = await this.#query(`SELECT ${columns.join(', ')}`, values)
      const pages = cursors.map(({ prefix }, index) => ({
        ...(JSON.parse(String(row![`page_${index}`])) as { names: string[]; after: string | null }),
        prefix,
      }))
      const names = pages.flatMap((page) => page.names)
      for (const page of toPages(names, LIST_PAGE_SIZE)) yield inspectMany(this, page, maxWaiters)
      cursors = pages.flatMap(({ prefix, after }) =>
        typeof after === 'string' ? { prefix, after } : [],
      )
    }
  }

  async diagnose(): Promise<readonly Diagnostic[]> {
    const checks = {
      lowerIsolationLevel: () => this.#connections.use(lowerIsolationLevel),
      canReadTimeline: () => this.#promotions.canReadTimeline(),
    }
    const server = await this.#connections.use(async (connection) => connection.server)
    const location = { server, schemaName: this.#schemaName }
    try {
      return await diagnose(this, (sql) => this.#query(sql), this.#notifications, location, checks)
    } catch (error) {
      // A concurrent command that a subscriber refuses ends the connection, and every check on it.
      if (!(error instanceof BackendError && isSubscriberError(error.cause))) throw error
      return [errorDiagnostic('setup', error.message)]
    }
  }

  async checkWritable(): Promise<void> {
    await this.#connections
      .use(assertWritable)
      .catch((error: unknown) => Promise.reject(toPostgresBackendError(error, this.#schemaName)))
  }

  /** The write-ahead log is ordered, so one synchronous commit covers all earlier ones. */
  async flush(): Promise<void> {
    // The name is this client's own, so that closing clients do not wait for each other's row lock.
    const ref = { name: `diagnose:${this.#notifications.channel}`, ownerToken: 'flush' }
    await Promise.all(this.execute([{ op: 'release', ref, retainMs: 0, durable: true }]))
  }

  async close(): Promise<void> {
    this.#notifications.close()
    this.#connections.close(closedError('postgres'))
  }

  resetConnections(): Error {
    const { currentConnection, silentMs } = this.#connections
    const message =
      currentConnection && silentMs === Infinity
        ? 'the server accepted the login, but has answered no statement, as a pooler does if it has no free connection'
        : 'the server did not reply'
    const error = this.#connections.explainSilence(
      new BackendError('UNAVAILABLE', `postgres: ${message}`),
    )
    this.#connections.replaceIfDead({ error })
    return error
  }

  setHolderNeeds({ needsConnection, needsEvents }: HolderNeeds): void {
    this.#connections.isNeededByHolder = needsConnection
    if (needsEvents && this.#connections.currentConnection) this.#notifications.listenForHolders()
  }

  /** The commands for one contended name can be slow while the connection gets replies. */
  getActivity(): ConnectionActivity {
    const { silentMs, slowReply } = this.#connections
    return { silentMs, slowReply }
  }

  /** Like `#queryWithSchemaInstall`, but converts errors to `BackendError`. */
  async #query(sql: string, values?: readonly unknown[]): Promise<readonly ResultRow[]> {
    try {
      return await this.#queryWithSchemaInstall(sql, values)
    } catch (error) {
      throw toPostgresBackendError(error, this.#schemaName)
    }
  }

  /** Runs a SELECT on the primary. If the schema is missing, installs it and retries. */
  #queryWithSchemaInstall(
    statement: string,
    values?: readonly unknown[],
  ): Promise<readonly ResultRow[]> {
    const guard = this.#abandonedStatements
    if (guard.mustCheck)
      return guard
        .check((sql, args) =>
          this.#connections.use((connection) =>
            connection.query(NO_LOAD_BALANCE_COMMENT + sql + FOR_UPDATE_CLAUSE, args),
          ),
        )
        .then(() => this.#queryWithSchemaInstall(statement, values))
    const prefix = NO_LOAD_BALANCE_COMMENT + guard.comment
    const sql = prefix + statement + FOR_UPDATE_CLAUSE
    return this.#connections.use(async (connection) => {
      // A failed statement would abort the application's transaction.
      if (connection.isInSharedTransaction?.()) await installIfMissing(connection, this.#schemaName)
      try {
        return await connection.query(sql, values)
      } catch (error) {
        // A timeout on a blocked row shows that the connection works.
        if (isRetryableRollback(error)) this.#connections.recordReply()
        if (isSerializationFailure(error)) await lowerIsolationLevel(connection)
        if (!isSchemaMissing(error)) throw error
        await connection.query(prefix + buildInstallStatement(this.#schemaName))
        return connection.query(sql, values)
      }
    })
  }

  async #decodeReplyAndListenIfWaiting(
    command: Command,
    reply: Promise<unknown>,
  ): Promise<unknown> {
    if (command.op === 'release')
      await reply.finally(() => this.#notifications.removeWaiter(command.ref))
    const result = decodeCommandReply(command, await reply)
    if (command.op === 'inspect') this.#notifications.listenIfWatched()
    if (command.op !== 'acquire' && command.op !== 'renew') return result
    const ref = command.op === 'acquire' ? command.request : command.ref
    return this.#listenIfWaiting(ref, result as AcquireResult)
  }

  #listenIfWaiting(ref: RequestRef, result: AcquireResult): AcquireResult {
    if (result.status !== 'waiting') {
      this.#notifications.removeWaiter(ref)
      return result
    }
    this.#notifications.addWaiter(ref, result.fencingToken)
    return this.#notifications.isUnavailable ? capRetryAfterForPolling(result) : result
  }
}
