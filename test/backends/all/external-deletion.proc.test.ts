/**
 * An operator or a tool deletes the lock data with ordinary commands while a lock is held. No
 * connection closes.
 */

import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { MongoClient } from 'mongodb'
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { BACKEND_SERVERS, type BackendServer } from '../../harness/helpers/backend-servers.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { ETCDCTL, REDIS_CLI } from '../../harness/servers/binaries.ts'

const shellCommand = (buildCommand: (url: URL) => string) => (url: string) =>
  promisify(execFile)('sh', ['-c', buildCommand(new URL(url))])
const postgresCommand = (sql: string) => async (url: string) => {
  const client = new pg.Client(url.replace('//', '//test@'))
  await client.connect()
  await client.query(sql)
  await client.end()
}
const mysqlCommand = (sql: string) => async (url: string) => {
  const connection = await createConnection({ uri: url, multipleStatements: true })
  await connection.query(sql)
  await connection.end()
}

/** For each backend, the commands that delete the data. */
const COMMANDS: Readonly<
  Record<string, Readonly<Record<string, (url: string) => Promise<unknown>>>>
> = {
  file: {
    'rm -rf DIRECTORY': shellCommand(({ pathname }) => `rm -rf ${pathname}`),
    'find DIRECTORY -type f -delete': shellCommand(
      ({ pathname }) => `find ${pathname} -type f -delete`,
    ),
    'mv DIRECTORY OLD': shellCommand(({ pathname }) => `mv ${pathname} $(mktemp -d)`),
  },
  redis: {
    FLUSHALL: shellCommand(({ port }) => `${REDIS_CLI} -p ${port} FLUSHALL`),
    'DEL of each key': shellCommand(
      ({ port }) => `${REDIS_CLI} -p ${port} --scan | xargs -n 1 ${REDIS_CLI} -p ${port} DEL`,
    ),
  },
  etcd: {
    'etcdctl del': shellCommand(
      ({ host }) => `ETCDCTL_API=3 ${ETCDCTL} --endpoints ${host} del --prefix ''`,
    ),
  },
  postgres: {
    'DROP SCHEMA': postgresCommand('DROP SCHEMA holdfast CASCADE'),
    'DROP TABLE': postgresCommand(
      'DROP TABLE holdfast.requests, holdfast.tombstones, holdfast.names CASCADE',
    ),
    TRUNCATE: postgresCommand('TRUNCATE holdfast.requests, holdfast.tombstones, holdfast.names'),
  },
  mysql: {
    'DROP TABLE': mysqlCommand('DROP TABLE holdfast'),
    'DROP DATABASE': mysqlCommand('DROP DATABASE shop; CREATE DATABASE shop'),
    TRUNCATE: mysqlCommand('TRUNCATE holdfast'),
  },
  mongodb: {
    dropDatabase: async (url) => {
      const client = new MongoClient(url)
      await client.db().dropDatabase()
      await client.close()
    },
  },
}

describe.each(BACKEND_SERVERS)('%s', (kind, start) => {
  let server: BackendServer
  beforeAll(async () => void (server = await start()))
  afterAll(() => server.end())

  describe.each(Object.entries(COMMANDS[kind]!))('%s', (_, deleteData) => {
    // Without the data-loss check, such a lease would be renewed only after minutes.
    const LONG_TTL = { ttl: '10m' } as const

    test('run rejects with LEASE_LOST, even if no other client has asked for the lock', async () => {
      const locks = closeAfterTest(connect(server.url))
      let lostFencingToken = 0n
      const running = locks.run('job', LONG_TTL, async (lease) => {
        lostFencingToken = lease.fencingToken
        await deleteData(server.url)
        await expect.poll(() => lease.signal.aborted).toBe(true)
      })
      await expect(running).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'not-found' })
      const next = await closeAfterTest(connect(server.url)).acquire('job', { wait: 0 })
      expect(next.fencingToken).toBeGreaterThan(lostFencingToken)
      await next.release()
    })

    test('if another client acquires first, the holder loses its lease, and the waiters get the lock afterwards', async () => {
      const [holder, waiter, newcomer] = [1, 2, 3].map(() => closeAfterTest(connect(server.url)))
      const lease = await holder!.acquire('job', LONG_TTL)
      const waiting = waiter!.acquire('job')
      await expect.poll(async () => (await holder!.admin.inspect('job'))?.waiters.length).toBe(1)
      await deleteData(server.url)
      const newcomerLease = await newcomer!.tryAcquire('job')
      await expect.poll(() => lease.signal.aborted).toBe(true)
      await newcomerLease?.release()
      await lease.release()
      expect(await (await waiting).release()).toBe('released')
      expect(await newcomer!.run('job', () => 'ran')).toBe('ran')
    })
  })
})
