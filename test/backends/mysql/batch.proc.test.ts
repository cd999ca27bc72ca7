/** Batches on MySQL and MariaDB, and the setups in which they must not be used. */

import { once } from 'node:events'
import { type AddressInfo, connect as connectTo, createServer } from 'node:net'
import {
  type Connection,
  createConnection,
  type ResultSetHeader,
  type RowDataPacket,
} from 'mysql2/promise'
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import { isBatchingVersion } from '../../../src/backends/mysql/batch-support.ts'
import { createMysqlBackend } from '../../../src/backends/mysql/index.ts'
import {
  decodeWrittenMask,
  toBatchInsert,
  toBatchUpdate,
} from '../../../src/backends/mysql/statements.ts'
import { parseMysqlUrl } from '../../../src/backends/mysql/url.ts'
import type { Backend } from '../../../src/contract.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { CasBackend } from '../../../src/store/backend.ts'
import { acquireEach } from '../../harness/helpers/acquire-each.ts'
import { holdEach, releaseEach, renewEach, testBatching } from '../../harness/helpers/batching.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import {
  expectStoreMatchesMap,
  type StoreUnderTest,
} from '../../harness/helpers/store-reference.ts'
import { DatabaseServer, MARIADB } from '../../harness/servers/database.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'

// The backend is the real one. The spy only reveals its store.
vi.mock('../../../src/store/backend.ts', { spy: true })

const isMissing = DatabaseServer.isMissing(MARIADB)
const isMysql = Boolean(process.env['MYSQLD'])
let server: DatabaseServer
let url: string
let admin: Connection

beforeAll(async () => {
  if (isMissing) return
  const settings = ['--server-id=1', '--log-bin=binlog', '--binlog-format=MIXED']
  ;({ server, url } = await startMariadb({
    ...MARIADB,
    args: (...serverArgs) => [...MARIADB.args(...serverArgs), ...settings],
  }))
  admin = await createConnection(url)
})
afterAll(async () => {
  await admin?.end()
  await server?.end()
})

async function openBackend(targetUrl = url, timeoutMs = 60_000): Promise<Backend> {
  const backend = closeAfterTest(createMysqlBackend(parseMysqlUrl(targetUrl), timeoutMs))
  await backend.execute([{ op: 'inspect', name: 'warm-up' }])[0]
  return backend
}

async function sumStatus(...names: string[]): Promise<number> {
  const [rows] = await admin.query<RowDataPacket[]>(
    'SHOW GLOBAL STATUS WHERE Variable_name IN (?)',
    [names],
  )
  return rows.reduce((sum, row) => sum + Number(row['Value']), 0)
}

async function setGlobal(name: string, value: unknown): Promise<void> {
  const [[row]] = await admin.query<RowDataPacket[]>(`SELECT @@GLOBAL.${name} AS old`)
  await admin.query(`SET GLOBAL ${name} = ?`, [value])
  onTestFinished(async () => void (await admin.query(`SET GLOBAL ${name} = ?`, [row!['old']])))
}

async function lockDocument(name: string): Promise<() => Promise<unknown>> {
  const transaction = closeAfterTest(await createConnection(url))
  await transaction.query('BEGIN')
  await transaction.query('SELECT 1 FROM holdfast WHERE name = ? FOR UPDATE', [Buffer.from(name)])
  return () => transaction.query('ROLLBACK')
}

/** Returns the URL of a proxy that changes the packets of the server, but not their length. */
async function startProxy(change: (packet: Buffer, index: number) => void): Promise<string> {
  const proxy = createServer({ noDelay: true }, (client) => {
    const upstream = connectTo({ port: server.port, host: '127.0.0.1', noDelay: true })
    let index = 0
    for (const socket of [client, upstream]) socket.on('error', () => {})
    upstream.on('data', (packet: Buffer) => {
      change(packet, index++)
      client.write(packet)
    })
    client.on('close', () => upstream.destroy()).pipe(upstream)
  })
  onTestFinished(() => void proxy.close())
  await once(proxy.listen(0, '127.0.0.1'), 'listening')
  return url.replace(/:\d+\//, `:${(proxy.address() as AddressInfo).port}/`)
}

/** Acquires and releases ten names, and returns the number of UPDATEs of several rows. */
async function countBatchUpdates(backend: Backend, prefix: string): Promise<number> {
  const countBefore = await sumStatus('Com_update_multi')
  const names = await holdEach(backend, prefix, 10)
  expect(await Promise.all(releaseEach(backend, names))).not.toContain(false)
  return (await sumStatus('Com_update_multi')) - countBefore
}

test.each([
  ['10.6.0-MariaDB', true],
  ['11.4.2-MariaDB-ubu2404-log', true],
  ['10.11.19-MariaDB-0+deb12u1', true],
  ['8.0.33', true],
  ['8.0.35-27.1', true],
  ['8.0.39-0ubuntu0.22.04.1', true],
  ['8.0.31-google', true],
  ['10.5.9-MariaDB', false],
  ['5.7.44-log', false],
  ['8.0.30-Vitess', false],
  ['8.0.11-TiDB-v8.1.0', false],
  ['8.0.33-ShardingSphere-Proxy 5.5.0', false],
])('version %s gets batches: %s', (version, expected) => {
  expect(isBatchingVersion(version)).toBe(expected)
})

describe.skipIf(isMissing)('mysql', () => {
  testBatching({
    openBackend: (timeoutMs) => openBackend(url, timeoutMs),
    lockDocument,
    countRequests: () => sumStatus('Com_select', 'Com_insert', 'Com_update', 'Com_update_multi'),
    async writeBatch(requests) {
      const toStatement = requests[0]?.expectedVersion === '' ? toBatchInsert : toBatchUpdate
      const [{ insertId }] = await admin.query<ResultSetHeader>(
        ...toStatement('holdfast', requests, undefined),
      )
      return decodeWrittenMask(insertId, requests.length)
    },
  })

  test.each([
    { nameCount: 7, runs: 4 },
    { nameCount: 75, runs: 1 },
  ])('batches on $nameCount names store the same as their writes one by one', async (size) => {
    // A cleanup starts at random, and a batch would skip the row that it has locked.
    const random = vi.spyOn(realRuntime, 'random').mockReturnValue(0.99)
    onTestFinished(() => random.mockRestore())
    await openBackend(url, 600_000)
    const [store] = vi.mocked(CasBackend).mock.lastCall!
    const dump: StoreUnderTest['dump'] = async (prefix) => {
      const [rows] = await admin.query<RowDataPacket[]>(
        `SELECT *, TIMESTAMPDIFF(SECOND, '1970-01-01', expires_at) AS seconds
        FROM holdfast WHERE name LIKE ?`,
        [`${prefix}%`],
      )
      return rows.map(({ name, version, value, summary, seconds }) => ({
        name: String(name),
        version,
        value,
        summary,
        expiresAt: 1000 * seconds,
      }))
    }
    await expectStoreMatchesMap({ store, dump }, size)
  })

  test('a batch skips a locked row, instead of timing out and being repeated', async () => {
    const backend = await openBackend()
    const names = await holdEach(backend, 'skipped', 20)
    const unlock = await lockDocument('skipped-0')
    const countBefore = await sumStatus('Com_update')
    const [blocked, ...others] = releaseEach(backend, names)
    await Promise.all(others)
    expect((await sumStatus('Com_update')) - countBefore).toBeLessThan(others.length)
    await unlock()
    await blocked
  })

  test('a locked gap between rows does not hold up the other new names of a batch', async () => {
    const backend = await openBackend()
    for (const prefix of ['gap-3', 'gap-3z']) await holdEach(backend, prefix, 1)
    const unlock = await lockDocument('gap-3a')
    const blocked = Promise.all(acquireEach(backend, 'gap-3b', 1))
    const others = holdEach(backend, 'gap-4', 10)
    expect(await Promise.race([blocked, others])).toHaveLength(10)
    await unlock()
    expect(await blocked).toMatchObject([{ status: 'held' }])
  })

  test('a proxy that answers the handshake gets no batches, because it may shard', async () => {
    const proxyUrl = await startProxy((packet, index) => {
      // The thread ID follows the header, the protocol version and the server version.
      if (index === 0) packet.writeUInt32LE(1_000_000, packet.indexOf(0, 5) + 1)
    })
    const countBefore = await sumStatus('Com_insert')
    expect(await countBatchUpdates(await openBackend(proxyUrl), 'proxied')).toBe(0)
    expect((await sumStatus('Com_insert')) - countBefore).toBe(10)
  })

  test('a reply that does not say which rows were written is not trusted', async () => {
    const proxyUrl = await startProxy((packet) => {
      // Replaces the mask of three rows, which follows the number of affected rows.
      if (packet.includes('Rows matched: 3') && packet[6] === 0b1110) packet[6] = 0
    })
    const backend = await openBackend(proxyUrl)
    const names = await holdEach(backend, 'masked', 3)
    expect(await Promise.all(releaseEach(backend, names))).toEqual([true, true, true])
    expect(await countBatchUpdates(backend, 'after-masked')).toBe(0)
  })

  test('with binlog_format = MIXED, a batch is logged as rows', async () => {
    expect(await countBatchUpdates(await openBackend(), 'mixed')).toBeGreaterThan(0)
    const [[log]] = await admin.query<RowDataPacket[]>('SHOW BINARY LOGS')
    const [events] = await admin.query<RowDataPacket[]>('SHOW BINLOG EVENTS IN ?', [
      log!['Log_name'],
    ])
    const queries = events.filter((event) => event['Event_type'] === 'Query')
    expect(queries.some((event) => String(event['Info']).includes('INSERT INTO'))).toBe(true)
    expect(queries.filter((event) => String(event['Info']).includes('SKIP LOCKED'))).toEqual([])
  })

  test('with binlog_format = STATEMENT, writes are not batched', async () => {
    await setGlobal('binlog_format', 'STATEMENT')
    expect(await countBatchUpdates(await openBackend(), 'statement')).toBe(0)
  })

  test('batches of renewals stop on a demoted primary', async () => {
    const backend = await openBackend()
    const names = await holdEach(backend, 'demoted', 10)
    await setGlobal('read_only', 1)
    await expect
      .poll(() => Promise.all(renewEach(backend, names)).catch(String))
      .toContain('read-only')
  })

  test.skipIf(isMysql).each([0, 1])(
    'a replica can parse the logged statement of a batch (semi-synchronous: %d)',
    async (isEnabled) => {
      await setGlobal('rpl_semi_sync_master_timeout', 3_600_000)
      await setGlobal('rpl_semi_sync_master_wait_no_slave', 0)
      await setGlobal('rpl_semi_sync_master_enabled', isEnabled)
      const backend = await openBackend()
      await admin.query('SET GLOBAL rpl_semi_sync_master_timeout = 0')
      await admin.query('FLUSH BINARY LOGS')
      await holdEach(backend, `logged ${isEnabled}`, 10)
      const [[log]] = await admin.query<RowDataPacket[]>('SHOW MASTER STATUS')
      const [events] = await admin.query<RowDataPacket[]>('SHOW BINLOG EVENTS IN ?', [log!['File']])
      const batches = events
        .map((event) => String(event['Info']).replace(/^use .*?; /, ''))
        .filter((sql) => sql.includes('SET STATEMENT'))
      expect(batches).not.toEqual([])
      for (const sql of batches) await admin.query('PREPARE replayed FROM ?', [sql])
    },
  )

  test.skipIf(isMysql)(
    'a batch that is killed before it is replicated grants nothing',
    async () => {
      await setGlobal('rpl_semi_sync_master_timeout', 3_600_000)
      await setGlobal('rpl_semi_sync_master_wait_no_slave', 0)
      await setGlobal('rpl_semi_sync_master_enabled', 1)
      const backend = await openBackend()
      await admin.query('SET GLOBAL rpl_semi_sync_master_timeout = 0')
      expect(await countBatchUpdates(backend, 'semi-sync')).toBeGreaterThan(0)
      const names = await holdEach(backend, 'killed', 10)
      await admin.query(
        'SET GLOBAL rpl_semi_sync_master_enabled = 0, GLOBAL rpl_semi_sync_master_timeout = 3600000, GLOBAL rpl_semi_sync_master_wait_no_slave = 1',
      )
      await admin.query('SET GLOBAL rpl_semi_sync_master_enabled = 1')
      const renewals = Promise.allSettled(renewEach(backend, names))
      const findWaiting = async (): Promise<RowDataPacket[]> =>
        (
          await admin.query<RowDataPacket[]>(
            "SELECT id FROM information_schema.processlist WHERE state LIKE '%semi-sync%' AND info LIKE '%SKIP LOCKED%'",
          )
        )[0]
      await expect.poll(findWaiting).toHaveLength(1)
      for (const { id } of await findWaiting()) await admin.query('KILL QUERY ?', [id])
      expect((await renewals).filter(({ status }) => status === 'fulfilled')).toEqual([])
    },
  )
})
