/**
 * Locks in a MySQL or MariaDB database.
 *
 * Each name has a row in the table `holdfast`, and the text of the row is the queue of that name. A process reads the row, changes the
 * queue, and writes it with one UPDATE, provided that the row still has the version that was read. If another process was faster, no row
 * matches, and the process begins again. So nothing stays locked in the database, no transaction stays open, and no connection belongs to a
 * lock. `document.ts` does all of this. This file has the statements.
 */
import type { Socket } from 'node:net'
import { connect } from 'node:net'
import type { PoolConnection } from 'mysql2'
import type { Pool, PoolOptions, ResultSetHeader, RowDataPacket } from 'mysql2/promise'
import { mysqlClient } from '../shared/load-driver.ts'
import type { Backend, Diagnostic } from '../../contract.ts'
import { BackendError } from '../../errors.ts'
import { closed } from '../shared/errors.ts'
import type { Sign } from '../shared/error-mapping.ts'
import { failure } from '../shared/error-mapping.ts'
import { advice, error, ok } from '../shared/diagnostics.ts'
import { KEEP_ALIVE_MS, Reconnecting, SOCKET } from '../shared/connection-manager.ts'
import { codeOf } from '../../util/error-info.ts'
import { warn } from '../../util/warnings.ts'
import { Patience } from '../../runtime/timeout-clock.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { nextTurn } from '../../runtime/next-tick.ts'
import { answered } from '../cas/queue-document.ts'
import { CasBackend } from '../cas/backend.ts'
import type { WriteRequest, ReadResult, Store } from '../cas/store.ts'
import { MAX_CLOCK_SKEW_MS } from '../cas/store.ts'
import { assertGaleraIsSafe } from './galera.ts'
import { assertLocksAreReplicated, diagnoseReplication } from './replication.ts'
import type { MysqlPool } from './url.ts'

/** The statement that creates the table. Other formats of rows, which an old server may have as its default, index only 767 bytes. */
export const TABLE = `CREATE TABLE IF NOT EXISTS holdfast (
  name VARBINARY(1037) PRIMARY KEY,
  version VARCHAR(22) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  text LONGTEXT CHARACTER SET utf8mb4 NOT NULL,
  holders MEDIUMTEXT CHARACTER SET ascii NOT NULL,
  ends_at DATETIME NOT NULL,
  KEY (ends_at)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC`

// Many proxies send a SELECT to a replica, which may be behind, unless it is FOR UPDATE. That locks the row for an instant only, because no
// transaction is open.
// The clock is in UTC. In the server's own time zone, one hour comes twice when summer time ends, and leases would end an hour early.
const NOW_MS = "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) / 1000"
const READ = `SELECT version, text, ${NOW_MS} AS now, @@read_only AS readOnly,
  @@log_bin AND @@binlog_format = 'STATEMENT' AS logsStatements
  /*M!100303 , @@rpl_semi_sync_master_enabled AS semiSync */
  FROM (SELECT 1) AS one LEFT JOIN holdfast ON name = ? FOR UPDATE`
// If a replica answers this, a waiter looks a little later.
const HOLDERS = 'SELECT holders FROM holdfast WHERE name = ?'
const ENDS_AT = 'UTC_TIMESTAMP() + INTERVAL ? SECOND'
const INSERT = `INSERT INTO holdfast (version, text, holders, ends_at, name) VALUES (?, ?, ?, ${ENDS_AT}, ?)`
const UPDATE = `UPDATE holdfast SET version = ?, text = ?, holders = ?, ends_at = ${ENDS_AT} WHERE name = ? AND version = ?`
// A replica must not evaluate the deadline again by its own clock. UUID() is nondeterministic, so
// `binlog_format = MIXED` logs the changed row instead of the statement.
const UPDATE_BY_DEADLINE = `${UPDATE} AND ${NOW_MS} <= ? AND UUID() IS NOT NULL`
// `ends_at` has whole seconds, so a lease may last until the end of that second.
const LIST = `SELECT name FROM holdfast WHERE name > ? AND name >= ? AND name < ? AND ends_at >= UTC_TIMESTAMP() ORDER BY name LIMIT 100`
const FORGET = 'DELETE FROM holdfast WHERE ends_at < UTC_TIMESTAMP() - INTERVAL 1 DAY LIMIT 1000'
/** On average, one in this many writes deletes old rows first. A process may end after a few, so nobody counts them. */
const FORGET_AFTER = 500
const SETTINGS = `SHOW GLOBAL VARIABLES WHERE Variable_name IN ('version', 'read_only', 'innodb_flush_log_at_trx_commit')`
/**
 * Returns a row if there are other tables in the database.
 *
 * 1. A holds the lock of a deployment, and runs `drizzle-kit push`.  2. Drizzle drops each table that it does not know.  3. B holds, too.
 */
const OTHERS = `SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name <> 'holdfast' LIMIT 1`
const AMONG_OTHERS =
  'the table `holdfast` is in the database of your application, and some migration tools drop it. Then two can hold one lock. ' +
  'Give the locks a database of their own, or exclude the table in the settings of Prisma or Drizzle'
/**
 * Returns a row for each kind of synchronous replication that is in use. The statement omits
 * `GLOBAL`, because `wsrep_on` has only session scope in Percona XtraDB Cluster.
 */
const TOPOLOGY = `SHOW VARIABLES WHERE Variable_name = 'group_replication_single_primary_mode' OR Value = 'ON'
  AND Variable_name IN ('wsrep_on', 'rpl_semi_sync_master_enabled', 'rpl_semi_sync_source_enabled')`
/** The rows of `TOPOLOGY` with which every server can write. */
const MULTI_PRIMARY = ['wsrep_on=ON', 'group_replication_single_primary_mode=OFF']

/** Other settings of the server or the user would leave writes uncommitted, or cut off text that is too long. */
const SESSION = "SET SESSION autocommit = 1, sql_mode = 'STRICT_ALL_TABLES'"
const CONNECTIONS_MAX = 4
/** How long the role that a read has reported is trusted. It bounds the overlap of a switchover. */
const ROLE_TTL_MS = 1000

/** Another process was faster, and the server has undone our statement. */
const FASTER: ReadonlySet<unknown> = new Set([
  'ER_DUP_ENTRY',
  'ER_LOCK_DEADLOCK',
  'ER_LOCK_WAIT_TIMEOUT',
  // MariaDB with `innodb_snapshot_isolation`, its default since 11.6.
  'ER_CHECKREAD',
])
const NO_TABLE = 'ER_NO_SUCH_TABLE'

const PRIMARY =
  'this server is a replica, or read-only. If that does not pass, give the address of the primary'
/** Another connection may do better: since this one was opened, the server was replaced, or the user has got a new password. */
const OF_CONNECTION =
  /^ER_(?:OPTION_PREVENTS_STATEMENT|READ_ONLY_MODE|CANT_EXECUTE_IN_READ_ONLY_TRANSACTION|MUST_CHANGE_PASSWORD) /
/** Each text begins with the name of the error, its SQLSTATE and its number, as far as they are known. */
const SIGNS: readonly Sign[] = [
  // MariaDB says the same when it wants encryption, but does not mention that.
  [
    /^ER_ACCESS_DENIED_ERROR /,
    'PERMISSION_DENIED',
    'the password is wrong, or the server wants encryption: add ?ssl=true to the address',
  ],
  // Like `root` on Debian and Ubuntu.
  [
    /^ER_ACCESS_DENIED_NO_PASSWORD_ERROR /,
    'PERMISSION_DENIED',
    'this user logs in without a password, and only from the system account with the same name; create another user',
  ],
  // An expired password, a locked account, and too many wrong passwords. Those of MariaDB have other names in mysql2.
  [
    /^\w+ \w* (?:1820|1862|3118|3955|4150|4151) /,
    'PERMISSION_DENIED',
    'an administrator can unlock this user, or set a new password, with ALTER USER',
  ],
  [
    /^ER_HOST_(?:NOT_PRIVILEGED|IS_BLOCKED) /,
    'PERMISSION_DENIED',
    'an administrator has to let this host in',
  ],
  [
    /^ER_DBACCESS_DENIED_ERROR /,
    'PERMISSION_DENIED',
    'create the database, and GRANT this user the rights to it',
  ],
  [
    // The second one is PlanetScale.
    /^ER_TABLEACCESS_DENIED_ERROR |direct DDL is disabled/,
    'PERMISSION_DENIED',
    'the user needs SELECT, INSERT, UPDATE and DELETE on the table that `holdfast schema mysql` prints',
  ],
  [/^ER_BAD_DB_ERROR /, 'INVALID_CONFIG', 'create it first'],
  [/^ER_NO_DB_ERROR /, 'INVALID_CONFIG', 'write mysql://user:password@host/database'],
  // MySQL, TiDB, PlanetScale and Azure say it in different words.
  [
    /insecure (?:connections|transport)|SSL connection is required/,
    'INVALID_CONFIG',
    'add ?ssl=true to the address',
  ],
  // In Cloudflare Workers, for example. mysql2 compiles a function for each kind of answer.
  [
    /Code generation from strings/,
    'INVALID_CONFIG',
    'pass a pool that has the option disableEval: true',
  ],
  [
    /^HANDSHAKE_NO_SSL_SUPPORT /,
    'INVALID_CONFIG',
    'leave ssl out of the address, if the network is safe',
  ],
  [/^ER_(?:RECORD_FILE|DISK)_FULL /, 'STORE_FULL'],
  [OF_CONNECTION, 'UNAVAILABLE', PRIMARY],
  // The user has too many connections. The server has no memory, has left its group, or lost its majority.
  [
    /^ER_(?:TOO_MANY_USER_CONNECTIONS|USER_LIMIT_REACHED|OUT_?OF_?(?:MEMORY|RESOURCES)|SERVER_OFFLINE_MODE|RUN_HOOK_ERROR) /,
    'UNAVAILABLE',
  ],
  // By SQLSTATE: the connection, a conflict, and somebody who has ended the statement. By number: proxies, whose server is down, and TiDB.
  [/^\w* (?:(?:08|40)\w{3}|70100) |^\w* \w* [29]\d{3} /, 'UNAVAILABLE'],
]

interface ReadRow {
  readonly version: string | null
  readonly text: string | null
  readonly now: string
  /** A number, or a name since MariaDB 12. */
  readonly readOnly: number | string
  readonly logsStatements: number
  /** Only MariaDB returns this column. */
  readonly semiSync?: number
}

/** The server's part in replication, as the last read has reported it. */
interface Role {
  readonly isReadOnly: boolean
  readonly isSemiSyncMariadb: boolean
  /** Until when a write may skip its read. */
  readonly trustedUntil: number
}

/** Not documented. Each new connection reads these options. */
interface PoolInside {
  readonly config: { readonly connectionConfig: PoolOptions }
}

/** Locks through connections of our own, with the options of this pool. So a busy pool does not delay renewals. */
export function mysqlThrough(pool: MysqlPool): Backend {
  // The pool with promises contains the one with callbacks.
  const { config } = ('pool' in pool ? pool.pool : pool) as Partial<PoolInside>
  const { connectionConfig: given } = config ?? {}
  if (!given)
    throw new BackendError(
      'INVALID_CONFIG',
      'mysql: this is not a pool of mysql2; pass one, or the URL of the primary',
    )
  const { host, port, socketPath, localAddress, database, ssl, stream, authPlugins } = given
  const { enableCleartextPlugin, insecureAuth, disableEval } = given
  const all = { host, port, socketPath, localAddress, database, ssl, stream, authPlugins }
  const options = Object.entries({
    ...all,
    enableCleartextPlugin,
    insecureAuth,
    disableEval,
  }).filter(([, value]) => value)
  return mysqlAt(Object.defineProperties(Object.fromEntries(options), loginOf(given)))
}

/**
 * The current user and password. On Amazon RDS, a password can be a token that ends after 15 minutes. Programs then write a new one into
 * the options of their pool, and the next connection needs it.
 */
function loginOf(options: PoolOptions): PropertyDescriptorMap {
  const latest = (name: 'user' | 'password'): PropertyDescriptor => ({
    enumerable: true,
    get: () => options[name],
  })
  return { user: latest('user'), password: latest('password') }
}

/** @param timeoutMs how long a connection or an answer may take */
export function mysqlAt(options: PoolOptions, timeoutMs = 5000): Backend {
  return new CasBackend(new MysqlStore(options, timeoutMs), { timeoutMs })
}

class MysqlStore implements Store {
  readonly kind = 'mysql'
  /** `undefined`: nobody has asked the server yet. */
  maxClockSkewMs?: number
  readonly checksDeadline = true
  readonly #timeoutMs: number
  readonly #patience = new Patience(realRuntime)
  readonly #server: Reconnecting<Pool>
  #disconnected = (): void => {}
  #role: Role = { isReadOnly: false, isSemiSyncMariadb: false, trustedUntil: -Infinity }
  #leftReadOnlyAt = -Infinity
  #isGalera = false
  /** Pending or passed. The check writes, so it precedes the first write, not the first read. */
  #galeraCheck: Promise<void> | undefined

  constructor(options: PoolOptions, timeoutMs: number) {
    this.#timeoutMs = timeoutMs
    const ended = (): void => this.#disconnected()
    this.#server = new Reconnecting(realRuntime, (_, closing) =>
      open(options, timeoutMs, closing, ended),
    )
  }

  onDisconnect(hear: () => void): void {
    this.#disconnected = hear
  }

  async read(name: string): Promise<ReadResult> {
    if (this.maxClockSkewMs === undefined) await this.#checkTopology()
    try {
      const checkedAt = realRuntime.monotonicMs()
      const [row] = await this.#ask<RowDataPacket[]>(READ, [Buffer.from(name)])
      const { version, text, now, readOnly, logsStatements, semiSync } = row as ReadRow
      const isReadOnly = !['0', 'OFF'].includes(String(readOnly))
      // With statement-based replication, a replica would evaluate the deadline by its own clock.
      const trustedUntil = logsStatements === 1 ? -Infinity : checkedAt + ROLE_TTL_MS
      this.#role = { isReadOnly, isSemiSyncMariadb: semiSync === 1, trustedUntil }
      return { version: version ?? '', value: text ?? '', nowMs: Number(now) }
    } catch (thrown) {
      if (wasFaster(thrown)) return this.read(name)
      throw thrown
    }
  }

  async readSummary(name: string): Promise<string> {
    const [row] = await this.#ask<RowDataPacket[]>(HOLDERS, [Buffer.from(name)])
    return String(row?.['holders'] ?? '')
  }

  async compareAndSet(change: WriteRequest): Promise<boolean> {
    const { isReadOnly, isSemiSyncMariadb, trustedUntil } = this.#role
    // An administrator's account is exempt from read_only, and would keep locking on a demoted
    // primary. The write cannot test the variable, because a replica may evaluate it again.
    if (isReadOnly) throw this.#leaveReadOnlyServer()
    // Refusing an optimistic write makes the caller read, which checks the role again.
    if (change.deadlineAt !== undefined && realRuntime.monotonicMs() > trustedUntil) return false
    const [sql, values] = toStatement(change)
    try {
      if (this.#isGalera) await this.#checkGalera()
      if (realRuntime.random() < 1 / FORGET_AFTER) await this.#ask(FORGET)
      const { affectedRows } = await this.#ask<ResultSetHeader>(
        isSemiSyncMariadb ? failIfKilled(sql) : sql,
        values,
      )
      return affectedRows === 1
    } catch (thrown) {
      if (wasFaster(thrown)) return false
      throw thrown
    }
  }

  async list(prefix: string, after: string): Promise<string[]> {
    const start = Buffer.from(prefix)
    // No name has this byte.
    const end = Buffer.concat([start, Buffer.of(0xff)])
    const rows = await this.#ask<RowDataPacket[]>(LIST, [Buffer.from(after), start, end])
    return rows.map((row) => String(row['name']))
  }

  async diagnose(): Promise<Diagnostic[]> {
    const rows = await this.#ask<RowDataPacket[]>(SETTINGS)
    const settings = new Map(rows.map((row) => [row['Variable_name'], String(row['Value'])]))
    const findings = [ok('version', settings.get('version')!)]
    if (settings.get('read_only') !== 'OFF') findings.push(error('replica', PRIMARY))
    if (settings.get('innodb_flush_log_at_trx_commit') !== '1')
      findings.push(
        error(
          'disk',
          'after a crash two can hold one lock; set innodb_flush_log_at_trx_commit to 1, its default',
        ),
      )
    findings.push(...(await diagnoseReplication((sql) => this.#ask<RowDataPacket[]>(sql))))
    if (await this.#isAmongOthers()) findings.push(advice('table', AMONG_OTHERS))
    return findings
  }

  reconnect(): void {
    this.#server.renew(new BackendError('UNAVAILABLE', 'mysql: there was no answer'))
  }

  async close(): Promise<void> {
    // It rejects if a connection is cut off below, which is what we want.
    this.#server.opened?.end().catch(() => {})
    // Idle connections have said goodbye by then. The pool would wait for the others, even if the server is silent.
    await new Promise<void>(nextTurn)
    this.#server.close(closed('mysql'))
  }

  /**
   * Replaces the connections, because the address may lead to the new primary by now. Holders renew
   * after each disconnect, so doing this for every failed write would be a busy loop.
   */
  #leaveReadOnlyServer(): BackendError {
    const error = new BackendError('UNAVAILABLE', `mysql: ${PRIMARY}`)
    const now = realRuntime.monotonicMs()
    if (now - this.#leftReadOnlyAt >= ROLE_TTL_MS) {
      this.#leftReadOnlyAt = now
      this.#server.renew(error)
    }
    return error
  }

  /** Sets `maxClockSkewMs`, unless the server's replication is unsafe. */
  async #checkTopology(): Promise<void> {
    const rows = await this.#ask<RowDataPacket[]>(TOPOLOGY).catch((error: BackendError) => {
      // MySQL 5.7 rejects the statement after an incomplete upgrade.
      if (error.code !== 'UNKNOWN') throw error
      return undefined
    })
    // A single server may filter its binary log for backups, and loses no locks by that.
    if (rows && rows.length > 0)
      await assertLocksAreReplicated((sql) => this.#ask<RowDataPacket[]>(sql))
    const mayHaveWriters = rows?.some((row) =>
      MULTI_PRIMARY.includes(`${row['Variable_name']}=${row['Value']}`),
    )
    this.#isGalera = rows?.some((row) => row['Variable_name'] === 'wsrep_on') ?? false
    this.maxClockSkewMs = (mayHaveWriters ?? true) ? MAX_CLOCK_SKEW_MS : 0
  }

  #checkGalera(): Promise<void> {
    this.#galeraCheck ??= assertGaleraIsSafe((sql, values) =>
      this.#ask<RowDataPacket[]>(sql, values),
    ).catch((thrown: unknown) => {
      this.#galeraCheck = undefined
      throw thrown
    })
    return this.#galeraCheck
  }

  async #isAmongOthers(): Promise<boolean> {
    return (await this.#ask<RowDataPacket[]>(OTHERS)).length > 0
  }

  async #ask<T extends RowDataPacket[] | ResultSetHeader>(
    sql: string,
    values: unknown[] = [],
  ): Promise<T> {
    try {
      return await this.#query<T>(sql, values)
    } catch (thrown) {
      if (codeOf(thrown) !== NO_TABLE) throw mysqlError(thrown)
    }
    try {
      const { warningStatus } = await this.#query<ResultSetHeader>(TABLE, [])
      // Without a warning from the server, this process has just created the table. So people are told once, and not every night by cron.
      if (warningStatus === 0 && (await this.#isAmongOthers()))
        warn('SHARED_DATABASE', `mysql: ${AMONG_OTHERS}`)
      return await this.#query<T>(sql, values)
    } catch (thrown) {
      throw mysqlError(thrown)
    }
  }

  #query<T extends RowDataPacket[] | ResultSetHeader>(sql: string, values: unknown[]): Promise<T> {
    return this.#server.use(async (pool) => {
      // Perhaps the password is being changed.
      const refused = (thrown: unknown): never => {
        throw this.#server.hasWorked
          ? new BackendError('UNAVAILABLE', mysqlError(thrown).message, { cause: thrown })
          : thrown
      }
      const connection = await called<PoolConnection>((done) =>
        pool.pool.getConnection(done),
      ).catch(refused)
      try {
        // The time limit of mysql2 keeps the process alive, even when its connection is lost.
        const asked = called<T>((done) => connection.query<T>(sql, values, done))
        const answer = await answered(asked, this.#timeoutMs, this.#patience)
        connection.release()
        return answer
      } catch (thrown) {
        // After an error that did not come from the server, a late answer could be mistaken for that of the next statement.
        const mayPass = OF_CONNECTION.test(signOf(thrown))
        if (isAnswer(thrown) && !mayPass) connection.release()
        else connection.destroy()
        throw mayPass ? refused(thrown) : thrown
      }
    })
  }
}

function toStatement(change: WriteRequest): [sql: string, values: unknown[]] {
  const { name, expectedVersion, version, value, holders, ttlMs, deadlineAt } = change
  const values = [version, value, holders, Math.ceil(ttlMs / 1000), Buffer.from(name)]
  if (expectedVersion === '') return [INSERT, values]
  if (deadlineAt === undefined) return [UPDATE, [...values, expectedVersion]]
  return [UPDATE_BY_DEADLINE, [...values, expectedVersion, deadlineAt]]
}

/**
 * After `KILL QUERY`, MariaDB stops waiting for a semi-synchronous replica and reports success. In a
 * compound statement, the kill also aborts the next step, so the client gets an error instead.
 */
function failIfKilled(sql: string): string {
  return `BEGIN NOT ATOMIC ${sql}; DO 0; END`
}

/** Like the promises of mysql2. But those record where each call came from, which takes a tenth of the time for a lock. */
function called<T>(ask: (done: (error: Error | null, answer: T) => void) => void): Promise<T> {
  return new Promise((resolve, reject) => {
    ask((thrown, answer) => (thrown ? reject(thrown) : resolve(answer)))
  })
}

/** @param ended called when a connection has ended */
async function open(
  options: PoolOptions,
  timeoutMs: number,
  closing: AbortSignal,
  ended: () => void,
): Promise<Pool> {
  const { createPool } = await mysqlClient()
  const limits = { connectTimeout: timeoutMs, connectionLimit: CONNECTIONS_MAX }
  const { host = 'localhost', port = 3306, socketPath } = options
  const stream = (): Socket => {
    const socket = connect(
      socketPath === undefined ? { ...SOCKET, host, port } : { path: socketPath },
    )
    // The pool knows a connection only when it is open.
    destroyAt(closing, socket)
    return socket
  }
  const pool = createPool({ keepAliveInitialDelay: KEEP_ALIVE_MS, stream, ...options, ...limits })
  Object.defineProperties(
    (pool.pool as unknown as PoolInside).config.connectionConfig,
    loginOf(options),
  )
  pool.pool.on('connection', (connection) => {
    // If this fails, so does the statement behind it.
    connection.query(SESSION, () => {})
    const { stream } = connection as { stream?: Partial<Socket> }
    // A program may end while a connection is idle.
    stream?.unref?.()
    stream?.once?.('close', ended)
    destroyAt(closing, stream)
  })
  return pool
}

/** The signal lives as long as the pool. While the server is down, it would otherwise keep thousands of dead sockets in memory. */
function destroyAt(closing: AbortSignal, socket: Partial<Socket> | undefined): void {
  const destroy = (): void => void socket?.destroy?.()
  closing.addEventListener('abort', destroy)
  socket?.once?.('close', () => closing.removeEventListener('abort', destroy))
}

function wasFaster(thrown: unknown): boolean {
  return FASTER.has(codeOf((thrown as Error).cause))
}

/** The server numbers its errors. Those of sockets have negative numbers. */
function isAnswer(
  thrown: unknown,
): thrown is { readonly errno: number; readonly sqlState?: string } {
  return Number((thrown as { readonly errno?: unknown } | undefined)?.errno) > 0
}

function signOf(thrown: unknown): string {
  return isAnswer(thrown)
    ? `${codeOf(thrown) ?? ''} ${thrown.sqlState ?? ''} ${thrown.errno}`
    : `${codeOf(thrown)} `
}

function mysqlError(cause: unknown): BackendError {
  return failure('mysql', cause, { signs: SIGNS, code: signOf(cause), isAnswer: isAnswer(cause) })
}
