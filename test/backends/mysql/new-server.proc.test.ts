/** MySQL and MariaDB report a promotion and a restart that can lose commits, and nothing else. */

import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { type Connection, createConnection, type RowDataPacket } from 'mysql2/promise'
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from 'vitest'
import { createMysqlBackend } from '../../../src/backends/mysql/index.ts'
import { formatCreateTable } from '../../../src/backends/mysql/table.ts'
import { parseMysqlUrl } from '../../../src/backends/mysql/url.ts'
import { type Backend, LOCK_DELAY_MS } from '../../../src/contract.ts'
import { eventually } from '../../harness/clocks/host-clock.ts'
import { connect } from '../../harness/connect.ts'
import { acquireEach } from '../../harness/helpers/acquire-each.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { readStatus } from '../../harness/helpers/mysql-status.ts'
import { startRewritingProxy } from '../../harness/helpers/rewriting-proxy.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { queryMysql } from '../../harness/servers/admin.ts'
import {
  DatabaseServer,
  galera,
  MARIADB,
  startGaleraPair,
  withArgs,
} from '../../harness/servers/database.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'

const toUrl = (port: number): string => `mysql://test@127.0.0.1:${port}/shop`
let lockCount = 0

/** A backend that records its reports of new servers, and its grants, in order. */
class Client {
  readonly backend: Backend
  readonly #history: string[] = []

  constructor(url: string) {
    this.backend = closeAfterTest(createMysqlBackend(parseMysqlUrl(url), 60_000))
    this.backend.subscribe((event) => {
      if (event.type === 'new-server')
        this.#history.push(event.ageMs < LOCK_DELAY_MS ? 'delay' : 'delay is over')
    })
  }

  /** Takes free locks, and returns what has happened since the last call. */
  async lock(count = 1): Promise<string[]> {
    const grants = acquireEach(this.backend, `lock:${(lockCount += 1)}`, count)
    await Promise.any(grants)
    this.#history.push('grant')
    await Promise.all(grants)
    return this.#history.splice(0)
  }

  /** Reads, and repeats that like the real client if it meets a connection that has ended. */
  async reconnect(): Promise<void> {
    const inspect = () => this.backend.execute([{ op: 'inspect', name: 'any' }])[0]!
    await eventually(
      () =>
        inspect().then(
          () => true,
          () => false,
        ),
      'a connection that works',
    )
  }
}

describe.skipIf(DatabaseServer.isMissing(MARIADB))('mysql', () => {
  let servers: DatabaseServer[] = []
  let first: Connection
  let second: Connection
  let endpoint: TcpProxy
  const openClient = (): Client => new Client(toUrl(endpoint.port))

  beforeAll(async () => {
    const start = (id: number) => startMariadb(withArgs(MARIADB, `--server-id=${id}`))
    servers = (await Promise.all([start(1), start(2)])).map(({ server }) => server)
  })
  afterAll(() => Promise.all(servers.map((server) => server.end())))
  beforeEach(async () => {
    const reset = async (index: number): Promise<Connection> => {
      const admin = closeAfterTest(await createConnection(toUrl(servers[index]!.port)))
      admin.on('error', () => {})
      await admin.query(`SET GLOBAL read_only = OFF, GLOBAL server_id = ${index + 1}`)
      await admin.query('SET GLOBAL innodb_flush_log_at_trx_commit = 1')
      await admin.query(formatCreateTable())
      await admin.query('DELETE FROM holdfast')
      return admin
    }
    ;[first, second] = await Promise.all([reset(0), reset(1)])
    endpoint = closeAfterTest(await TcpProxy.start(servers[0]!.port))
  })

  /** Brings a replica up to date. It lacks everything that is written afterwards. */
  async function replicate(source: Connection, replica: Connection): Promise<void> {
    const [rows] = await source.query<RowDataPacket[]>('SELECT * FROM holdfast')
    await replica.query('REPLACE INTO holdfast VALUES ?', [rows.map(Object.values)])
  }

  async function failOver(index: number, ...clients: Client[]): Promise<void> {
    endpoint.redirect(servers[index]!.port)
    for (const client of clients) await client.reconnect()
  }

  async function readMarker(admin: Connection): Promise<string | undefined> {
    const sql = "SELECT summary FROM holdfast WHERE name = 'server:'"
    return (await admin.query<RowDataPacket[]>(sql))[0][0]?.['summary']
  }

  test('after a failover, the holder of a lost lock is told, and the next one is held back', async () => {
    const open = () => closeAfterTest(connect(toUrl(endpoint.port), { ttl: '1h', wait: '1m' }))
    const [holder, other] = [open(), open()]
    await other.run('warm-up', () => {})
    await replicate(first, second)
    const lease = await holder.acquire('report')
    const lost = once(lease.signal, 'abort')
    // A stall can only make the delay end later than this timer.
    const timer = sleep(LOCK_DELAY_MS * 0.9, 'timer')
    endpoint.redirect(servers[1]!.port)
    const started = open().run('report', () => 'next holder')
    expect(await Promise.race([timer, started])).toBe('timer')
    await Promise.all([lost, started])
  })

  test('a brand-new server, a lost connection and a deleted marker cause no delay', async () => {
    const client = openClient()
    expect(await client.lock()).toEqual(['grant'])
    await failOver(0, client)
    expect(await client.lock()).toEqual(['grant'])
    await first.query('DELETE FROM holdfast')
    expect(await client.lock()).toEqual(['grant'])
    expect(await openClient().lock()).toEqual(['grant'])
  })

  test('a new client needs one statement before its first lock, and two for the lock', async () => {
    await first.query('SET GLOBAL innodb_flush_log_at_trx_commit = 2')
    await openClient().lock()
    const countStatements = async (): Promise<number[]> => {
      const kinds = ['Com_show_variables', 'Com_select', 'Com_insert']
      return Promise.all(kinds.map((kind) => readStatus(first, kind)))
    }
    const before = await countStatements()
    await openClient().lock()
    const after = await countStatements()
    expect(after.map((count, index) => count - before[index]!)).toEqual([1, 1, 1])
  })

  test.each([1, 30])('a promotion is reported once, before %i grants', async (count) => {
    const old = openClient()
    await old.lock()
    await replicate(first, second)
    await failOver(1, old)
    const newcomer = openClient()
    expect(await old.lock(count)).toEqual(['delay', 'grant'])
    // This client never saw the first server, and finds its marker.
    await replicate(first, second)
    expect(await newcomer.lock(count)).toEqual(['delay', 'grant'])
    await failOver(1, old, newcomer)
    for (const client of [old, newcomer]) expect(await client.lock(count)).toEqual(['grant'])
  })

  test('clients that come after the delay have none of their own', async () => {
    const idle = openClient()
    await idle.lock()
    await replicate(first, second)
    await failOver(1)
    expect(await openClient().lock()).toEqual(['delay', 'grant'])
    await sleep(LOCK_DELAY_MS * 1.1)
    await idle.reconnect()
    expect(await idle.lock()).toEqual(['delay is over', 'grant'])
    expect(await openClient().lock()).toEqual(['grant'])
  })

  test('a replica is no evidence until it is promoted, even on an open connection', async () => {
    await openClient().lock()
    await replicate(first, second)
    await second.query('SET GLOBAL read_only = ON')
    const [returning, staying] = [openClient(), new Client(toUrl(servers[1]!.port))]
    await failOver(1, returning, staying)
    await failOver(0, returning)
    expect(await returning.lock()).toEqual(['grant'])
    await second.query('SET GLOBAL read_only = OFF')
    expect(await staying.lock()).toEqual(['delay', 'grant'])
  })

  test('a client that only reads leaves the marker of a writable replica alone', async () => {
    await openClient().lock()
    await replicate(first, second)
    const reader = openClient()
    await failOver(1, reader)
    // These reads give a write in the background the time to finish.
    for (let count = 0; count < 50; count += 1) await reader.reconnect()
    expect(await readMarker(second)).toBe(await readMarker(first))
  })

  test('a client that was idle on its connection notices a failback', async () => {
    const idle = new Client(toUrl(servers[0]!.port))
    await idle.lock()
    await replicate(first, second)
    await failOver(1)
    await openClient().lock()
    await replicate(second, first)
    expect(await idle.lock()).toEqual(['delay', 'grant'])
  })

  test('a server that lacks the latest marker is new, and the other clients learn that', async () => {
    const client = openClient()
    await client.lock()
    // The second server has no marker at all, and the first one keeps its own old marker.
    for (const [index, admin] of [[1, second] as const, [0, first] as const]) {
      await failOver(index, client)
      expect(await client.lock()).toEqual(['delay', 'grant'])
      expect(JSON.parse((await readMarker(admin))!)).toMatchObject({
        server: String(index + 1),
        seenAt: expect.toSatisfy((seenAt: number) => seenAt > 0) as number,
      })
    }
  })

  test.each([
    ['an insert', /INSERT INTO/, 1, false],
    ['an update', /UPDATE holdfast/, 1, true],
    ['a batch of inserts', /NULL\).*\), \('/s, 30, false],
    ['a batch of updates', /AS writable/, 30, true],
  ])('%s that reaches a new server grants nothing unreported', async (_, write, count, exists) => {
    const client = openClient()
    await client.lock(count)
    const history: string[] = []
    client.backend.subscribe(({ type }) => type === 'new-server' && history.push(type))
    const stalled = endpoint.stall(write, 'up')
    const prefix = exists ? `lock:${lockCount}` : 'lock:unused'
    const results = acquireEach(client.backend, prefix, count, { blocking: true })
    await stalled
    // To a client, this looks like a proxy that keeps its connections open during a failover.
    await first.query('SET GLOBAL server_id = 3')
    endpoint.heal()
    await Promise.all(results)
    expect(history).toEqual(['new-server'])
  })

  test('a marker that cannot be written delays a client only once', async () => {
    await openClient().lock()
    await replicate(first, second)
    await second.query(`CREATE TRIGGER refuse BEFORE UPDATE ON holdfast FOR EACH ROW
      SIGNAL SQLSTATE '45000'`)
    onTestFinished(
      async () => void (await queryMysql(servers[1]!.port, 'DROP TRIGGER shop.refuse')),
    )
    await failOver(1)
    const client = openClient()
    expect(await client.lock()).toEqual(['delay', 'grant'])
    await failOver(1, client)
    expect(await client.lock()).toEqual(['grant'])
    expect(await readMarker(second)).toBe(await readMarker(first))
  })

  test('a proxy whose shards have different IDs causes no delay', async () => {
    let shard = 0
    const url = await startRewritingProxy(toUrl(servers[0]!.port), (packet) =>
      packet.includes('LEFT JOIN')
        ? packet.replace('@@GLOBAL.server_id', String(7 + ((shard += 1) % 2)).padEnd(18))
        : packet.replace("('version',", "('vitess!',"),
    )
    for (const client of [new Client(url), new Client(url)])
      for (const _ of [1, 2, 3]) expect(await client.lock()).toEqual(['grant'])
  })

  test('locks work if a proxy rejects the check, and diagnose says so', async () => {
    const listChecks = async ({ backend }: Client): Promise<string[]> =>
      (await backend.diagnose()).map(({ check }) => check)
    const rename = (packet: string): string => packet.replace('server_id', 'server_no')
    const client = new Client(await startRewritingProxy(toUrl(servers[0]!.port), rename))
    expect(await client.lock()).toEqual(['grant'])
    expect(await listChecks(client)).toContain('restarts')
    expect(await listChecks(openClient())).not.toContain('restarts')
  })

  test('a restart is reported only if it can have lost commits', async () => {
    const [server] = servers
    const client = openClient()
    const restartAfter = async (setting: string): Promise<string[]> => {
      await queryMysql(server!.port, `SET GLOBAL ${setting}`)
      expect(await client.lock()).toEqual(['grant'])
      // The server counts its starts in seconds.
      const readUptime = () => queryMysql(server!.port, "SHOW GLOBAL STATUS LIKE 'Uptime'")
      await expect.poll(async () => Number((await readUptime())!['Value'])).toBeGreaterThan(0)
      await server!.crash()
      await client.reconnect()
      return client.lock()
    }
    // A change of the setting alone is no restart.
    await client.lock()
    await first.query('SET GLOBAL innodb_flush_log_at_trx_commit = 2')
    expect(await client.lock()).toEqual(['grant'])
    expect(await restartAfter('innodb_flush_log_at_trx_commit = 1')).toEqual(['grant'])
    expect(await restartAfter('innodb_flush_log_at_trx_commit = 2')).toEqual(['delay', 'grant'])
  })
})

test.skipIf(DatabaseServer.isMissing(galera(0)))(
  'a client leaves a Galera node without a quorum, and the next node causes no delay',
  async () => {
    const [healthy, lost] = closeAfterTest(await startGaleraPair()).nodes
    const setOption = (node: DatabaseServer, option: string) =>
      queryMysql(node.port, `SET GLOBAL wsrep_provider_options = '${option}'`)
    await queryMysql(lost!.port, 'CREATE DATABASE shop', 'SET GLOBAL server_id = 2')
    // With this weight, the node keeps the quorum alone, as two nodes of three would.
    await setOption(healthy!, 'pc.weight=2')
    const balancer = closeAfterTest(await TcpProxy.start(lost!.port))
    const client = new Client(toUrl(balancer.port))
    await client.lock()

    balancer.redirectNew(healthy!.port)
    await setOption(lost!, 'gmcast.isolate=1')
    const readStatusOf = async (node: DatabaseServer, name: string): Promise<unknown> =>
      (await queryMysql(node.port, `SHOW STATUS LIKE '${name}'`))!['Value']
    await expect.poll(() => readStatusOf(lost!, 'wsrep_ready')).toBe('OFF')
    await expect.poll(() => readStatusOf(healthy!, 'wsrep_cluster_size')).toBe('1')
    await client.reconnect()
    expect(await client.lock()).toEqual(['grant'])
    expect(await new Client(toUrl(balancer.port)).lock()).toEqual(['grant'])
  },
)
