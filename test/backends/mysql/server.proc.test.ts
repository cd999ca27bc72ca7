/** MySQL and MariaDB: their errors, their clocks, their settings, and crashes. */

import { execFile } from 'node:child_process'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { drizzle } from 'drizzle-orm/mysql2'
import {
  type Connection,
  createConnection,
  createPool,
  type Pool,
  type RowDataPacket,
} from 'mysql2/promise'
import { DataSource } from 'typeorm'
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import { createMysqlBackend } from '../../../src/backends/mysql/index.ts'
import { formatCreateTable } from '../../../src/backends/mysql/table.ts'
import { parseMysqlUrl } from '../../../src/backends/mysql/url.ts'
import type { Locks } from '../../../src/index.ts'
import type { TableState } from '../../../src/queue/lock-table.ts'
import { expectFixed } from '../../docs/advice/helpers.ts'
import { connect } from '../../harness/connect.ts'
import { holdEach, releaseEach } from '../../harness/helpers/batching.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { expectSurvivesDroppedConnections } from '../../harness/helpers/idle-connections.ts'
import { startRewritingProxy } from '../../harness/helpers/rewriting-proxy.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { DatabaseServer, galera, MARIADB, startGaleraPair } from '../../harness/servers/database.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'

const isMissing = DatabaseServer.isMissing(MARIADB)
let server: DatabaseServer
let url: string
let admin: Connection

beforeAll(async () => {
  if (isMissing) return
  // In this time zone, an hour repeats on 25 October 2026.
  process.env['TZ'] = 'Europe/Berlin'
  ;({ server, url } = await startMariadb())
  admin = await createConnection(url)
})
afterAll(async () => {
  await admin?.end()
  await server?.end()
})

function connectLocks(targetUrl = url): Locks {
  return closeAfterTest(connect(targetUrl, { requestTimeoutMs: 20_000 }))
}

/** Sets a global setting until the end of the test. */
async function setGlobal(name: string, value: string): Promise<void> {
  const [[row]] = await admin.query<RowDataPacket[]>(`SELECT @@GLOBAL.${name} AS old`)
  await admin.query(`SET GLOBAL ${name} = ${value}`)
  onTestFinished(async () => void (await admin.query(`SET GLOBAL ${name} = ?`, [row!['old']])))
}

/** Makes new connections read-only, until the test ends or the returned function is called. */
async function makeReadOnly(): Promise<() => Promise<void>> {
  await admin.query('SET GLOBAL TRANSACTION READ ONLY')
  const makeWritable = async (): Promise<void> =>
    void (await admin.query('SET GLOBAL TRANSACTION READ WRITE'))
  onTestFinished(makeWritable)
  return makeWritable
}

describe.skipIf(isMissing)('mysql', () => {
  test('leases expire by a clock that does not jump when daylight saving time ends', async () => {
    await connectLocks().run('a', () => {})
    const readClockAt = async (timestamp: string): Promise<number> => {
      const seconds = Date.parse(timestamp) / 1000
      await admin.query(`SET timestamp = ${seconds}`)
      const [[row]] = await admin.query<RowDataPacket[]>(
        "SELECT TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) / 1000 AS now, HOUR(NOW()) AS hour",
      )
      expect(row!['hour']).toBe(2)
      return Number(row!['now'])
    }
    // The local time is half past two both times.
    expect(await readClockAt('2026-10-25T00:30:00Z')).toBe(Date.parse('2026-10-25T00:30:00Z'))
    expect(await readClockAt('2026-10-25T01:30:00Z')).toBe(Date.parse('2026-10-25T01:30:00Z'))
    await admin.query('SET timestamp = DEFAULT')
  })

  test("the server's autocommit and sql_mode neither delay nor truncate a write", async () => {
    await setGlobal('autocommit', '0')
    await setGlobal('sql_mode', "''")
    const [first, second] = [connectLocks(), connectLocks()]
    const lease = await first.acquire('b', { label: 'ü'.repeat(60) })
    expect(await second.tryAcquire('b')).toBeUndefined()
    await lease.release()
    await second.run('b', () => {})
  })

  test('inspecting a lock writes nothing, even if its name is not ASCII', async () => {
    await connectLocks().acquire('José')
    const readVersions = async (): Promise<unknown> =>
      (await admin.query('SELECT name, version FROM holdfast'))[0]
    const versionsBefore = await readVersions()
    expect(await connectLocks().admin.inspect('José')).toMatchObject({ name: 'José' })
    expect(await readVersions()).toEqual(versionsBefore)
  })

  test('thousands of readers hold one lock', async () => {
    // On a busy machine, this crowd can take longer than the default TTL.
    const locks = closeAfterTest(connect(url, { ttl: '1h', requestTimeoutMs: 60_000 }))
    const lock = locks.readWriteLock('read by all').readLock()
    const leases = await Promise.all(Array.from({ length: 3000 }, () => lock.acquire()))
    expect((await connectLocks().admin.inspect('read by all'))?.holders).toHaveLength(leases.length)
    await Promise.all(leases.map((lease) => lease.release()))
  })

  test.each([
    [
      'a database that is not there',
      async () => url.replace('shop', 'nowhere'),
      "Unknown database 'nowhere'",
    ],
    [
      'a server that is read-only',
      async () => {
        await makeReadOnly()
        return url
      },
      'use the URL of the primary',
    ],
    ['a server without encryption', async () => `${url}?ssl=true`, 'remove ssl from the URL'],
  ] as const)('%s: the error names the next step', async (_, getUrl, text) => {
    await expect(connectLocks(await getUrl()).tryAcquire('c')).rejects.toThrow(text)
  })

  test('the mysql2 pool inside TypeORM works', async () => {
    const source = new DataSource({ type: 'mysql', url })
    await source.initialize()
    onTestFinished(() => source.destroy())
    const locks = closeAfterTest(
      connect((source.driver as unknown as { readonly pool: Pool }).pool),
    )
    expect(await locks.run('typeorm', () => 'ran')).toBe('ran')
  })

  test('a Drizzle database on a mysql2 pool works', async () => {
    const pool = createPool(url)
    onTestFinished(() => pool.end())
    expect(await closeAfterTest(connect(drizzle(pool))).run('drizzle', () => 'ran')).toBe('ran')
  })

  test('the locks can be closed while the timers of a test are faked', async () => {
    const locks = connect(url)
    await locks.run('faked', () => {})
    const timeout = sleep(30_000, 'it hangs', { ref: false })
    vi.useFakeTimers()
    const closed = await Promise.race([locks.close(), timeout])
    vi.useRealTimers()
    expect(closed).toBeUndefined()
  })

  test('a refused connection leaks no socket', async () => {
    const program = `import { subscribe } from 'node:diagnostics_channel'
      import { connect } from 'holdfast'
      const sockets = []
      subscribe('net.client.socket', ({ socket }) => sockets.push(new WeakRef(socket)))
      const locks = connect('mysql://test@127.0.0.1:${await freePort()}/shop')
      while (sockets.length < 30) await locks.tryAcquire('a').catch(() => {})
      await new Promise((done) => setTimeout(done, 100))
      gc()
      console.log(sockets.slice(0, 30).filter((each) => each.deref()).length)
      await locks.close()`
    const { stdout } = await promisify(execFile)(process.execPath, [
      '--expose-gc',
      '--input-type=module',
      '-e',
      program,
    ])
    expect(Number(stdout)).toBeLessThan(15)
  })

  test('without code generation from strings, a pool with disableEval works, and the error for a URL names that option', async () => {
    const program = `
    import { connect } from 'holdfast'
    import { createPool } from 'mysql2/promise'
    for (const target of [createPool({ uri: '${url}', disableEval: true }), '${url}'])
      await connect(target).run('a', () => 'ran').then(console.log, ({ message }) => console.log(message))
    process.exit()`
    const args = ['--disallow-code-generation-from-strings', '--input-type=module', '-e', program]
    const { stdout } = await promisify(execFile)(process.execPath, args)
    expect(stdout).toMatch(/^ran\n.*disableEval/)
  })

  test("in an application's database, the client warns once that a migration tool may drop its table", async () => {
    const warnings: string[] = []
    const onWarning = ({ message }: Error): void => void warnings.push(message)
    process.on('warning', onWarning)
    onTestFinished(() => void process.off('warning', onWarning))
    const listChecks = async (database: string): Promise<string[]> => {
      const databaseUrl = url.replace('shop', database)
      const runOnNewClient = async (): Promise<void> => {
        await using locks = connectLocks(databaseUrl)
        await locks.run('a', { wait: '1m' }, () => {})
      }
      await Promise.all(Array.from({ length: 3 }, runOnNewClient))
      await using locks = connectLocks(databaseUrl)
      return (await locks.admin.diagnose()).map(({ check }) => check)
    }
    await admin.query('CREATE DATABASE locks')
    expect(await listChecks('locks')).not.toContain('table')
    expect(warnings).toEqual([])
    await admin.query('CREATE DATABASE app')
    await admin.query('CREATE TABLE app.orders (id INT)')
    expect(await listChecks('app')).toContain('table')
    expect(await listChecks('app')).toContain('table')
    expect(warnings).toEqual([expect.stringContaining('database of their own')])
  })

  test('a silently dropped connection delays a tryAcquire and a waiter, but loses no lease', async () => {
    const proxy = closeAfterTest(await TcpProxy.start(Number(new URL(url).port)))
    const locks = closeAfterTest(
      connect(url.replace(/:\d+\//, `:${proxy.port}/`), { requestTimeoutMs: 20_000 }),
    )
    await expectSurvivesDroppedConnections(locks, proxy, 'forgotten')
  })

  test('a release that was written but lost its reply succeeds', async () => {
    const proxy = closeAfterTest(await TcpProxy.start(Number(new URL(url).port)))
    const lease = await connectLocks(url.replace(/:\d+\//, `:${proxy.port}/`)).acquire('answer')
    const written = proxy.stall(/Rows matched: 1/, 'down')
    const released = lease.release()
    await written
    expect(await released).toBe('released')
  })

  test('locks work on a server that does not show its settings, such as a half-upgraded MySQL 5.7', async () => {
    // The server rejects this as a syntax error.
    const targetUrl = await startRewritingProxy(url, (statement) =>
      statement.replace('SHOW GLOBAL', 'SHOW GLOBUL'),
    )
    expect(await connectLocks(targetUrl).run('settings', () => 'ran')).toBe('ran')
  })

  test('a proxy that sends reads to a replica, such as ProxySQL, is safe at any replication lag', async () => {
    await connectLocks().run('split', () => {})
    // This stands for the copy of the table on the replica. The rules are those in the documentation of ProxySQL.
    await admin.query('CREATE TABLE holdlate LIKE holdfast')
    // Before the text of a statement come five bytes.
    const isRead = (packet: string): boolean =>
      packet.startsWith('SELECT', 5) && !packet.endsWith('FOR UPDATE')
    const targetUrl = await startRewritingProxy(url, (packet) =>
      isRead(packet) ? packet.replaceAll('holdfast', 'holdlate') : packet,
    )
    const [first, second] = [connectLocks(targetUrl), connectLocks(targetUrl)]
    const lease = await first.acquire('split')
    expect(await second.tryAcquire('split')).toBeUndefined()
    const next = second.acquire('split')
    await lease.release()
    expect((await next).fencingToken).toBeGreaterThan(lease.fencingToken)
  })

  test('a caller waits for a server that is temporarily read-only', async () => {
    const locks = connectLocks()
    await locks.run('for a while', () => {})
    const makeWritable = await makeReadOnly()
    const waiting = connectLocks().run('for a while', { wait: '10m' }, () => 'ran')
    await sleep(1000)
    await makeWritable()
    expect(await waiting).toBe('ran')
  })

  test('an account that is exempt from read_only stops locking on a demoted primary', async () => {
    // The lease must outlast the retries of `renew`, which take one request timeout.
    const locks = closeAfterTest(connect(url, { ttl: '10m', wait: '1m' }))
    for (const _ of [1, 2]) await locks.run('demoted', () => {})
    const lease = await locks.acquire('demoted')
    await setGlobal('read_only', 'ON')
    const readOnlyError = expect.stringContaining('read-only') as string
    await expect(connectLocks().tryAcquire('new')).rejects.toMatchObject({ message: readOnlyError })
    await expect
      .poll(() => lease.renew().catch((error: unknown) => error))
      .toMatchObject({ code: 'UNAVAILABLE' })
    expect(await connectLocks().admin.diagnose()).toContainEqual({
      severity: 'error',
      check: 'replica',
      message: readOnlyError,
    })
    await admin.query('SET GLOBAL read_only = OFF')
    await expect.poll(() => lease.renew().then(() => lease.state, String)).toBe('held')
  })

  test.for(['MIXED', 'STATEMENT'])(
    'with binlog_format = %s, no replica has to evaluate a deadline or its own ID',
    async (format) => {
      const settings = ['--server-id=1', '--log-bin=binlog', `--binlog-format=${format}`]
      const logging = await startMariadb({
        ...MARIADB,
        args: (...serverArgs) => [...MARIADB.args(...serverArgs), ...settings],
      })
      closeAfterTest(logging.server)
      const locks = connectLocks(logging.url)
      for (let round = 0; round < 10; round += 1) await locks.run('logged', () => {})
      const [events] = await closeAfterTest(await createConnection(logging.url)).query<
        RowDataPacket[]
      >('SHOW BINLOG EVENTS')
      const statements = events
        .filter((event) => event['Event_type'] === 'Query')
        .map((event) => String(event['Info']))
      // The marker and the lock. With MIXED, a write that depends on its server is logged as a row.
      const inserts = statements.filter((sql) => sql.includes('INSERT INTO holdfast'))
      expect(inserts).toHaveLength(format === 'MIXED' ? 1 : 2)
      expect(statements.filter((sql) => sql.includes('server_id'))).toEqual([])
      expect(statements.filter((sql) => sql.includes('UTC_TIMESTAMP(6)'))).toEqual([])
    },
  )

  test('locks work with binlog_format = STATEMENT and READ COMMITTED', async () => {
    const settings = ['--server-id=1', '--log-bin=binlog', '--binlog-format=STATEMENT']
    const logging = await startMariadb({
      ...MARIADB,
      args: (...serverArgs) => [...MARIADB.args(...serverArgs), ...settings],
    })
    closeAfterTest(logging.server)
    const connection = closeAfterTest(await createConnection(logging.url))
    await connection.query('SET GLOBAL TRANSACTION ISOLATION LEVEL READ COMMITTED')
    const locks = connectLocks(logging.url)
    // Concurrent locks open further connections, each with a session of its own.
    const names = ['a', 'b', 'c', 'd', 'a', 'b', 'c', 'd']
    expect(await Promise.all(names.map((name) => locks.run(name, () => name)))).toEqual(names)
  })

  test('diagnose reports a binary log that excludes the locks', async () => {
    const settings = ['--server-id=1', '--log-bin=binlog', '--binlog-do-db=other']
    const filtered = await startMariadb({
      ...MARIADB,
      args: (...serverArgs) => [...MARIADB.args(...serverArgs), ...settings],
    })
    closeAfterTest(filtered.server)
    const reason = expect.stringContaining('binlog_do_db') as string
    expect(await connectLocks(filtered.url).admin.diagnose()).toContainEqual({
      severity: 'error',
      check: 'replication',
      message: reason,
    })
    expect(await connectLocks(filtered.url).run('single server', () => 'ran')).toBe('ran')
  })

  test.skipIf(process.env['MYSQLD'])(
    'with semi-synchronous replication, such a filter is refused',
    async () => {
      const settings = [
        '--server-id=1',
        '--log-bin=binlog',
        '--binlog-do-db=other',
        '--rpl-semi-sync-master-enabled',
      ]
      const filtered = await startMariadb({
        ...MARIADB,
        args: (...serverArgs) => [...MARIADB.args(...serverArgs), ...settings],
      })
      closeAfterTest(filtered.server)
      const refusal = {
        code: 'INVALID_CONFIG',
        message: expect.stringContaining('binlog_do_db') as string,
      }
      await expect(connectLocks(filtered.url).acquire('x')).rejects.toMatchObject(refusal)
      await expect(connectLocks(filtered.url).admin.diagnose()).rejects.toMatchObject(refusal)
      // Without a replica, each write would wait for the timeout of semi-synchronous replication.
      settings.push('--binlog-do-db=shop', '--rpl-semi-sync-master-timeout=1')
      await filtered.server.crash()
      await expectFixed(filtered.url, 'binlog_do_db')
    },
  )

  test.skipIf(process.env['MYSQLD'])(
    'the table is not created with an engine that the server substitutes for InnoDB',
    async () => {
      await admin.query('CREATE DATABASE substituted')
      await setGlobal('enforce_storage_engine', 'Aria')
      const locks = connectLocks(url.replace(/shop$/, 'substituted'))
      await expect(locks.tryAcquire('a')).rejects.toThrow('NO_ENGINE_SUBSTITUTION')
    },
  )

  test('a write that the server rolls back after a write conflict is retried', async () => {
    if (!process.env['MYSQLD']) await setGlobal('innodb_snapshot_isolation', '1')
    await admin.query('SET GLOBAL TRANSACTION ISOLATION LEVEL SERIALIZABLE')
    onTestFinished(
      async () =>
        void (await admin.query('SET GLOBAL TRANSACTION ISOLATION LEVEL REPEATABLE READ')),
    )
    const locks = connectLocks()
    await locks.run('faster', () => {})
    await admin.query('BEGIN')
    await admin.query(
      "UPDATE holdfast SET expires_at = expires_at + INTERVAL 1 SECOND WHERE name = 'lock:faster'",
    )
    const lease = locks.acquire('faster')
    const watcher = closeAfterTest(await createConnection(url))
    const lockWaitSql = "SELECT 1 FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'"
    // The server refreshes this view only if it has not been read for 100 ms.
    const countLockWaits = async (): Promise<number> =>
      (await watcher.query<RowDataPacket[]>(lockWaitSql))[0].length
    await expect.poll(countLockWaits, { interval: 200 }).toBe(1)
    await admin.query('COMMIT')
    expect((await lease).fencingToken).toBeGreaterThan(0)
  })

  test('old rows are deleted, and fencing tokens keep increasing', async () => {
    const locks = connectLocks()
    const first = await locks.run('old', ({ fencingToken }) => fencingToken)
    await admin.query("UPDATE holdfast SET expires_at = '2020-01-01'")
    const hasOldRow = async (): Promise<boolean> => {
      const [rows] = await admin.query<RowDataPacket[]>(
        "SELECT name FROM holdfast WHERE name = 'lock:old'",
      )
      return rows.length > 0
    }
    while (await hasOldRow())
      await Promise.all(
        Array.from({ length: 50 }, (_, index) =>
          locks.run(`new ${index}`, { wait: '1m' }, () => {}),
        ),
      )
    expect(await locks.run('old', ({ fencingToken }) => fencingToken)).toBeGreaterThan(first)
  })
})

const GALERA = galera(await freePort())

/** A node logs that it is ready a moment before it accepts statements. */
async function waitForGalera(connection: Connection): Promise<void> {
  await expect
    .poll(async () => (await connection.query("SHOW STATUS LIKE 'wsrep_ready'"))[0])
    .toMatchObject([{ Value: 'ON' }])
}

test.skipIf(DatabaseServer.isMissing(GALERA))(
  'in a Galera cluster, where each node has its own clock, stored leases last one second longer',
  async () => {
    const node = closeAfterTest(await DatabaseServer.start(GALERA))
    const admin = closeAfterTest(await createConnection(`mysql://test@127.0.0.1:${node.port}`))
    await waitForGalera(admin)
    await admin.query('CREATE DATABASE shop')
    const locks = connectLocks(`mysql://test@127.0.0.1:${node.port}/shop`)
    const lease = await locks.acquire('a', { ttl: '5m' })
    const [[row]] = await admin.query<RowDataPacket[]>('SELECT value AS text FROM shop.holdfast')
    const { table } = JSON.parse(String(row!['text'])) as { readonly table: TableState }
    expect(table.queues[0]!.entries[0]!.leaseMs).toBe(301_000)
    expect(lease.remainingMs).toBeLessThanOrEqual(300_000)
  },
)

test.skipIf(DatabaseServer.isMissing(GALERA))(
  'a Galera node that lags renews and releases a detached lease from another node',
  async () => {
    const cluster = closeAfterTest(await startGaleraPair())
    const urls = cluster.nodes.map(({ port }) => `mysql://test@127.0.0.1:${port}`)
    const [firstAdmin, secondAdmin] = await Promise.all(
      urls.map(async (getUrl) => closeAfterTest(await createConnection(getUrl))),
    )
    await firstAdmin!.query('CREATE DATABASE shop')
    await firstAdmin!.query('CREATE TABLE shop.orders (id INT PRIMARY KEY)')
    const [first, second] = urls.map((targetUrl) => connectLocks(`${targetUrl}/shop`))
    await first!.run('warm-up', () => {})
    await secondAdmin!.query('SET SESSION wsrep_sync_wait = 1')
    await secondAdmin!.query('SELECT 1 FROM shop.holdfast')
    await second!.run('warm-up', () => {})

    // The second node applies the lease only after the bulk insert.
    const acquireBehindBacklog = async (name: string): Promise<string> => {
      await firstAdmin!.query('TRUNCATE shop.orders')
      await firstAdmin!.query('INSERT INTO shop.orders SELECT seq FROM shop.seq_1_to_30000')
      return (await first!.acquire(name, { detached: true, ttl: '1h' })).token
    }
    const token = await acquireBehindBacklog('renewed')
    await expect(second!.renew('renewed', token, '1h')).resolves.toMatchObject({ token })
    expect(await second!.release('released', await acquireBehindBacklog('released'))).toBe(true)
    expect(await first!.tryAcquire('released')).toBeDefined()

    expect(await second!.release('unknown', token)).toBe(false)
    const [rows] = await secondAdmin!.query(
      "SELECT 1 FROM shop.holdfast WHERE name = 'lock:unknown'",
    )
    expect(rows).toEqual([])
  },
)

test.skipIf(isMissing)(
  'a read-only server does not report a lease as missing, because it may be a lagging replica',
  async () => {
    const locks = connectLocks(url)
    const { token } = await locks.acquire('on-primary', { detached: true, ttl: '1m' })
    await admin.query('SET GLOBAL read_only = ON')
    onTestFinished(async () => void (await admin.query('SET GLOBAL read_only = OFF')))
    await expect(locks.renew('not-replicated', token, '1s')).rejects.toMatchObject({
      code: 'UNAVAILABLE',
    })
  },
)

describe.skipIf(DatabaseServer.isMissing(GALERA))(
  'Galera, for a user with minimal permissions',
  () => {
    async function startNode(
      ...settings: string[]
    ): Promise<{ root: Connection; targetUrl: string }> {
      const kind = galera(await freePort())
      const args: typeof kind.args = (...serverArgs) => [
        ...kind.args(...serverArgs).filter((arg) => arg !== '--skip-grant-tables'),
        ...settings,
      ]
      const { port } = closeAfterTest(await DatabaseServer.start({ ...kind, args }))
      const root = closeAfterTest(await createConnection(`mysql://root@127.0.0.1:${port}`))
      await waitForGalera(root)
      for (const sql of [
        'CREATE DATABASE locks',
        'USE locks',
        formatCreateTable(),
        'CREATE USER app@localhost',
        'GRANT SELECT, INSERT, UPDATE, DELETE ON holdfast TO app@localhost',
      ])
        await root.query(sql)
      return { root, targetUrl: `mysql://app@127.0.0.1:${port}/locks` }
    }

    async function expectRefusal(getUrl: string, setting: string): Promise<void> {
      const reason = expect.stringContaining(setting) as string
      const locks = connectLocks(getUrl)
      for (const name of ['first', 'second'])
        await expect(locks.acquire(name)).rejects.toMatchObject({
          code: 'INVALID_CONFIG',
          message: reason,
        })
      expect(await connectLocks(getUrl).admin.diagnose()).toContainEqual({
        severity: 'error',
        check: 'setup',
        message: reason,
      })
    }

    test.each(['--binlog-do-db=other', '--binlog-ignore-db=locks --log-bin=binlog'])(
      'a node that does not replicate locks is refused: %s',
      async (settings) => {
        const { root, targetUrl } = await startNode(...settings.split(' '))
        await expectRefusal(targetUrl, 'binlog_do_db')
        expect((await root.query('SELECT name FROM holdfast'))[0]).toEqual([])
      },
    )

    test('a node that accepts writes without a quorum is refused', async () => {
      const { root, targetUrl } = await startNode()
      for (const option of ['pc.ignore_sb', 'pc.ignore_quorum']) {
        for (const value of ['true', 'YES', 'On', '1']) {
          await root.query(`SET GLOBAL wsrep_provider_options = '${option}=${value}'`)
          await expectRefusal(targetUrl, option)
        }
        await root.query(`SET GLOBAL wsrep_provider_options = '${option}=No'`)
      }
      expect(await connectLocks(targetUrl).run('a', () => 'ran')).toBe('ran')
    })

    test('a filter that includes the locks is accepted, and the check leaves no row of its own', async () => {
      const { root, targetUrl } = await startNode('--binlog-do-db=locks')
      const clients = [connectLocks(targetUrl), connectLocks(targetUrl)]
      await Promise.all(
        clients.flatMap((locks) => ['a', 'b'].map((name) => locks.run(name, () => {}))),
      )
      const [rows] = await root.query(
        'SELECT CAST(name AS CHAR) AS name FROM holdfast ORDER BY name',
      )
      expect(rows).toEqual([{ name: 'lock:a' }, { name: 'lock:b' }, { name: 'server:' }])
    })

    test('a batch skips a locked row, and writes the others', async () => {
      const { root, targetUrl } = await startNode()
      const backend = closeAfterTest(createMysqlBackend(parseMysqlUrl(targetUrl), 60_000))
      const names = await holdEach(backend, 'batch', 10)
      await root.query('BEGIN')
      await root.query("SELECT 1 FROM holdfast WHERE name = 'batch-0' FOR UPDATE")
      const [blocked, ...others] = releaseEach(backend, names)
      expect(await Promise.all(others)).not.toContain(false)
      await root.query('ROLLBACK')
      expect(await blocked).toBe(true)
      const [[row]] = await root.query<RowDataPacket[]>("SHOW GLOBAL STATUS LIKE 'Com_update'")
      expect(Number(row!['Value'])).toBeLessThan(others.length)
    })

    test('a node without the function that the check uses is accepted', async () => {
      const { targetUrl } = await startNode()
      // The statement keeps its length, so that its packet stays valid.
      const rename = (packet: string): string => packet.replaceAll('WSREP_LAST_', 'WSREP_LOST_')
      const locks = connectLocks(await startRewritingProxy(targetUrl, rename))
      expect(await locks.run('a', () => 'ran')).toBe('ran')
    })
  },
)
