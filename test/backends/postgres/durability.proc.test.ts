/** A grant is reported only once it is committed, flushed and on the synchronous standby. */

import postgres3 from 'postgres3'
import { describe, expect, onTestFinished, test } from 'vitest'
import { PostgresBackend } from '../../../src/backends/postgres/backend.ts'
import { connectToFirstWritableServer } from '../../../src/backends/postgres/connection.ts'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { DatabaseServer, SYNCED_POSTGRES, pgbouncer } from '../../harness/servers/database.ts'
import {
  urlForPort,
  admin,
  connectLocks,
  createPool,
  server,
  setRoleParameter,
  serverUrl,
  useServer,
} from './helpers.ts'

const isMissing = DatabaseServer.isMissing(SYNCED_POSTGRES)
useServer(SYNCED_POSTGRES)

/** From now on, commits wait for a standby that does not exist. */
async function requireMissingStandby(): Promise<void> {
  onTestFinished(dropStandbyRequirement)
  await admin.query("ALTER SYSTEM SET synchronous_standby_names = 'nobody'")
  await admin.query('SELECT pg_reload_conf()')
  // The server takes a moment to notice. Commits return until then.
  const areCommitsBlocked = async (): Promise<boolean> => {
    void admin.query("SELECT pg_logical_emit_message(true, '', '')")
    const { rowCount } = await admin.query(
      "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'",
    )
    return rowCount !== 0
  }
  await expect.poll(areCommitsBlocked).toBe(true)
}

async function dropStandbyRequirement(): Promise<void> {
  await admin.query('ALTER SYSTEM RESET synchronous_standby_names')
  await admin.query('SELECT pg_reload_conf()')
}

describe.skipIf(isMissing)('postgres: durability', () => {
  test('nothing is granted while the synchronous standby is missing, and locks recover without it', async () => {
    await requireMissingStandby()
    const locks = closeAfterTest(connect(serverUrl(), { requestTimeoutMs: 1000 }))
    await expect(locks.acquire('sync', { wait: '3s' })).rejects.toMatchObject({
      code: 'UNAVAILABLE',
    })
    await dropStandbyRequirement()
    expect(await connectLocks().run('sync', { wait: '1m' }, () => 'ran')).toBe('ran')
  })

  test.for(['directly', 'through a pooler'])(
    'a client that connects %s leaves at most two statements waiting for a standby',
    async (route, { skip }) => {
      const isPooled = route !== 'directly'
      if (isPooled && DatabaseServer.isMissing(pgbouncer(0))) skip()
      const { port } = isPooled
        ? closeAfterTest(await DatabaseServer.start(pgbouncer(server.port)))
        : server
      await connectLocks().run('first', () => {})
      await requireMissingStandby()
      const locks = closeAfterTest(connect(urlForPort(port), { requestTimeoutMs: 500 }))
      let attempt = 0
      const tryNewName = (): Promise<unknown> =>
        locks.tryAcquire(`${route} ${(attempt += 1)}`).catch((error: Error) => error.message)
      await expect.poll(tryNewName, { timeout: 20_000 }).toMatch('check the synchronous standby')
      const { rowCount } = await admin.query(
        "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE '%holdfast.%_1(%'",
      )
      expect(rowCount).toBe(2)
      await dropStandbyRequirement()
      expect(await locks.run(route, { wait: '1m' }, () => 'ran')).toBe('ran')
    },
  )

  test('postgres.js 3.4.7 reports no grant whose commit has failed', async () => {
    await connectLocks().run('rolled back', () => {})
    // The next commit fails once, as a serialization failure can.
    await admin.query(`CREATE SEQUENCE commits;
      CREATE FUNCTION fail_once() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN IF nextval('public.commits') = 1 THEN RAISE serialization_failure; END IF; RETURN NULL; END $$;
      CREATE CONSTRAINT TRIGGER fail_once AFTER UPDATE ON holdfast.names INITIALLY DEFERRED
        FOR EACH ROW WHEN (NEW.name = 'lock:rolled back') EXECUTE FUNCTION fail_once()`)
    onTestFinished(async () => void (await admin.query('DROP FUNCTION fail_once CASCADE')))
    const location = parsePostgresUrl(serverUrl())
    const backend = new PostgresBackend((...rest) =>
      connectToFirstWritableServer(location, ...rest, 5000, async () => ({ postgres: postgres3 })),
    )
    expect(await closeAfterTest(connect(backend)).tryAcquire('rolled back')).toMatchObject({
      state: 'held',
    })
    expect(await connectLocks().tryAcquire('rolled back')).toBeUndefined()
  })

  test('a grant waits for the standby even with synchronous_commit=local', async () => {
    await connectLocks().run('first', () => {})
    await requireMissingStandby()
    const locks = closeAfterTest(
      connect(createPool({ options: '-c synchronous_commit=local' }), { requestTimeoutMs: 1000 }),
    )
    await expect(locks.acquire('local', { wait: '3s' })).rejects.toMatchObject({
      code: 'UNAVAILABLE',
    })
  })

  test('if an operator cancels the wait for the standby, the grant still waits for replication', async () => {
    const locks = connectLocks()
    // This first lock creates the schema.
    await locks.run('first', () => {})
    await requireMissingStandby()
    const getBlockedPids = async (): Promise<number[]> => {
      const { rows } = await admin.query<{ pid: number }>(
        "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE '%holdfast.%_1(%'",
      )
      return rows.map(({ pid }) => pid)
    }
    const states: string[] = []
    const lease = locks.acquire('cancelled', { wait: '1m' })
    void lease.then(() => states.push('held'))
    await expect.poll(getBlockedPids).toHaveLength(1)
    const [firstPid] = await getBlockedPids()
    await admin.query('SELECT pg_cancel_backend($1)', [firstPid])
    // The client repeats the request on another connection.
    await expect
      .poll(
        async () => states.length > 0 || (await getBlockedPids()).some((pid) => pid !== firstPid),
      )
      .toBe(true)
    states.push('confirmed')
    await dropStandbyRequirement()
    await (await lease).release()
    expect(states).toEqual(['confirmed', 'held'])
  })

  test('a grant is flushed even with synchronous_commit=off', async () => {
    await setRoleParameter('synchronous_commit', 'off')
    const [locks, otherLocks] = [connectLocks(), connectLocks()]
    const lease = await locks.acquire('flushed')
    await server.crash()
    await expect.poll(() => otherLocks.tryAcquire('flushed').catch(() => 'away')).toBeUndefined()
    await lease.release()
  })

  test('a holder that is partitioned during a server crash is aborted before the next grant', async () => {
    const proxy = closeAfterTest(await TcpProxy.start(server.port))
    const lease = await connectLocks(urlForPort(proxy.port)).acquire('cut', { ttl: '2s' })
    proxy.blackhole()
    await server.crash()
    await connectLocks().acquire('cut', { wait: '1m' })
    expect(lease.signal.aborted).toBe(true)
  })
})
