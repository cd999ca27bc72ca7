/**
 * The MySQL and MariaDB backend, implemented as a compare-and-swap store.
 *
 * Each lock name has one row in one table, whose column `value` is the serialized queue. A
 * client reads the row and writes it back with an UPDATE that is conditional on its version. No row
 * lock or transaction stays open, and no lock is tied to a connection. The retry loop is in
 * `store/queue-document.ts`; the SQL is in `statements.ts`.
 */

import type { PoolOptions, ResultSetHeader, RowDataPacket } from 'mysql2/promise'
import { ConnectionManager } from '../../backend-kit/connection/connection-manager.ts'
import type { LookupTracker } from '../../backend-kit/connection/lookup-tracker.ts'
import { closedError } from '../../backend-kit/errors.ts'
import type { Diagnostic, NewServerEvent } from '../../contract.ts'
import { getErrorCode } from '../../errors/error-info.ts'
import { BackendError } from '../../errors/errors.ts'
import type { Log } from '../../log/log.ts'
import { nextLoopIteration } from '../../runtime/next-tick.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { RequestBatcher } from '../../store/batch.ts'
import { listUnexpired, type ScannedName } from '../../store/list-unexpired.ts'
import type { PoolActivity, PooledStore, SummaryUpdate } from '../../store/pooled-store.ts'
import { MAX_CLOCK_SKEW_MS, type ReadResult, type WriteRequest } from '../../store/store.ts'
import { AbandonedThreads } from './abandoned-threads.ts'
import { BatchExecutor } from './batch.ts'
import { BlockedRows, isLockWaitTimeout } from './blocked-rows.ts'
import {
  ConnectionPool,
  MAX_CONNECTIONS,
  type SessionSetting,
  type Statement,
} from './connection.ts'
import { diagnose } from './diagnose.ts'
import {
  isServerError,
  isStaleConnectionError,
  isUnsupportedSql,
  isWriteConflict,
  toMysqlError,
} from './errors.ts'
import { assertGaleraIsSafe } from './galera.ts'
import { NewServerDetector } from './new-server-detector.ts'
import { READ_ONLY_MESSAGE, assertLocksAreReplicated } from './replication.ts'
import {
  isReadOnly,
  REPLICATION_ROLE_TTL_MS,
  type ReplicationRole,
  toReplicationRole,
  UNKNOWN_ROLE,
} from './role.ts'
import {
  type AllowedServers,
  type ReadRow,
  type ServerRow,
  toReadResult,
  toReadServerSql,
  toReadSql,
  toWriteStatement,
  wrapSqlToFailIfKilled,
  toDeleteExpiredSql,
  toNamesFromSql,
  MAX_ATTACHMENTS,
  toReadSummariesSql,
  toUnexpiredNamesSql,
} from './statements.ts'
import {
  assertOwnTable,
  formatCreateTable,
  formatSharedDatabaseWarning,
  formatTable,
  hasOtherTables,
  NO_TABLE_ERROR_CODE,
  type Query,
} from './table.ts'
import { readTopology, type Topology } from './topology.ts'

/**
 * On average, one in this many writes also deletes old rows. The choice is random, because a
 * short-lived process would never reach a counter's threshold.
 */
const WRITES_PER_CLEANUP = 500

const ABANDONED_THREADS_MESSAGE =
  'earlier statements of this client are still running on the server; check SHOW PROCESSLIST for a stalled replica or disk'

export class MysqlStore implements PooledStore {
  readonly kind = 'mysql'
  /**
   * The clock skew to allow for between servers: 0 if there is known to be a single primary.
   * `undefined` until the first read has checked the server's topology.
   */
  maxClockSkewMs?: number
  readonly checksDeadline = true
  readonly #connectionOptions: PoolOptions
  readonly #tableName: string
  /** The table, as statements name it. */
  readonly #table: string
  readonly #log: Log
  readonly #connections: ConnectionManager<ConnectionPool>
  readonly #batcher = new RequestBatcher(
    {
      maxInFlight: MAX_CONNECTIONS,
      read: (name) => this.#readRow(name),
      compareAndSet: (request) => this.#writeRow(request),
      readMany: (names) => this.#readRows(names),
      compareAndSetMany: (requests) => this.#writeRows(requests),
    },
    realRuntime,
  )
  readonly #queryRows: Query = (sql, values) =>
    this.#queryWithTableCreation<RowDataPacket[]>(sql, values)
  readonly #batches: BatchExecutor
  readonly #blockedRows: BlockedRows
  readonly #detector: NewServerDetector
  readonly #abandonedThreads = new AbandonedThreads()
  /** The pool that received the last statement. */
  #poolInUse: ConnectionPool | undefined
  #isCleanupRunning = false
  #disconnectListener = (): void => {}
  #newServerListener = (_event: NewServerEvent): void => {}
  /** `false` if a proxy or a compatible server rejects the columns that identify the server. */
  #identifiesServer = true
  #role: ReplicationRole = UNKNOWN_ROLE
  #lastReadOnlyDisconnectAt = -Infinity
  #topology: Topology | undefined
  /**
   * The pending or passed check that this Galera node replicates locks and needs a quorum. The
   * check writes, so it runs before the first write, not the first read.
   */
  #galeraCheck: Promise<void> | undefined

  constructor(options: PoolOptions, tableName: string, timeoutMs: number, log: Log) {
    this.#connectionOptions = options
    this.#tableName = tableName
    this.#table = formatTable(tableName)
    this.#batches = new BatchExecutor({
      table: this.#table,
      query: (sql, values) => this.#queryWithTableCreation(sql, values),
      getPool: () => this.#connections.currentConnection,
    })
    this.#detector = new NewServerDetector({
      table: this.#table,
      query: this.#queryRows,
      readServer: () => this.#readServer(),
      readTopology: () => readTopology(this.#queryRows),
      emit: (event) => this.#newServerListener(event),
    })
    this.#log = log
    this.#blockedRows = new BlockedRows(timeoutMs)
    this.#connections = new ConnectionManager(
      realRuntime,
      (onLost, closing, _onSlow, lookups) => this.#openPool(options, onLost, closing, lookups),
      undefined,
      log,
    )
  }

  onDisconnect(listener: (mayHaveLostWrites: boolean) => void): void {
    this.#disconnectListener = () => {
      this.#detector.handleDisconnect()
      listener(true)
    }
  }

  onNewServer(listener: (event: NewServerEvent) => void): void {
    this.#newServerListener = listener
  }

  read(name: string): Promise<ReadResult> {
    return this.#batcher.read(name)
  }

  /** Absent on a writable server outside a cluster, whose plain reads are consistent. */
  get readConsistent(): PooledStore['readConsistent'] {
    const setting = this.#topology?.consistentReadSetting
    if (!setting && !this.#role.isReadOnly) return undefined
    return async (name) => {
      const result = await this.#readRow(name, setting)
      // A replica cannot tell how far it lags.
      this.#assertWritable()
      return result
    }
  }

  async readSummaries(
    names: readonly string[],
    wantsDocuments = true,
  ): Promise<Map<string, SummaryUpdate>> {
    const rows = await this.#queryWithTableCreation<RowDataPacket[]>(
      toReadSummariesSql(this.#table, wantsDocuments && names.length <= MAX_ATTACHMENTS),
      [names.map((name) => Buffer.from(name))],
    )
    return new Map(
      rows.map(({ name, summary, version, value }) => [
        String(name),
        { summary: String(summary), document: value ? { version, value } : undefined },
      ]),
    )
  }

  compareAndSet(request: WriteRequest): Promise<boolean> {
    return this.#batcher.compareAndSet(request)
  }

  list(prefix: string): AsyncIterable<readonly string[]> {
    return listUnexpired(
      {
        readUnexpired: (limit) => this.#readUnexpiredNames(limit),
        readFrom: (start, limit) => this.#readNamesFrom(start, limit),
      },
      prefix,
    )
  }

  async #readUnexpiredNames(limit: number): Promise<string[]> {
    const rows = await this.#queryRows(toUnexpiredNamesSql(this.#table), [limit])
    return rows.map((row) => String(row['name']))
  }

  async #readNamesFrom(start: string, limit: number): Promise<ScannedName[]> {
    const rows = await this.#queryRows(toNamesFromSql(this.#table), [Buffer.from(start), limit])
    return rows.map((row) => ({
      name: String(row['name']),
      isExpired: Number(row['isExpired']) === 1,
    }))
  }

  diagnose(): Promise<Diagnostic[]> {
    const seesRestarts = this.#identifiesServer && this.#topology !== undefined
    return diagnose(this.#queryRows, this.#tableName, this.#connectionOptions, seesRestarts)
  }

  async checkWritable(): Promise<void> {
    // Each read updates the role.
    await this.#readRow('diagnose:')
    this.#assertWritable()
  }

  getPoolActivity(): PoolActivity {
    return { requests: this.#connections.currentConnection?.listRunningStatements() }
  }

  reconnect(): Error {
    const reason = this.#abandonedThreads.isOverLimit
      ? ABANDONED_THREADS_MESSAGE
      : 'the server did not reply'
    const error = this.#connections.explainSilence(
      new BackendError('UNAVAILABLE', `mysql: ${reason}`),
    )
    // The queue would otherwise move to the new pool, and could block that too.
    this.#connections.replaceIfDead({ error, onDead: () => this.#batcher.rejectQueued(error) })
    return error
  }

  async close(): Promise<void> {
    this.#connections.currentConnection?.endIdleConnections()
    // Give idle connections one tick to close gracefully. Then destroy the rest, because the server
    // may be unresponsive.
    await new Promise<void>(nextLoopIteration)
    this.#batcher.rejectQueued(closedError('mysql'))
    this.#connections.close(closedError('mysql'))
  }

  async #readRow(name: string, setting?: SessionSetting): Promise<ReadResult> {
    if (this.maxClockSkewMs === undefined) await this.#checkTopologyAndSetClockSkew()
    const sentAt = realRuntime.monotonicMs()
    const row = await this.#selectRow(name, setting, this.#identifiesServer)
    if (this.#mustCheckServer(row)) await this.#detector.check(row, this.#topology)
    this.#role = toReplicationRole(row, sentAt)
    return toReadResult(row, row)
  }

  async #selectRow(
    name: string,
    setting: SessionSetting | undefined,
    identifiesServer: boolean,
  ): Promise<ReadRow> {
    try {
      const sql = toReadSql(this.#table, identifiesServer)
      const [row] = await this.#queryRow<RowDataPacket[]>(name, sql, [Buffer.from(name)], setting)
      this.#identifiesServer &&= identifiesServer
      return row as ReadRow
    } catch (thrown) {
      if (isWriteConflict(thrown)) return this.#selectRow(name, setting, identifiesServer)
      if (identifiesServer && isUnsupportedSql(thrown)) return this.#selectRow(name, setting, false)
      throw thrown
    }
  }

  async #readRows(names: readonly string[]): Promise<ReadResult[] | undefined> {
    if (this.maxClockSkewMs === undefined) await this.#checkTopologyAndSetClockSkew()
    if (!(await this.#batches.isSupported())) return undefined
    const sentAt = realRuntime.monotonicMs()
    const { serverRow, results } = await this.#batches.read(names)
    if (this.#mustCheckServer(serverRow)) await this.#detector.check(serverRow, this.#topology)
    this.#role = toReplicationRole(serverRow, sentAt)
    return results
  }

  async #readServer(): Promise<ServerRow> {
    const [row] = await this.#queryWithTableCreation<RowDataPacket[]>(toReadServerSql(this.#table))
    if (isReadOnly(row as ServerRow)) throw this.#disconnectFromReadOnlyServer()
    return row as ServerRow
  }

  #mustCheckServer(row: ServerRow): boolean {
    return this.#identifiesServer && !this.#detector.confirm(row) && !isReadOnly(row)
  }

  /** A replica that replayed a statement would fail a condition on the server, and skip the write. */
  get #allowedServers(): AllowedServers {
    if (this.#role.logsStatements || !this.#identifiesServer) return undefined
    return this.#detector.allowedServers
  }

  async #writeRow(request: WriteRequest): Promise<boolean> {
    const { isSemiSyncMariadb, trustedUntil } = this.#role
    this.#assertWritable()
    // If the last check of `read_only` is too old, report a conflict for a write that skipped its
    // read. The caller then reads, which checks `read_only` again.
    if (request.deadlineAt !== undefined && realRuntime.monotonicMs() > trustedUntil) return false
    try {
      await this.#prepareWrites(1)
      const [sql, values] = toWriteStatement(this.#table, request, this.#allowedServers)
      const { affectedRows } = await this.#queryRow<ResultSetHeader>(
        request.name,
        isSemiSyncMariadb ? wrapSqlToFailIfKilled(sql) : sql,
        values,
      )
      return affectedRows === 1
    } catch (thrown) {
      if (isWriteConflict(thrown)) return false
      throw thrown
    }
  }

  async #writeRows(requests: readonly WriteRequest[]): Promise<boolean[] | undefined> {
    if (this.#role.logsStatements || !(await this.#batches.isSupported())) return undefined
    // If the last check of `read_only` is too old, one read repeats it for the whole batch.
    if (realRuntime.monotonicMs() > this.#role.trustedUntil) await this.#readRows([''])
    // A replica that replayed the statement would skip other rows than this server does.
    if (this.#role.logsStatements) return undefined
    this.#assertWritable()
    try {
      await this.#prepareWrites(requests.length)
      return await this.#batches.write(requests, this.#allowedServers, this.#role.isSemiSyncMariadb)
    } catch (thrown) {
      // The server has rolled back the whole statement, and does not say because of which row.
      if (isWriteConflict(thrown) || isLockWaitTimeout(thrown)) return undefined
      throw thrown
    }
  }

  /**
   * Enforces `read_only` in the client, because an administrator's account is exempt from it and
   * would keep locking on a demoted primary. The SQL write cannot test `@@read_only` itself,
   * because a read-only replica that replays the statement would skip the write.
   */
  #assertWritable(): void {
    if (this.#role.isReadOnly) throw this.#disconnectFromReadOnlyServer()
  }

  async #prepareWrites(writeCount: number): Promise<void> {
    if (this.#topology?.isGalera) await this.#checkGalera()
    await this.#detector.saveMarker()
    if (realRuntime.random() < writeCount / WRITES_PER_CLEANUP) void this.#deleteExpiredRows()
  }

  async #openPool(
    connectionOptions: PoolOptions,
    onLost: (error: BackendError) => void,
    closing: AbortSignal,
    lookups: LookupTracker,
  ): Promise<ConnectionPool> {
    const pool = await ConnectionPool.open({
      connectionOptions,
      lookups,
      closing,
      toBackendError: toMysqlError,
      // Discard the connection after a client-side error, because a late reply could be mistaken
      // for the reply to the next statement.
      isFatalError: (error) => !isServerError(error) || isStaleConnectionError(error),
      onDisconnect: (remainingCount, error) => {
        if (remainingCount === 0) onLost(toMysqlError(error))
        else this.#disconnectListener()
      },
      onAbandon: (statements) => {
        this.#abandonedThreads.add(statements)
        // These statements may have been waiting for a row lock. If so, their retries would occupy
        // the next pool too.
        for (const { statement } of statements)
          if (statement.name !== undefined) this.#blockedRows.add(statement.name)
      },
    }).catch((thrown: unknown) => Promise.reject(toMysqlError(thrown)))
    // A silent pool is abandoned as soon as this one is ready, so its threads count already.
    this.#abandonedThreads.add(this.#connections.currentConnection?.runningStatements ?? [])
    await this.#abandonedThreads.waitUntilWithinLimit(pool, closing)
    await assertOwnTable(pool, this.#tableName).catch((thrown: unknown) =>
      Promise.reject(toMysqlError(thrown, this.#tableName)),
    )
    closing.addEventListener('abort', () => {
      // Only the pool in use is reported, not one whose set-up was superseded. Waiting for a
      // microtask lets the connection manager finish the disconnect first.
      if (this.#poolInUse === pool) void Promise.resolve().then(this.#disconnectListener)
    })
    return pool
  }

  /** Deletes old rows in the background, because the statement may have to wait for a row lock. */
  async #deleteExpiredRows(): Promise<void> {
    if (this.#isCleanupRunning) return
    this.#isCleanupRunning = true
    try {
      await this.#blockedRows.runSerially((expectedWaitMs) =>
        this.#send({ sql: toDeleteExpiredSql(this.#table), values: [], expectedWaitMs }),
      )
    } catch {
      // Old rows cost only space, and a later cleanup deletes them.
    }
    this.#isCleanupRunning = false
  }

  /**
   * Drops the connections to a read-only server, because its address may lead to the new primary by
   * now, and returns the error to throw. Disconnects are rate-limited: holders renew after each
   * one, so disconnecting after every failed write would be a busy loop.
   */
  #disconnectFromReadOnlyServer(): BackendError {
    const error = new BackendError('UNAVAILABLE', `mysql: ${READ_ONLY_MESSAGE}`)
    const now = realRuntime.monotonicMs()
    if (now - this.#lastReadOnlyDisconnectAt >= REPLICATION_ROLE_TTL_MS) {
      this.#lastReadOnlyDisconnectAt = now
      this.#connections.reset(error)
    }
    return error
  }

  /**
   * Detects the replication topology, and sets `maxClockSkewMs` to 0 if there is a single primary.
   * Throws if the server replicates synchronously but its binary log excludes the locks.
   */
  async #checkTopologyAndSetClockSkew(): Promise<void> {
    const topology = await readTopology(this.#queryRows)
    // Check binary log filters only if synchronous replication is in use. A standalone server may
    // filter its binary log for backups without losing any locks.
    if (topology?.isSynchronous) await assertLocksAreReplicated(this.#queryRows)
    this.#topology = topology
    this.maxClockSkewMs = (topology?.isMultiPrimary ?? true) ? MAX_CLOCK_SKEW_MS : 0
  }

  #checkGalera(): Promise<void> {
    this.#galeraCheck ??= assertGaleraIsSafe(this.#queryRows, this.#table).catch(
      (thrown: unknown) => {
        this.#galeraCheck = undefined
        throw thrown
      },
    )
    return this.#galeraCheck
  }

  /** Runs a statement that locks the row of `name`. */
  #queryRow<T extends RowDataPacket[] | ResultSetHeader>(
    name: string,
    sql: string,
    values: unknown[],
    setting?: SessionSetting,
  ): Promise<T> {
    return this.#blockedRows.run(name, (expectedWaitMs) =>
      this.#queryWithTableCreation<T>(sql, values, { name, expectedWaitMs, setting }),
    )
  }

  async #queryWithTableCreation<T extends RowDataPacket[] | ResultSetHeader>(
    sql: string,
    values: unknown[] = [],
    options?: Omit<Statement, 'sql' | 'values'>,
  ): Promise<T> {
    const statement = { sql, values, ...options }
    try {
      return await this.#send<T>(statement)
    } catch (thrown) {
      if (getErrorCode(thrown) !== NO_TABLE_ERROR_CODE) throw toMysqlError(thrown, this.#tableName)
    }
    try {
      const { warningStatus } = await this.#send<ResultSetHeader>({
        sql: formatCreateTable(this.#tableName),
        values: [],
      })
      // `CREATE TABLE IF NOT EXISTS` raises no SQL warning only if it created the table. Report the
      // shared database only in that case, so that the operator is told once, not on every cron
      // run.
      if (warningStatus === 0 && (await hasOtherTables(this.#queryRows, this.#tableName)))
        this.#log.warn('SHARED_DATABASE', `mysql: ${formatSharedDatabaseWarning(this.#tableName)}`)
      return await this.#send<T>(statement)
    } catch (thrown) {
      throw toMysqlError(thrown, this.#tableName)
    }
  }

  async #send<T>(statement: Statement): Promise<T> {
    try {
      return await this.#connections.use((pool) => {
        this.#poolInUse = pool
        return pool.query<T>(statement)
      })
    } catch (thrown) {
      // Once a request has succeeded, treat a stale connection as transient, because a password
      // rotation or a failover may be in progress.
      if (!this.#connections.hasRequestSucceeded || !isStaleConnectionError(thrown)) throw thrown
      throw new BackendError('UNAVAILABLE', toMysqlError(thrown).message, { cause: thrown })
    }
  }
}
