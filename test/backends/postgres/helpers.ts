/** One PostgreSQL server for a test file, and clients of that server. */

import pg from 'pg'
import { afterAll, beforeAll, onTestFinished } from 'vitest'
import type { Locks } from '../../../src/index.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { DatabaseServer, type ServerSpec } from '../../harness/servers/database.ts'

export let server: DatabaseServer
/** A superuser's pool, which stays writable if a test makes the role read-only. */
export let admin: pg.Pool

/** Runs a server for the tests of the calling file, unless PostgreSQL is not installed. */
export function useServer(spec: ServerSpec): void {
  if (DatabaseServer.isMissing(spec)) return
  beforeAll(async () => {
    server = await DatabaseServer.start(spec)
    admin = createPool()
  })
  afterAll(async () => {
    await admin?.end()
    await server?.end()
  })
}

export const urlForPort = (port: number): string => `postgres://test@127.0.0.1:${port}/postgres`
export const serverUrl = (query = ''): string => `${urlForPort(server.port)}${query}`

export function createPool(options: pg.PoolConfig = {}): pg.Pool {
  const pool = new pg.Pool({
    connectionString: serverUrl(),
    options: '-c default_transaction_read_only=off',
    ...options,
  })
  pool.on('error', () => {})
  return pool
}

export function connectLocks(target: string | pg.Pool = serverUrl()): Locks {
  return closeAfterTest(connect(target, { ttl: '30s' }))
}

/** Sets a parameter for new sessions, until the end of the test. */
export async function setRoleParameter(parameter: string, value: string): Promise<void> {
  await admin.query(`ALTER ROLE test SET ${parameter} = '${value}'`)
  onTestFinished(async () => void (await admin.query(`ALTER ROLE test RESET ${parameter}`)))
}
