/** Locks on etcd and in databases. */
import { setTimeout as sleep } from 'node:timers/promises'
import { MongoClient } from 'mongodb'
import type { Connection, ResultSetHeader } from 'mysql2/promise'
import { createConnection, createPool } from 'mysql2/promise'
import pg from 'pg'
import type { Open, Place } from './contestant.ts'
import { AGAIN_MS, TTL_MS, holdfast, hostsOf } from './contestant.ts'
import { peers } from './peers.ts'
import { verrou } from './redis.ts'

const getPostgresUrl = (place: Place): string => `postgres://test@${hostsOf(place)}/postgres`
const createMysqlBackend = (place: Place): string => `mysql://test@${hostsOf(place)}/shop`
/** Without `directConnection`, the driver would discover the server behind the delay proxy. */
const mongodbAt = (place: Place): string => `mongodb://${hostsOf(place)}/shop?directConnection=true`

/**
 * Polls a non-blocking lock until it is acquired.
 *
 * @param take - Resolves with `undefined` if the lock is busy.
 */
async function untilTaken<T>(take: () => Promise<T | undefined>): Promise<T> {
  for (;;) {
    const lock = await take()
    if (lock) return lock
    await sleep(AGAIN_MS)
  }
}

const etcd3: Open = ({ ports }) => {
  interface Lock {
    ttl(seconds: number): Lock
    acquire(): Promise<Lock>
    release(): Promise<void>
  }
  interface Module {
    Etcd3: new (options: object) => { lock(name: string): Lock; close(): void }
    EtcdLockFailedError: new () => Error
  }
  const { Etcd3, EtcdLockFailedError } = peers('etcd3') as Module
  const client = new Etcd3({ hosts: ports.map((port) => `http://127.0.0.1:${port}`) })
  const take = async (name: string): Promise<Lock | undefined> => {
    try {
      return await client
        .lock(name)
        .ttl(TTL_MS / 1000)
        .acquire()
    } catch (error) {
      if (error instanceof EtcdLockFailedError) return undefined
      throw error
    }
  }
  return {
    locker: (name) => ({
      acquire: () => untilTaken(() => take(name)),
      release: (held) => (held as Lock).release(),
    }),
    close: () => client.close(),
  }
}

/** Session-scoped locks, which need one connection for each holder and each waiter. */
function connections<C>(
  open: (place: Place) => Promise<C>,
  [take, give]: readonly [take: string, give: string],
  ask: (connection: C, text: string, name: string) => Promise<unknown>,
  end: (connection: C) => Promise<void>,
): Open {
  return (place) => {
    const all: C[] = []
    const free: C[] = []
    return {
      locker: (name) => ({
        async acquire() {
          const connection = free.pop() ?? (await open(place))
          if (!all.includes(connection)) all.push(connection)
          await ask(connection, take, name)
          return connection
        },
        async release(held) {
          await ask(held as C, give, name)
          free.push(held as C)
        },
      }),
      close: () => Promise.all(all.map(end)),
    }
  }
}

const advisoryLock = connections<pg.Client>(
  async (place) => {
    const client = new pg.Client({ connectionString: getPostgresUrl(place) })
    await client.connect()
    return client
  },
  ['SELECT pg_advisory_lock(hashtext($1))', 'SELECT pg_advisory_unlock(hashtext($1))'],
  (client, text, name) => client.query(text, [name]),
  (client) => client.end(),
)

const getLock = connections<Connection>(
  (place) => createConnection(createMysqlBackend(place)),
  ['SELECT GET_LOCK(?, 1000)', 'SELECT RELEASE_LOCK(?)'],
  (connection, text, name) => connection.query(text, [name]),
  (connection) => connection.end(),
)

const mongoLocks: Open = async (place) => {
  interface Lock {
    free(): Promise<boolean>
  }
  interface Package {
    readonly LockManager: new (collection: unknown) => { lock(name: string): Promise<Lock | null> }
  }
  const { LockManager } = peers('mongo-locks') as Package
  const client = new MongoClient(mongodbAt(place))
  const locks = new LockManager(client.db().collection('locks'))
  return {
    locker: (name) => ({
      acquire: () => untilTaken(async () => (await locks.lock(name)) ?? undefined),
      release: (held) => (held as Lock).free(),
    }),
    close: () => client.close(),
  }
}

/**
 * The hand-written baseline: one row for each lock.
 *
 * @param open - Returns a function that runs a statement and reports the affected row count.
 */
function rows(
  open: (
    place: Place,
  ) => Promise<readonly [ask: (text: string, id: string) => Promise<number>, end: () => unknown]>,
  [take, give]: readonly [take: string, give: string],
): Open {
  return async (place) => {
    const [ask, end] = await open(place)
    let count = 0
    return {
      locker: (name) => ({
        async acquire() {
          const id = `${name} ${process.pid}.${(count += 1)}`
          while ((await ask(take, id)) === 0) await sleep(AGAIN_MS)
          return id
        },
        release: (held) => ask(give, String(held)),
      }),
      close: end,
    }
  }
}

const TABLE = 'CREATE TABLE IF NOT EXISTS simple (name VARCHAR(100) PRIMARY KEY, id VARCHAR(100))'

const rowInPostgres = rows(
  async (place) => {
    const pool = new pg.Pool({ connectionString: getPostgresUrl(place) })
    await pool.query(TABLE)
    const ask = async (text: string, id: string): Promise<number> =>
      (await pool.query(text, [id.split(' ')[0], id])).rowCount ?? 0
    return [ask, () => pool.end()]
  },
  [
    'INSERT INTO simple VALUES ($1, $2) ON CONFLICT DO NOTHING',
    'DELETE FROM simple WHERE name = $1 AND id = $2',
  ],
)

const rowInMysql = rows(
  async (place) => {
    const pool = createPool(createMysqlBackend(place))
    await pool.query(TABLE)
    const ask = async (text: string, id: string): Promise<number> =>
      (await pool.query<ResultSetHeader>(text, [id.split(' ')[0], id]))[0].affectedRows
    return [ask, () => pool.end()]
  },
  ['INSERT IGNORE INTO simple VALUES (?, ?)', 'DELETE FROM simple WHERE name = ? AND id = ?'],
)

const verrouIn = (client: 'pg' | 'mysql2', urlOf: (place: Place) => string): Open =>
  verrou(async (place) => {
    const { knexStore } = (await import(peers.resolve('@verrou/core/drivers/knex'))) as {
      knexStore: (options: object) => { factory(): unknown }
    }
    type Knex = (options: object) => { destroy(): Promise<void> }
    const knex = (peers('knex') as Knex)({
      client,
      connection: urlOf(place),
      pool: { min: 1, max: 10 },
    })
    return [knexStore({ connection: knex }).factory(), () => knex.destroy()]
  })

/**
 * Retries after InnoDB deadlocks, which occur when several clients contend for one row. These locks
 * leave the retry to their caller.
 */
function despiteDeadlocks(open: Open): Open {
  const again = async (ask: () => unknown): Promise<unknown> => {
    try {
      return await ask()
    } catch (error) {
      if (!String(error).includes('Deadlock found')) throw error
      return again(ask)
    }
  }
  return async (place) => {
    const contestant = await open(place)
    return {
      locker(name) {
        const locker = contestant.locker(name)
        return {
          acquire: () => again(() => locker.acquire()),
          release: (held) => again(() => locker.release(held)),
        }
      },
      close: () => contestant.close(),
    }
  }
}

export const ETCD: Readonly<Record<string, Open>> = {
  'etcd:': holdfast((place) => `etcd://${hostsOf(place)}`),
  etcd3,
}
export const POSTGRES: Readonly<Record<string, Open>> = {
  'postgres:': holdfast(getPostgresUrl),
  '`INSERT`, `DELETE`': rowInPostgres,
  '`pg_advisory_lock`': advisoryLock,
  verrou: verrouIn('pg', getPostgresUrl),
}
export const MYSQL: Readonly<Record<string, Open>> = {
  'mysql:': holdfast(createMysqlBackend),
  '`INSERT`, `DELETE`': despiteDeadlocks(rowInMysql),
  '`GET_LOCK`': getLock,
  verrou: despiteDeadlocks(verrouIn('mysql2', createMysqlBackend)),
}
export const MONGODB: Readonly<Record<string, Open>> = {
  'mongodb:': holdfast(mongodbAt),
  'mongo-locks': mongoLocks,
}
