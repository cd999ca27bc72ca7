/** Reads and writes the rows of several lock names with one statement. */

import type { ResultSetHeader, RowDataPacket } from 'mysql2/promise'
import { BackendError } from '../../errors/errors.ts'
import type { ReadResult, WriteRequest } from '../../store/store.ts'
import { IDENTIFY_SERVER_SQL, isBatchingVersion } from './batch-support.ts'
import type { ConnectionPool } from './connection.ts'
import {
  type AllowedServers,
  decodeWrittenMask,
  type ReadRow,
  toBatchInsert,
  toBatchReadSql,
  toBatchUpdate,
  toReadResult,
  wrapSqlToFailIfKilled,
} from './statements.ts'

/** Returns what the reply to a write would say if it were not part of a compound statement. */
const SELECT_WRITE_RESULT_SQL = 'SELECT ROW_COUNT() AS affectedRows, LAST_INSERT_ID() AS insertId'

type WriteResult = Pick<ResultSetHeader, 'affectedRows' | 'insertId'>

export interface BatchExecutorDeps {
  /** The result of `formatTable`. */
  readonly table: string
  query<T extends RowDataPacket[] | ResultSetHeader>(sql: string, values?: unknown[]): Promise<T>
  /** Returns the current pool, if there is one. */
  getPool(): ConnectionPool | undefined
}

export class BatchExecutor {
  readonly #deps: BatchExecutorDeps
  /** Whether the server of each pool that has been checked accepts batches. */
  readonly #batchSupport = new WeakMap<ConnectionPool, boolean>()

  constructor(deps: BatchExecutorDeps) {
    this.#deps = deps
  }

  /** Returns one result for each name, and the row that describes the server. */
  async read(
    names: readonly string[],
  ): Promise<{ readonly results: ReadResult[]; readonly serverRow: ReadRow }> {
    const keys = names.map((name) => Buffer.from(name))
    const rows = await this.#deps.query<RowDataPacket[]>(toBatchReadSql(this.#deps.table), [keys])
    const rowsByKey = new Map(
      rows.map((row) => [(row['name'] as Buffer | null)?.toString('latin1'), row as ReadRow]),
    )
    const serverRow = rowsByKey.get(undefined) as ReadRow
    const results = keys.map((key) =>
      toReadResult(rowsByKey.get(key.toString('latin1')), serverRow),
    )
    return { results, serverRow }
  }

  /** Returns whether each row was written. */
  async write(
    requests: readonly WriteRequest[],
    servers: AllowedServers,
    isSemiSyncMariadb: boolean,
  ): Promise<boolean[]> {
    const { table } = this.#deps
    const isInsert = requests[0]?.expectedVersion === ''
    const [sql, values] = (isInsert ? toBatchInsert : toBatchUpdate)(table, requests, servers)
    const { affectedRows, insertId } = isSemiSyncMariadb
      ? await this.#writeUnlessKilled(sql, values)
      : await this.#deps.query<ResultSetHeader>(sql, values)
    const results = isInsert
      ? requests.map(() => true)
      : decodeWrittenMask(insertId, requests.length)
    if (results.filter(Boolean).length === affectedRows) return results
    throw new BackendError('UNKNOWN', 'mysql: the reply does not say which rows were written')
  }

  async #writeUnlessKilled(sql: string, values: unknown[]): Promise<WriteResult> {
    const wrappedSql = wrapSqlToFailIfKilled(sql, SELECT_WRITE_RESULT_SQL)
    const [rows] = await this.#deps.query<RowDataPacket[]>(wrappedSql, values)
    return rows?.[0] as WriteResult
  }

  /**
   * Whether the endpoint is a server that can run the batch statements. A proxy is not, because it
   * may route a statement to a shard by its first lock name.
   */
  async isSupported(): Promise<boolean> {
    const current = this.#deps.getPool()
    const knownSupport = current && this.#batchSupport.get(current)
    if (knownSupport !== undefined) return knownSupport
    const [row] = await this.#deps.query<RowDataPacket[]>(IDENTIFY_SERVER_SQL)
    const pool = this.#deps.getPool()
    if (!pool) return false
    const isSupported =
      pool.hasThread(Number(row?.['threadId'])) && isBatchingVersion(String(row?.['version']))
    this.#batchSupport.set(pool, isSupported)
    return isSupported
  }
}
