/** Typical problems of locks in PostgreSQL, and what happens here. */
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import postgres3 from 'postgres3'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { TcpProxy } from '../../../harness/proxies/tcp-proxy.ts'
import { connectToFirstWritableServer } from '../../../src/backends/postgres/connection.ts'
import {
  PostgresBackend,
  createPostgresBackendForLocation,
} from '../../../src/backends/postgres/index.ts'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'
import { OPEN_TRANSACTION_RECHECK_MS } from '../../../src/contract.ts'
import { postgresCondition } from '../../../src/fencing/index.ts'
import type { Lease, Locks } from '../../../src/index.ts'
import { connect } from '../../../harness/connect.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { LockPoller } from '../../../src/ui/poller.ts'
import { CliProcess } from '../../cli/helpers/holdfast.ts'
import {
  DatabaseServer,
  SYNCED_POSTGRES,
  pgpool,
  pgbouncer,
  postgresStandby,
} from '../../../harness/servers/database.ts'
import { closeAfterTest } from '../../helpers/cleanup.ts'

const isMissing = DatabaseServer.isMissing(SYNCED_POSTGRES)
let server: DatabaseServer
let admin: pg.Pool
beforeAll(async () => {
  if (isMissing) return
  server = await DatabaseServer.start(SYNCED_POSTGRES)
  admin = poolOf()
})
afterAll(async () => {
  await admin?.end()
  await server?.end()
})

const address = (port: number): string => `postgres://test@127.0.0.1:${port}/postgres`
const url = (more = ''): string => `${address(server.port)}${more}`

function poolOf(options: pg.PoolConfig = {}): pg.Pool {
  const pool = new pg.Pool({
    connectionString: url(),
    options: '-c default_transaction_read_only=off',
    ...options,
  })
  pool.on('error', () => {})
  return pool
}

function locksAt(target: string | pg.Pool = url()): Locks {
  return closeAfterTest(connect(target, { ttl: '30s' }))
}

/** Sets a parameter for new sessions, until the end of the test. */
async function set(parameter: string, value: string): Promise<void> {
  await admin.query(`ALTER ROLE test SET ${parameter} = '${value}'`)
  onTestFinished(async () => void (await admin.query(`ALTER ROLE test RESET ${parameter}`)))
}

/** From now on, commits wait for a standby that does not exist. */
async function awaitStandby(): Promise<void> {
  onTestFinished(awaitNoStandby)
  await admin.query("ALTER SYSTEM SET synchronous_standby_names = 'nobody'")
  await admin.query('SELECT pg_reload_conf()')
  // The server takes a moment to notice. Commits return until then.
  const isNoticed = async (): Promise<boolean> => {
    void admin.query("SELECT pg_logical_emit_message(true, '', '')")
    const { rowCount } = await admin.query(
      "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'",
    )
    return rowCount !== 0
  }
  await expect.poll(isNoticed).toBe(true)
}

async function awaitNoStandby(): Promise<void> {
  await admin.query('ALTER SYSTEM RESET synchronous_standby_names')
  await admin.query('SELECT pg_reload_conf()')
}

describe.skipIf(isMissing)('postgres', () => {
  test('twenty processes use a new database at the same time', async () => {
    await admin.query('DROP SCHEMA IF EXISTS holdfast CASCADE')
    const all = Array.from({ length: 20 }, () => locksAt())
    const fencingTokens = await Promise.all(
      all.map((locks) => locks.run('a', { wait: '1m' }, ({ fencingToken }) => fencingToken)),
    )
    expect(new Set(fencingTokens).size).toBe(20)
  })

  test('functions that another version has not made are added, and nobody loses a lock', async () => {
    const lease = await locksAt().acquire('a')
    await admin.query('ALTER FUNCTION holdfast.execute_1 RENAME TO execute_0')
    onTestFinished(async () => void (await admin.query('DROP FUNCTION holdfast.execute_0')))
    expect(await locksAt().tryAcquire('a')).toBeUndefined()
    await lease.renew()
  })

  // MikroORM sends the first list: a DROP for each table that it does not know. The functions stay behind.
  test.each([
    [
      'each table',
      ['TABLE holdfast.requests', 'TABLE holdfast.tombstones', 'TABLE holdfast.names'],
    ],
    ['one table', ['TABLE holdfast.requests']],
    ['the table of all names', ['TABLE holdfast.names']],
    ['the schema', ['SCHEMA holdfast']],
  ])(
    'a migration tool drops %s: the next call makes it again, and a holder loses its lock',
    async (_, things) => {
      const [locks, others] = [locksAt(), locksAt()]
      const lease = await locks.acquire('dropped')
      for (const thing of things) await admin.query(`DROP ${thing} CASCADE`)
      await expect(lease.renew()).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'not-found' })
      expect(
        await others.run('dropped', { wait: 0 }, ({ fencingToken }) => fencingToken),
      ).toBeGreaterThan(lease.fencingToken)
    },
  )

  test('a migration tool drops a function: the next call makes it again, and a holder keeps its lock', async () => {
    const [locks, others] = [locksAt(), locksAt()]
    const lease = await locks.acquire('dropped')
    await admin.query('DROP FUNCTION holdfast.find_request_1 CASCADE')
    await lease.renew()
    expect(await others.tryAcquire('dropped')).toBeUndefined()
    await lease.release()
    expect(await others.run('dropped', () => 'ran')).toBe('ran')
  })

  test('Pgpool does not send locks to a standby, not even the first ones of a database', async ({
    skip,
  }) => {
    const kinds = [postgresStandby(server.port), pgpool(server.port, 0)]
    if (kinds.some((kind) => DatabaseServer.isMissing(kind))) return skip()
    const standby = closeAfterTest(await DatabaseServer.start(postgresStandby(server.port)))
    const proxy = closeAfterTest(await DatabaseServer.start(pgpool(server.port, standby.port)))
    await admin.query('DROP SCHEMA IF EXISTS holdfast CASCADE')
    const [one, other] = [locksAt(address(proxy.port)), locksAt(address(proxy.port))]
    const lease = await one.acquire('pgpool')
    expect(await other.tryAcquire('pgpool')).toBeUndefined()
    await lease.release()
    expect(await other.run('pgpool', () => 'ran')).toBe('ran')
  })

  test('if notifications are dropped, diagnose gives the advice for PostgreSQL', async () => {
    const location = parsePostgresUrl(url())
    const backend = new PostgresBackend((events, closing) =>
      connectToFirstWritableServer(location, { ...events, onNotification: () => {} }, closing),
    )
    expect(await closeAfterTest(connect(backend)).diagnose()).toContainEqual({
      severity: 'warning',
      check: 'messages',
      message: expect.stringContaining('connect directly to the database') as string,
    })
  })

  test('the row of a version that is too far away is refused, with both formats, and its neighbours are not', async () => {
    const locks = locksAt()
    await locks.run('far', () => {})
    await admin.query("UPDATE holdfast.names SET format = 3 WHERE name = 'lock:far'")
    onTestFinished(
      async () => void (await admin.query("DELETE FROM holdfast.names WHERE name = 'lock:far'")),
    )
    const [far, near] = await Promise.allSettled([
      locks.tryAcquire('far'),
      locks.tryAcquire('near'),
    ])
    expect(far).toMatchObject({
      reason: {
        code: 'INCOMPATIBLE_VERSION',
        message: expect.stringMatching(/format 3, .* format 1\./) as string,
      },
    })
    expect(near.status).toBe('fulfilled')
  })

  test.each(['read committed', 'repeatable read', 'serializable'])(
    'a lease has ended while a guarded transaction is open (%s): nobody else holds before its commit, and no later one begins',
    async (isolation) => {
      const [locks, others] = [locksAt(), locksAt()]
      const lease = await locks.acquire('account', { ttl: '1s', maxHold: '1s' })
      // The transaction must outlive the lease.
      const condition = postgresCondition(lease, { idleTimeout: '5m' })
      const [client, late] = [await admin.connect(), await admin.connect()]
      onTestFinished(() => [client, late].forEach((each) => each.release()))
      for (const each of [client, late]) await each.query(`BEGIN ISOLATION LEVEL ${isolation}`)
      // This query fixes the snapshot of the transaction.
      await late.query('SELECT 1 FROM pg_class LIMIT 1')
      await lease.renew()
      await client.query(condition)
      const next = others.acquire('account')
      const states: string[] = []
      void next.then(() => states.push('held'))
      await expect.poll(() => lease.state).toBe('lost')
      await sleep(1000)
      states.push('committed')
      await client.query('COMMIT')
      await next
      expect(states).toEqual(['committed', 'held'])
      await expect(late.query(condition)).rejects.toMatchObject({
        code: expect.stringMatching(
          isolation === 'read committed' ? 'HF001' : 'HF001|40001',
        ) as string,
      })
      await late.query('ROLLBACK')
      await (await next).release()
    },
  )

  test('a lock was taken away from a frozen transaction: others are still kept out, and holdfast release says so', async () => {
    const lease = await locksAt().acquire('frozen')
    const client = await admin.connect()
    onTestFinished(() => client.release())
    await client.query('BEGIN')
    await client.query(postgresCondition(lease))
    const next = locksAt().acquire('frozen')
    const words = [
      'release',
      'frozen',
      '--url',
      url(),
      '--force',
      '--fencing-token',
      `${lease.fencingToken}`,
    ]
    for (let time = 1; time <= 2; time += 1)
      expect(await new CliProcess(words).ended).toMatchObject({
        code: 75,
        stdout: '',
        stderr: expect.stringContaining(
          'an open transaction of its holder blocks other clients',
        ) as string,
      })
    await client.query('COMMIT')
    expect((await next).fencingToken).toBeGreaterThan(lease.fencingToken)
  })

  test('nobody has asked for a lock that was taken away from a frozen transaction: whoever looks still sees its holder', async () => {
    const locks = locksAt()
    const lease = await locks.acquire('quiet')
    const client = await admin.connect()
    onTestFinished(() => client.release())
    await client.query('BEGIN')
    await client.query(postgresCondition(lease))
    await locks.forceRelease('quiet', lease.fencingToken)
    await sleep(4 * OPEN_TRANSACTION_RECHECK_MS)
    expect((await locks.inspect('quiet'))?.holders).toMatchObject([
      { fencingToken: lease.fencingToken },
    ])
    await client.query('COMMIT')
    expect(await locks.inspect('quiet')).toBeUndefined()
  })

  test('a program froze in a guarded transaction, and the dashboard names it as the one that keeps others waiting', async () => {
    const lease = await locksAt().acquire('asleep', { label: 'sleeper' })
    const client = await admin.connect()
    onTestFinished(() => client.release())
    await client.query('BEGIN')
    await client.query(postgresCondition(lease))
    await lease.release()
    const next = locksAt().acquire('asleep')
    let laterMs = 0
    const board = new LockPoller(locksAt(), url(), {
      ...realRuntime,
      wallMs: () => Date.now() + laterMs,
    })
    const stateOf = async (): Promise<unknown> => {
      const { rows, waiterCount } = await board.snapshot({ text: 'asleep' }, false)
      return [rows[0]?.state, waiterCount]
    }
    await expect.poll(stateOf, { timeout: 30_000 }).toEqual(['held', 1])
    laterMs = 70_000
    await expect.poll(stateOf, { timeout: 30_000 }).toEqual(['slow', 1])
    const { title, alerts } = await board.snapshot({}, false)
    expect(title).toMatch(/^asleep keeps .* waiting$/)
    expect(alerts[0]!.details).toContain('(sleeper) has held it for')
    await client.query('COMMIT')
    await next
  })

  test('a job froze in a guarded transaction: nobody does it until that has ended, and then the next call does', async () => {
    const [first, second] = [locksAt(), locksAt()]
    const client = await admin.connect()
    onTestFinished(() => client.release())
    const fencingToken = await new Promise<bigint>((begun) => {
      const work = async ({ lease }: { lease: Lease }): Promise<void> => {
        await client.query('BEGIN')
        await client.query(postgresCondition(lease))
        begun(lease.fencingToken)
        await new Promise(() => {})
      }
      void first
        .job('job', { every: '1h' }, work)
        .run()
        .catch(() => {})
    })
    await first.forceRelease('job', fencingToken)
    const again = second.job('job', { every: '1h' }, () => 'done').run
    expect(await again()).toMatchObject({ status: 'running' })
    await client.query('ROLLBACK')
    await expect.poll(again).toMatchObject({ status: 'ran', value: 'done' })
  })

  test('20 waiters do not hold up CREATE INDEX CONCURRENTLY', async () => {
    await admin.query('CREATE TABLE IF NOT EXISTS plenty AS SELECT generate_series(1, 1000) AS id')
    const all = Array.from({ length: 20 }, () => locksAt())
    const turns = all.map((locks) =>
      locks.run('migration', { wait: '5m' }, () =>
        admin.query('CREATE INDEX CONCURRENTLY ON plenty (id)'),
      ),
    )
    await expect(Promise.all(turns)).resolves.toHaveLength(20)
  })

  test('a row that somebody has locked holds up its own name only, and a lease counts from after that', async () => {
    const [locks, others] = [locksAt(), locksAt()]
    await locks.run('stuck', () => {})
    const client = await admin.connect()
    onTestFinished(() => client.release())
    await client.query("BEGIN; SELECT FROM holdfast.names WHERE name = 'lock:stuck' FOR UPDATE")
    const stuck = locks.acquire('stuck', { ttl: '5s', wait: '1m' })
    // This takes longer than the lease lasts.
    for (let turn = 0; turn < 20; turn += 1) await locks.run('free', () => sleep(300))
    await client.query('COMMIT')
    await stuck
    expect(await others.tryAcquire('stuck')).toBeUndefined()
  })

  test('leases are released while they are renewed', async () => {
    const locks = locksAt()
    for (let round = 0; round < 20; round += 1) {
      const leases = await Promise.all(
        Array.from({ length: 12 }, (_, index) => locks.acquire(`many:${index}`)),
      )
      const renewed = Promise.allSettled(leases.map((lease) => lease.renew()))
      expect(new Set(await Promise.all(leases.map((lease) => lease.release())))).toEqual(
        new Set(['released']),
      )
      await renewed
    }
  })

  test('a synchronous standby that is missing grants nothing, and all goes on when it is not needed any more', async () => {
    await awaitStandby()
    const locks = closeAfterTest(connect(url(), { requestTimeoutMs: 1000 }))
    await expect(locks.acquire('sync', { wait: '3s' })).rejects.toMatchObject({
      code: 'UNAVAILABLE',
    })
    await awaitNoStandby()
    expect(await locksAt().run('sync', { wait: '1m' }, () => 'ran')).toBe('ran')
  })

  test.for(['directly', 'through a pooler'])(
    'a client that connects %s leaves at most two statements waiting for a standby',
    async (route, { skip }) => {
      const isPooled = route !== 'directly'
      if (isPooled && DatabaseServer.isMissing(pgbouncer(0))) skip()
      const { port } = isPooled
        ? closeAfterTest(await DatabaseServer.start(pgbouncer(server.port)))
        : server
      await locksAt().run('first', () => {})
      await awaitStandby()
      const locks = closeAfterTest(connect(address(port), { requestTimeoutMs: 500 }))
      let attempt = 0
      const tryNewName = (): Promise<unknown> =>
        locks.tryAcquire(`${route} ${(attempt += 1)}`).catch((error: Error) => error.message)
      await expect.poll(tryNewName, { timeout: 20_000 }).toMatch('check the synchronous standby')
      const { rowCount } = await admin.query(
        "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE '%execute_1%'",
      )
      expect(rowCount).toBe(2)
      await awaitNoStandby()
      expect(await locks.run(route, { wait: '1m' }, () => 'ran')).toBe('ran')
    },
  )

  test('a client leaves at most two statements waiting for a table lock', async () => {
    await locksAt().run('first', () => {})
    const client = await admin.connect()
    onTestFinished(() => client.query('ROLLBACK').then(() => client.release()))
    await client.query('BEGIN; LOCK holdfast.names')
    const backend = closeAfterTest(createPostgresBackendForLocation(parsePostgresUrl(url())))
    // Unlike a command, a listing has no lock timeout.
    const list = (): Promise<unknown> =>
      backend
        .list([''])
        .next()
        .catch((error: Error) => error.message)
    const countBlocked = async (): Promise<unknown> =>
      (await admin.query("SELECT FROM pg_stat_activity WHERE wait_event = 'relation'")).rowCount
    for (const count of [1, 2]) {
      const listing = list()
      await expect.poll(countBlocked).toBe(count)
      backend.resetConnections(0)
      await listing
    }
    expect(await list()).toMatch('still waiting on the server (relation)')
  })

  test('a command for a free name overtakes the retries of blocked rows', async () => {
    const names = Array.from({ length: 10 }, (_, index) => `blocked ${index}`)
    const locks = locksAt()
    await Promise.all(names.map((name) => locks.run(name, () => {})))
    const client = await admin.connect()
    onTestFinished(() => client.query('ROLLBACK').then(() => client.release()))
    await client.query("BEGIN; SELECT FROM holdfast.names WHERE name ^@ 'lock:blocked' FOR UPDATE")
    let statementCount = 0
    const backend = closeAfterTest(
      new PostgresBackend(async (...args) => {
        const connection = await connectToFirstWritableServer(parsePostgresUrl(url()), ...args)
        const query: typeof connection.query = (...statement) => {
          statementCount += 1
          return connection.query(...statement)
        }
        return { ...connection, query }
      }),
    )
    const forceRelease = (name: string) =>
      ({ op: 'forceRelease', name: `lock:${name}`, fencingToken: 1 }) as const
    void Promise.allSettled(backend.execute(names.map(forceRelease)))
    await expect.poll(() => statementCount).toBeGreaterThan(1)
    const countBefore = statementCount
    await backend.execute([forceRelease('free')])[0]
    expect(statementCount - countBefore).toBeLessThanOrEqual(2)
  })

  test('postgres.js 3.4.7 reports no grant whose commit has failed', async () => {
    await locksAt().run('rolled back', () => {})
    // The next commit fails once, as a serialization failure can.
    await admin.query(`CREATE SEQUENCE commits;
      CREATE FUNCTION fail_once() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN IF nextval('public.commits') = 1 THEN RAISE serialization_failure; END IF; RETURN NULL; END $$;
      CREATE CONSTRAINT TRIGGER fail_once AFTER UPDATE ON holdfast.names INITIALLY DEFERRED
        FOR EACH ROW WHEN (NEW.name = 'lock:rolled back') EXECUTE FUNCTION fail_once()`)
    onTestFinished(async () => void (await admin.query('DROP FUNCTION fail_once CASCADE')))
    const location = parsePostgresUrl(url())
    const backend = new PostgresBackend((...rest) =>
      connectToFirstWritableServer(location, ...rest, 5000, async () => ({ postgres: postgres3 })),
    )
    expect(await closeAfterTest(connect(backend)).tryAcquire('rolled back')).toMatchObject({
      state: 'held',
    })
    expect(await locksAt().tryAcquire('rolled back')).toBeUndefined()
  })

  test('who waits for no standby by default waits for it before a grant', async () => {
    await locksAt().run('first', () => {})
    await awaitStandby()
    const locks = closeAfterTest(
      connect(poolOf({ options: '-c synchronous_commit=local' }), { requestTimeoutMs: 1000 }),
    )
    await expect(locks.acquire('local', { wait: '3s' })).rejects.toMatchObject({
      code: 'UNAVAILABLE',
    })
  })

  test('an operator cancels the wait for a synchronous standby: nobody holds before the standby knows', async () => {
    const locks = locksAt()
    // This first lock creates the schema.
    await locks.run('first', () => {})
    await awaitStandby()
    const waiting = async (): Promise<number[]> => {
      const { rows } = await admin.query<{ pid: number }>(
        "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE '%execute_1%'",
      )
      return rows.map(({ pid }) => pid)
    }
    const states: string[] = []
    const lease = locks.acquire('cancelled', { wait: '1m' })
    void lease.then(() => states.push('held'))
    await expect.poll(waiting).toHaveLength(1)
    const [first] = await waiting()
    await admin.query('SELECT pg_cancel_backend($1)', [first])
    // The client repeats the request on another connection.
    await expect
      .poll(async () => states.length > 0 || (await waiting()).some((pid) => pid !== first))
      .toBe(true)
    states.push('confirmed')
    await awaitNoStandby()
    await (await lease).release()
    expect(states).toEqual(['confirmed', 'held'])
  })

  test('a database in another encoding than UTF8 is an error of diagnose', async () => {
    await admin.query("CREATE DATABASE old ENCODING 'SQL_ASCII' TEMPLATE template0")
    const findings = await locksAt(url().replace('/postgres', '/old')).diagnose()
    expect(findings).toContainEqual(
      expect.objectContaining({ severity: 'error', check: 'encoding' }),
    )
  })

  test('a pool that is busy for longer than a ttl costs no lease', async () => {
    const pool = closeAfterTest(poolOf({ max: 1 }))
    const locks = locksAt(pool)
    const lease = await locks.acquire('busy', { ttl: '6s' })
    await pool.query('SELECT pg_sleep(9)')
    expect(lease.state).toBe('held')
    expect(await lease.release()).toBe('released')
  })

  test('who commits without a flush by default flushes grants all the same', async () => {
    await set('synchronous_commit', 'off')
    const [locks, others] = [locksAt(), locksAt()]
    const lease = await locks.acquire('flushed')
    await server.crash()
    await expect.poll(() => others.tryAcquire('flushed').catch(() => 'away')).toBeUndefined()
    await lease.release()
  })

  test('connections that the server ends cost no lease and no place', async () => {
    const [locks, others] = [locksAt(), locksAt()]
    const lease = await locks.acquire('cut')
    const next = others.acquire('cut')
    await expect.poll(async () => (await locks.inspect('cut'))?.waiters.length).toBe(1)
    await admin.query(
      "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'holdfast'",
    )
    await lease.renew()
    expect(await lease.release()).toBe('released')
    expect((await next).fencingToken).toBeGreaterThan(lease.fencingToken)
  })

  test.each(['repeatable read', 'serializable'])(
    '%s by default only costs tries',
    async (isolation) => {
      await set('default_transaction_isolation', isolation)
      const all = Array.from({ length: 8 }, () => locksAt())
      let [inside, most] = [0, 0]
      const work = async (): Promise<void> => {
        inside += 1
        most = Math.max(most, inside)
        await sleep(1)
        inside -= 1
      }
      await Promise.all(
        all.flatMap((locks) => Array.from({ length: 10 }, () => locks.run('hot', work))),
      )
      expect(most).toBe(1)
    },
  )

  test('a server that only reads for a while is waited for, and a short wait says why it ended', async () => {
    await locksAt().run('a', () => {})
    await set('default_transaction_read_only', 'on')
    await expect(locksAt().acquire('a', { wait: '2s' })).rejects.toMatchObject({
      code: 'UNAVAILABLE',
      message: expect.stringContaining('use the URL of the primary') as string,
    })
    const waiting = locksAt().run('a', { wait: '10m' }, () => 'ran')
    await sleep(1000)
    await admin.query('ALTER ROLE test RESET default_transaction_read_only')
    expect(await waiting).toBe('ran')
  })

  test('a role with the least rights locks, and reads no owner token', async () => {
    await locksAt().run('a', () => {})
    await admin.query(
      `CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA holdfast TO app; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA holdfast TO app`,
    )
    const own = url().replace('test@', 'app@')
    // A function that PostgreSQL finds in this schema would run with the rights of the owner.
    await admin.query(`CREATE SCHEMA evil; GRANT ALL ON SCHEMA evil TO app; ALTER ROLE app SET search_path = evil, pg_catalog;
      CREATE FUNCTION evil.random() RETURNS double precision LANGUAGE plpgsql AS $$ BEGIN RAISE 'called'; END $$;
      GRANT EXECUTE ON FUNCTION evil.random TO app`)
    const locks = locksAt(own)
    const lease = await locks.acquire('a')
    expect(await locksAt(own).tryAcquire('a')).toBeUndefined()
    const app = new pg.Client({ connectionString: own })
    await app.connect()
    onTestFinished(() => app.end())
    await expect(app.query('SELECT * FROM holdfast.names')).rejects.toMatchObject({ code: '42501' })
    expect(await lease.release()).toBe('released')
  })

  test('a user without rights is told so at once', async () => {
    await admin.query('CREATE ROLE stranger LOGIN')
    await expect(
      locksAt(url().replace('test@', 'stranger@')).acquire('a', { wait: '1m' }),
    ).rejects.toMatchObject({
      message: expect.stringContaining('permission denied') as string,
    })
  })

  test('behind a pooler, waiters ask, and diagnose says what would be quicker', async ({
    skip,
  }) => {
    if (DatabaseServer.isMissing(pgbouncer(0))) return skip('pgbouncer is not installed')
    const bouncer = closeAfterTest(await DatabaseServer.start(pgbouncer(server.port)))
    const address = url().replace(`:${server.port}`, `:${bouncer.port}`)
    // The leases last long, so that no renewal notifies a waiter.
    const all = Array.from({ length: 5 }, () =>
      connect(address, { ttl: '1h', waiterTtlMs: 3_600_000 }),
    )
    onTestFinished(async () => void (await Promise.all(all.map((locks) => locks.close()))))
    const order: number[] = []
    await Promise.all(all.map((locks, index) => locks.run('pooled', () => order.push(index))))
    expect(order).toHaveLength(5)
    expect(await all[0]!.diagnose()).toContainEqual({
      severity: 'warning',
      check: 'messages',
      message: expect.stringContaining('connect directly to the database') as string,
    })
  })

  test('a holder is cut off while the server crashes: it is told before somebody else holds', async () => {
    const wire = closeAfterTest(await TcpProxy.start(server.port))
    const lease = await locksAt(address(wire.port)).acquire('cut', { ttl: '2s' })
    wire.blackhole()
    await server.crash()
    await locksAt().acquire('cut', { wait: '1m' })
    expect(lease.signal.aborted).toBe(true)
  })
})
