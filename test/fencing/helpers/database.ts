/** A database for the tests of guarded transactions. */

import type { RowDataPacket } from 'mysql2/promise'
import pg from 'pg'
import { afterAll, beforeAll, beforeEach } from 'vitest'
import { sqlGuard } from '../../../src/fencing/index.ts'
import { DatabaseServer, POSTGRES, SECURED_MARIADB } from '../../harness/servers/database.ts'
import type { Dialect } from './clients.ts'

export interface Admin {
  query(sql: string, params?: unknown[]): Promise<unknown>
  end(): Promise<void>
}

const SERVERS = {
  postgres: {
    spec: POSTGRES,
    adminUser: 'test',
    initialDatabase: 'postgres',
    setupSql: ['CREATE ROLE limited LOGIN', 'GRANT ALL ON writes TO limited'],
  },
  mysql: {
    spec: SECURED_MARIADB,
    adminUser: 'root',
    initialDatabase: 'mysql',
    setupSql: [
      'CREATE USER limited',
      'GRANT SELECT, INSERT, UPDATE ON app.* TO limited',
      'CREATE PROCEDURE commit_now() COMMIT',
    ],
  },
}

/**
 * A server with the databases `app` and `other`. Before each test, `app` has the guard's table, no
 * rows in `writes`, and two in `account`. Create it in a `describe`, to which it adds its hooks.
 */
export class TestDatabase {
  readonly dialect: Dialect
  #server!: DatabaseServer
  admin!: Admin

  static isMissing(dialect: Dialect): boolean {
    return DatabaseServer.isMissing(SERVERS[dialect].spec)
  }

  /** @param server - A running server, which its caller ends. By default, one is started. */
  constructor(dialect: Dialect, server?: DatabaseServer) {
    this.dialect = dialect
    const { spec, initialDatabase, setupSql } = SERVERS[dialect]
    beforeAll(async () => {
      this.#server = server ?? (await DatabaseServer.start(spec))
      const bootstrap = await this.openAdmin(this.getUrl({ database: initialDatabase }))
      for (const name of ['app', 'other']) await bootstrap.query(`CREATE DATABASE ${name}`)
      await bootstrap.end()
      this.admin = await this.openAdmin()
      await this.admin.query('CREATE TABLE writes (id int PRIMARY KEY)')
      await this.admin.query('CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL)')
      for (const statement of setupSql) await this.admin.query(statement)
    })
    afterAll(async () => {
      await this.admin.end()
      if (!server) await this.#server.end()
    })
    beforeEach(async () => {
      await this.admin.query(sqlGuard(dialect).schema)
      await this.admin.query('DELETE FROM writes')
      await this.admin.query('DELETE FROM account')
      await this.admin.query('INSERT INTO account VALUES (1, 100), (2, 100)')
    })
  }

  get port(): number {
    return this.#server.port
  }

  /** Calls `fn` while the server is shut down. */
  async whileStopped(fn: () => Promise<void>): Promise<void> {
    await this.admin.end()
    await this.#server.stop(this.dialect === 'postgres' ? 'SIGINT' : 'SIGTERM')
    try {
      await fn()
    } finally {
      await this.#server.restart()
      this.admin = await this.openAdmin()
    }
  }

  readonly getUrl = (parts: { user?: string; port?: number; database?: string } = {}): string => {
    const { user = SERVERS[this.dialect].adminUser, port = this.port, database = 'app' } = parts
    return `${this.dialect}://${user}@127.0.0.1:${port}/${database}`
  }

  readonly openAdmin = async (url: string = this.getUrl()): Promise<Admin> => {
    if (this.dialect === 'mysql') return (await import('mysql2/promise')).createConnection(url)
    const client = new pg.Client(url)
    await client.connect()
    return client
  }

  readonly readRows = async (statement: string): Promise<Record<string, unknown>[]> => {
    const result = await this.admin.query(statement)
    if (this.dialect === 'mysql') return (result as [RowDataPacket[]])[0]
    return (result as pg.QueryResult).rows
  }

  readonly readWrites = async (): Promise<unknown[]> =>
    (await this.readRows('SELECT id FROM writes ORDER BY id')).map(({ id }) => id)
}
