/** Locks on etcd and in databases. */

import { setTimeout as sleep } from 'node:timers/promises'
import { type Connection, createConnection, createPool, type ResultSetHeader } from 'mysql2/promise'
import pg from 'pg'
import * as etcd3 from '../../peers/etcd3.ts'
import * as mongoLocks from '../../peers/mongo-locks.ts'
import { type Location, type Open, POLL_INTERVAL_MS } from '../../peers/shared/speed.ts'
import * as syncguard from '../../peers/syncguard.ts'
import * as verrou from '../../peers/verrou.ts'
import { holdfast, hostsOf } from './holdfast.ts'

const getPostgresUrl = (location: Location): string =>
  `postgres://test@${hostsOf(location)}/postgres`
const getMysqlUrl = (location: Location): string => `mysql://test@${hostsOf(location)}/shop`
/** Without `directConnection`, the driver would discover the server behind the delay proxy. */
const getMongodbUrl = (location: Location): string =>
  `mongodb://${hostsOf(location)}/shop?directConnection=true`

/** Session-scoped locks, which need one connection for each holder and each waiter. */
function connections<C>(
  open: (location: Location) => Promise<C>,
  [acquireSql, releaseSql]: readonly [acquireSql: string, releaseSql: string],
  query: (connection: C, text: string, name: string) => Promise<unknown>,
  end: (connection: C) => Promise<void>,
): Open {
  return (location) => {
    const all: C[] = []
    const free: C[] = []
    return {
      locker: (name) => ({
        async acquire() {
          const connection = free.pop() ?? (await open(location))
          if (!all.includes(connection)) all.push(connection)
          await query(connection, acquireSql, name)
          return connection
        },
        async release(held) {
          await query(held as C, releaseSql, name)
          free.push(held as C)
        },
      }),
      close: () => Promise.all(all.map(end)),
    }
  }
}

const advisoryLock = connections<pg.Client>(
  async (location) => {
    const client = new pg.Client({ connectionString: getPostgresUrl(location) })
    await client.connect()
    return client
  },
  ['SELECT pg_advisory_lock(hashtext($1))', 'SELECT pg_advisory_unlock(hashtext($1))'],
  (client, text, name) => client.query(text, [name]),
  (client) => client.end(),
)

const getLock = connections<Connection>(
  (location) => createConnection(getMysqlUrl(location)),
  ['SELECT GET_LOCK(?, 1000)', 'SELECT RELEASE_LOCK(?)'],
  (connection, text, name) => connection.query(text, [name]),
  (connection) => connection.end(),
)

const syncguardInPostgres: Open = async (location) => {
  const { default: postgres } = await import('postgres')
  const sql = postgres(getPostgresUrl(location), { onnotice() {} })
  return syncguard.createContestant('postgres', sql, () => sql.end())
}

/**
 * The hand-written baseline: one row for each lock.
 *
 * @param open - Returns a function that runs a statement and reports the affected row count.
 */
function rows(
  open: (
    location: Location,
  ) => Promise<readonly [query: (text: string, id: string) => Promise<number>, end: () => unknown]>,
  [acquireSql, releaseSql]: readonly [acquireSql: string, releaseSql: string],
): Open {
  return async (location) => {
    const [query, end] = await open(location)
    let count = 0
    return {
      locker: (name) => ({
        async acquire() {
          const id = `${name} ${process.pid}.${(count += 1)}`
          while ((await query(acquireSql, id)) === 0) await sleep(POLL_INTERVAL_MS)
          return id
        },
        release: (held) => query(releaseSql, String(held)),
      }),
      close: end,
    }
  }
}

const TABLE = 'CREATE TABLE IF NOT EXISTS simple (name VARCHAR(100) PRIMARY KEY, id VARCHAR(100))'

const rowInPostgres = rows(
  async (location) => {
    const pool = new pg.Pool({ connectionString: getPostgresUrl(location) })
    await pool.query(TABLE)
    const query = async (text: string, id: string): Promise<number> =>
      (await pool.query(text, [id.split(' ')[0], id])).rowCount ?? 0
    return [query, () => pool.end()]
  },
  [
    'INSERT INTO simple VALUES ($1, $2) ON CONFLICT DO NOTHING',
    'DELETE FROM simple WHERE name = $1 AND id = $2',
  ],
)

const rowInMysql = rows(
  async (location) => {
    const pool = createPool(getMysqlUrl(location))
    await pool.query(TABLE)
    const query = async (text: string, id: string): Promise<number> =>
      (await pool.query<ResultSetHeader>(text, [id.split(' ')[0], id]))[0].affectedRows
    return [query, () => pool.end()]
  },
  ['INSERT IGNORE INTO simple VALUES (?, ?)', 'DELETE FROM simple WHERE name = ? AND id = ?'],
)

/**
 * Retries after InnoDB deadlocks, which occur when several clients contend for one row. These locks
 * leave the retry to their caller.
 */
function despiteDeadlocks(open: Open): Open {
  const retry = async (query: () => unknown): Promise<unknown> => {
    try {
      return await query()
    } catch (error) {
      if (!String(error).includes('Deadlock found')) throw error
      return retry(query)
    }
  }
  return async (location) => {
    const contestant = await open(location)
    return {
      locker(name) {
        const locker = contestant.locker(name)
        return {
          acquire: () => retry(() => locker.acquire()),
          release: (held) => retry(() => locker.release(held)),
        }
      },
      close: () => contestant.close(),
    }
  }
}

export const ETCD: Readonly<Record<string, Open>> = {
  'etcd:': holdfast((location) => `etcd://${hostsOf(location)}`),
  etcd3: etcd3.createContestant,
}
export const POSTGRES: Readonly<Record<string, Open>> = {
  'postgres:': holdfast(getPostgresUrl),
  '`INSERT`, `DELETE`': rowInPostgres,
  '`pg_advisory_lock`': advisoryLock,
  syncguard: syncguardInPostgres,
  verrou: (location) => verrou.createSqlContestant('pg', getPostgresUrl(location)),
}
export const MYSQL: Readonly<Record<string, Open>> = {
  'mysql:': holdfast(getMysqlUrl),
  '`INSERT`, `DELETE`': despiteDeadlocks(rowInMysql),
  '`GET_LOCK`': getLock,
  verrou: despiteDeadlocks((location) =>
    verrou.createSqlContestant('mysql2', getMysqlUrl(location)),
  ),
}
export const MONGODB: Readonly<Record<string, Open>> = {
  'mongodb:': holdfast(getMongodbUrl),
  'mongo-locks': (location) => mongoLocks.createContestant(getMongodbUrl(location)),
}
