/** Starts a server for each backend, for tests that run against all of them. */

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir, userInfo } from 'node:os'
import { join } from 'node:path'
import pg from 'pg'
import {
  DatabaseServer,
  MONGODB,
  MARIADB,
  SYNCED_POSTGRES,
} from '../../harness/servers/database.ts'
import { Etcd } from '../../harness/servers/etcd.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

/** A running server, or a temporary file store. */
export interface BackendServer {
  readonly url: string
  end(): unknown
}

function createFileStore(): Promise<BackendServer> {
  const dir = mkdtempSync(join(tmpdir(), 'holdfast-look-'))
  return Promise.resolve({
    url: `file:${dir}`,
    end: () => rmSync(dir, { recursive: true, force: true }),
  })
}

async function startEtcdServer(): Promise<BackendServer> {
  const etcd = await Etcd.start()
  return { url: `etcd://127.0.0.1:${etcd.members[0]!.port}`, end: () => etcd.end() }
}

async function startPostgresServer(): Promise<BackendServer> {
  const server = await DatabaseServer.start(SYNCED_POSTGRES)
  const admin = new pg.Client({
    connectionString: `postgres://test@127.0.0.1:${server.port}/postgres`,
  })
  await admin.connect()
  // The URL has no user name, so the client defaults to the OS user.
  await admin.query(`CREATE ROLE "${userInfo().username}" SUPERUSER LOGIN`)
  await admin.end()
  return { url: `postgres://127.0.0.1:${server.port}/postgres`, end: () => server.end() }
}

async function startMariadbServer(): Promise<BackendServer> {
  const { server, url } = await startMariadb()
  return { url, end: () => server.end() }
}

async function startMongoServer(): Promise<BackendServer> {
  const server = await DatabaseServer.start(MONGODB)
  return { url: `mongodb://127.0.0.1:${server.port}/shop`, end: () => server.end() }
}

/** The name and start function of every backend whose server is installed. */
export const BACKEND_SERVERS: readonly (readonly [string, () => Promise<BackendServer>])[] = [
  ['file', createFileStore],
  ['redis', () => RedisServer.start()],
  ['etcd', startEtcdServer],
  ...(DatabaseServer.isMissing(SYNCED_POSTGRES)
    ? []
    : [['postgres', startPostgresServer] as const]),
  ...(DatabaseServer.isMissing(MARIADB) ? [] : [['mysql', startMariadbServer] as const]),
  ...(DatabaseServer.isMissing(MONGODB) ? [] : [['mongodb', startMongoServer] as const]),
]
