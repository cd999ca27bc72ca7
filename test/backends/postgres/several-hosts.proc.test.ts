/** A URL or a client that lists several PostgreSQL hosts. */

import pg from 'pg'
import postgresJs from 'postgres'
import postgresJs3 from 'postgres3'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import type { Target } from '../../../src/index.ts'
import { readError } from '../../docs/advice/helpers.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'

const WAIT = { wait: '15s' } as const

describe.skipIf(DatabaseServer.isMissing(POSTGRES))('with several hosts', () => {
  const servers: DatabaseServer[] = []
  beforeAll(async () => {
    servers.push(await DatabaseServer.start(POSTGRES))
    servers.push(await DatabaseServer.start(POSTGRES))
  })
  afterAll(() => Promise.all(servers.map((server) => server.end())))

  const getUrl = (listed = servers): string =>
    `postgres://test@${listed.map(({ port }) => `127.0.0.1:${port}`).join()}/postgres`

  async function query(server: DatabaseServer, sql: string): Promise<unknown[]> {
    const client = new pg.Client(getUrl([server]))
    await client.connect()
    const { rows } = await client.query(sql)
    await client.end()
    return rows
  }

  /** Makes all other servers read-only, as a planned switchover does. Connections stay open. */
  async function setWritable(writable: DatabaseServer | undefined): Promise<void> {
    for (const server of servers) {
      const value = server === writable ? 'off' : 'on'
      await query(server, `ALTER SYSTEM SET default_transaction_read_only = ${value}`)
      await query(server, 'SELECT pg_reload_conf()')
      await expect
        .poll(() => query(server, 'SHOW transaction_read_only'))
        .toEqual([{ transaction_read_only: value }])
    }
  }

  test.each<[string, (url: string) => Target]>([
    ['a URL', (url) => url],
    ['postgres.js 3', (url) => postgresJs3(url)],
    ['postgres.js 4', (url) => postgresJs(url)],
  ])('%s finds the writable server, also after a switchover', async (name, toTarget) => {
    const locks = closeAfterTest(connect(toTarget(`${getUrl()}?target_session_attrs=read-write`)))
    for (const server of servers.toReversed()) {
      await setWritable(server)
      const direct = closeAfterTest(connect(getUrl([server])))
      expect(await locks.run(name, WAIT, () => direct.tryAcquire(name))).toBeFalsy()
    }
  })

  test('the error says so if no server is writable', async () => {
    await setWritable(undefined)
    await expect(closeAfterTest(connect(getUrl())).acquire('x', { wait: '2s' })).rejects.toThrow(
      'this server is a standby, or read-only',
    )
  })

  test.each(['127.0.0.1:1,STANDBY', 'STANDBY,127.0.0.1:1'])(
    'the error for %s names the server that is down, not the read-only one',
    async (hosts) => {
      await setWritable(undefined)
      const url = `postgres://test@${hosts.replace('STANDBY', `127.0.0.1:${servers[0]!.port}`)}/postgres`
      await readError(url, 'ECONNREFUSED 127.0.0.1:1')
    },
  )

  test.each<pg.PoolConfig>([
    { connectionString: 'postgres://test:secret@127.0.0.1:1,127.0.0.1:2/postgres' },
    { connectionString: 'postgres://test:secret@127.0.0.1,127.0.0.2/postgres' },
    { host: '127.0.0.1,127.0.0.2' },
  ])('a pg Pool with %j is rejected, because pg supports one host', async (options) => {
    await expect(
      closeAfterTest(connect(new pg.Pool(options))).acquire('x', WAIT),
    ).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: expect.stringMatching(/^(?!.*secret).*pg cannot connect to a list of hosts/),
    })
  })
})
