/** A grant is reported only once it is committed, flushed and on the synchronous standby. */
import postgres3 from 'postgres3'
import { describe, expect, onTestFinished, test } from 'vitest'
import { TcpProxy } from '../../../harness/proxies/tcp-proxy.ts'
import { connectToFirstWritableServer } from '../../../src/backends/postgres/connection.ts'
import { PostgresBackend } from '../../../src/backends/postgres/index.ts'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'
import { connect } from '../../../harness/connect.ts'
import { DatabaseServer, SYNCED_POSTGRES, pgbouncer } from '../../../harness/servers/database.ts'
import { closeAfterTest } from '../../helpers/cleanup.ts'
import { address, admin, locksAt, poolOf, server, set, url, useServer } from './helpers.ts'

const isMissing = DatabaseServer.isMissing(SYNCED_POSTGRES)
useServer(SYNCED_POSTGRES)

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

describe.skipIf(isMissing)('postgres: durability', () => {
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

  test('who commits without a flush by default flushes grants all the same', async () => {
    await set('synchronous_commit', 'off')
    const [locks, others] = [locksAt(), locksAt()]
    const lease = await locks.acquire('flushed')
    await server.crash()
    await expect.poll(() => others.tryAcquire('flushed').catch(() => 'away')).toBeUndefined()
    await lease.release()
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
