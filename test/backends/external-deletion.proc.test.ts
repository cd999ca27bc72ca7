/** People and tools delete the data of the locks with ordinary commands, while somebody holds one. No connection ends. */
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { MongoClient } from 'mongodb'
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { connect } from '../../src/index.ts'
import type { BackendServer } from '../cli/helpers/servers.ts'
import { BACKEND_SERVERS } from '../cli/helpers/servers.ts'
import { ETCDCTL, REDIS_CLI } from '../../harness/servers/binaries.ts'
import { closeAfterTest } from '../helpers/cleanup.ts'

const shell = (line: (place: URL) => string) => (url: string) =>
  promisify(execFile)('sh', ['-c', line(new URL(url))])
const postgres = (sql: string) => async (url: string) => {
  const client = new pg.Client(url.replace('//', '//test@'))
  await client.connect()
  await client.query(sql)
  await client.end()
}
const mysql = (sql: string) => async (url: string) => {
  const connection = await createConnection({ uri: url, multipleStatements: true })
  await connection.query(sql)
  await connection.end()
}

/** For each backend, the commands that delete the data. */
const COMMANDS: Readonly<
  Record<string, Readonly<Record<string, (url: string) => Promise<unknown>>>>
> = {
  file: {
    'rm -rf DIRECTORY': shell(({ pathname }) => `rm -rf ${pathname}`),
    'find DIRECTORY -type f -delete': shell(({ pathname }) => `find ${pathname} -type f -delete`),
    'mv DIRECTORY OLD': shell(({ pathname }) => `mv ${pathname} $(mktemp -d)`),
  },
  redis: {
    FLUSHALL: shell(({ port }) => `${REDIS_CLI} -p ${port} FLUSHALL`),
    'DEL of each key': shell(
      ({ port }) => `${REDIS_CLI} -p ${port} --scan | xargs -n 1 ${REDIS_CLI} -p ${port} DEL`,
    ),
  },
  etcd: {
    'etcdctl del': shell(
      ({ host }) => `ETCDCTL_API=3 ${ETCDCTL} --endpoints ${host} del --prefix ''`,
    ),
  },
  postgres: {
    'DROP SCHEMA': postgres('DROP SCHEMA holdfast CASCADE'),
    'DROP TABLE': postgres(
      'DROP TABLE holdfast.requests, holdfast.tombstones, holdfast.names CASCADE',
    ),
    TRUNCATE: postgres('TRUNCATE holdfast.requests, holdfast.tombstones, holdfast.names'),
  },
  mysql: {
    'DROP TABLE': mysql('DROP TABLE holdfast'),
    'DROP DATABASE': mysql('DROP DATABASE shop; CREATE DATABASE shop'),
    TRUNCATE: mysql('TRUNCATE holdfast'),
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

  describe.each(Object.entries(COMMANDS[kind]!))('%s', (_, tidy) => {
    // Without a look at the data, such a lease would be renewed after minutes.
    const LONG = { ttl: '10m' } as const

    test('run rejects with LEASE_LOST, even if no other client has asked for the lock', async () => {
      const locks = closeAfterTest(connect(server.url))
      let lostFencingToken = 0n
      const running = locks.run('job', LONG, async (lease) => {
        lostFencingToken = lease.fencingToken
        await tidy(server.url)
        await expect.poll(() => lease.signal.aborted).toBe(true)
      })
      await expect(running).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'not-found' })
      const next = await closeAfterTest(connect(server.url)).acquire('job', { wait: 0 })
      expect(next.fencingToken).toBeGreaterThan(lostFencingToken)
      await next.release()
    })

    test('if somebody else was faster, the holder is told, and those who waited get the lock afterwards', async () => {
      const [one, waiter, newcomer] = [1, 2, 3].map(() => closeAfterTest(connect(server.url)))
      const lease = await one!.acquire('job', LONG)
      const waiting = waiter!.acquire('job')
      await expect.poll(async () => (await one!.inspect('job'))?.waiters.length).toBe(1)
      await tidy(server.url)
      const faster = await newcomer!.tryAcquire('job')
      await expect.poll(() => lease.signal.aborted).toBe(true)
      await faster?.release()
      await lease.release()
      expect(await (await waiting).release()).toBe('released')
      expect(await newcomer!.run('job', () => 'ran')).toBe('ran')
    })
  })
})
