/** Which servers the backend reports for the lock delay, and what that costs. */

import postgres from 'postgres'
import { describe, expect, test } from 'vitest'
import { PostgresBackend } from '../../../src/backends/postgres/backend.ts'
import { connectToFirstWritableServer } from '../../../src/backends/postgres/connection.ts'
import { buildMigration } from '../../../src/backends/postgres/index.ts'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'
import { LOCK_DELAY_MS } from '../../../src/contract.ts'
import { DAY_MS } from '../../../src/util/time-units.ts'
import { expectFixed, getCommands, readFinding } from '../../docs/advice/helpers.ts'
import { eventually } from '../../harness/clocks/host-clock.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { queryPostgres } from '../../harness/servers/admin.ts'
import {
  DatabaseServer,
  POSTGRES,
  pgbouncer,
  postgresStandby,
} from '../../harness/servers/database.ts'
import { startPostgresStandby } from '../../harness/servers/replication.ts'
import { admin, server, serverUrl, urlForPort, useServer } from './helpers.ts'

useServer(POSTGRES)

const DRIVERS = { pg: undefined, 'postgres.js': async () => ({ postgres }) }

/** Returns a backend that records its statements, and the ages of the servers that it reports. */
function createClient(url: string, driver: keyof typeof DRIVERS = 'pg') {
  const statements: string[] = []
  const ages: number[] = []
  const backend = closeAfterTest(
    new PostgresBackend(async (events, closing) => {
      const location = parsePostgresUrl(url)
      const load = DRIVERS[driver]
      const connection = await connectToFirstWritableServer(location, events, closing, 60_000, load)
      const query: typeof connection.query = (sql, values) => {
        statements.push(sql)
        return connection.query(sql, values)
      }
      return { ...connection, query }
    }),
  )
  backend.subscribe((event) => event.type === 'new-server' && ages.push(event.ageMs))
  const acquire = async (name: string = crypto.randomUUID()): Promise<string> => {
    const times = { ttlMs: DAY_MS, waiterTtlMs: DAY_MS }
    const request = { name, ownerToken: name, weight: 1, capacity: 1, blocking: false, ...times }
    return (await backend.execute([{ op: 'acquire', request }])[0]!).status
  }
  const inspect = (): Promise<unknown> => backend.execute([{ op: 'inspect', name: 'free' }])[0]!
  /** Waits until a broken connection has been replaced. */
  const reconnect = (): Promise<void> =>
    eventually(
      () =>
        inspect().then(
          () => true,
          () => false,
        ),
      'a connection',
    )
  return { statements, ages, acquire, inspect, reconnect }
}

/** Starts a standby with the schema, and a role `app` that has only the documented grants. */
async function startStandby(): Promise<DatabaseServer> {
  await admin.query(`DROP SCHEMA IF EXISTS holdfast CASCADE; DROP ROLE IF EXISTS app;
    ${buildMigration('holdfast')} CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA holdfast TO app;
    GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA holdfast TO app`)
  // After its promotion, the server restarts as a primary.
  const spec = { ...postgresStandby(server.port), ready: /ready to accept/ }
  return closeAfterTest(await DatabaseServer.start(spec))
}

async function promote(standby: DatabaseServer): Promise<DatabaseServer> {
  await queryPostgres(standby.port, 'SELECT pg_promote()')
  return standby
}

const getAppUrl = ({ port }: { port: number }): string => urlForPort(port).replace('test', 'app')

/** Makes the markers on a server a year older. */
const ageMarkers = ({ port }: DatabaseServer): Promise<unknown> =>
  queryPostgres(
    port,
    `UPDATE holdfast.names SET head.held_at = (head).held_at - ${365e3 * DAY_MS},
      head.expires_at = (head).expires_at - ${365e3 * DAY_MS} WHERE name ^@ 'timeline:'`,
  )

const isDelaying = (ageMs: number): boolean => ageMs < LOCK_DELAY_MS

describe.skipIf(DatabaseServer.isMissing(POSTGRES))('postgres: promotions', () => {
  test.for(['pg', 'postgres.js'] as const)(
    'the first client reports a promotion, and later ones pay nothing: %s',
    async (driver) => {
      const standby = await startStandby()
      const onPrimary = createClient(getAppUrl(server), driver)
      await onPrimary.acquire()
      expect(onPrimary).toMatchObject({ ages: [], statements: { length: 1 } })

      // This connection survives the promotion.
      const first = createClient(getAppUrl(standby), driver)
      await first.inspect()
      expect(first.ages).toEqual([])
      await promote(standby)
      expect(await first.acquire().then(() => [...first.ages])).toEqual([0])
      await first.acquire()
      expect(first.ages).toEqual([0])

      await ageMarkers(standby)
      const later = createClient(getAppUrl(standby), driver)
      await later.acquire()
      await later.acquire()
      expect(later.ages.filter(isDelaying)).toEqual([])
      expect(later.statements).toHaveLength(2)
    },
  )

  test('a crash loses no grant and causes no delay, but the next promotion does', async () => {
    const promoted = await promote(await startStandby())
    const endpoint = closeAfterTest(await TcpProxy.start(promoted.port))
    const client = createClient(getAppUrl(endpoint))
    await client.acquire('held')
    await ageMarkers(promoted)
    await promoted.crash()
    await client.reconnect()
    expect(client.ages.filter(isDelaying)).toEqual([0])
    const lockAndMarker = "SELECT FROM holdfast.names WHERE name !~ ':ended$'"
    expect(await queryPostgres(promoted.port, lockAndMarker)).toHaveLength(2)

    const next = await promote(closeAfterTest(await startPostgresStandby(promoted.port)))
    endpoint.redirect(next.port)
    await promoted.stop('SIGQUIT')
    await client.reconnect()
    expect(client.ages.filter(isDelaying)).toEqual([0, 0])
  })

  test('a promotion is reported although a pooler keeps the connection', async ({ skip }) => {
    skip(DatabaseServer.isMissing(pgbouncer(0)))
    const standby = await promote(await startStandby())
    const endpoint = closeAfterTest(await TcpProxy.start(server.port))
    // The pooler opens a server connection for each transaction.
    const spec = pgbouncer(endpoint.port, 'server_lifetime=0')
    const client = createClient(urlForPort(closeAfterTest(await DatabaseServer.start(spec)).port))
    await client.acquire()
    await client.acquire()
    expect(client).toMatchObject({ ages: [], statements: { length: 2 } })
    endpoint.redirectNew(standby.port)
    // An idle server connection may serve one more transaction.
    const isGrantedByStandby = async (): Promise<boolean> => {
      await client.acquire()
      const sql = "SELECT FROM holdfast.names WHERE NOT name ^@ 'timeline:'"
      return (await queryPostgres(standby.port, sql)).length > 0
    }
    await eventually(isGrantedByStandby, 'a grant of the promoted standby')
    expect(client.ages).toEqual([0])
  })

  test('a marker that cannot be written fails no command, and repeats no delay', async () => {
    const promoted = await promote(await startStandby())
    await queryPostgres(promoted.port, "ALTER TABLE holdfast.names ADD CHECK (name !~ '^timeline')")
    const client = createClient(getAppUrl(promoted))
    expect(await client.acquire()).toBe('held')
    await queryPostgres(
      promoted.port,
      "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'",
    )
    await client.reconnect()
    expect(client.ages).toEqual([0])
  })

  test('the delay starts anew when a synchronous standby lets the first commit through', async () => {
    const standby = await startStandby()
    await queryPostgres(standby.port, "ALTER SYSTEM SET synchronous_standby_names = 'nobody'")
    await queryPostgres(standby.port, 'SELECT pg_reload_conf()')
    const client = createClient(getAppUrl(await promote(standby)))
    await client.inspect()
    await client.inspect()
    expect(client.ages).toEqual([0])
    expect(await queryPostgres(standby.port, 'TABLE holdfast.names')).toEqual([])

    const granted = client.acquire().then(() => [...client.ages])
    await queryPostgres(standby.port, 'ALTER SYSTEM RESET synchronous_standby_names')
    await queryPostgres(standby.port, 'SELECT pg_reload_conf()')
    expect(await granted).toEqual([0, 0])
    expect(await queryPostgres(standby.port, 'TABLE holdfast.names')).toHaveLength(2)
  })

  const FAIL_LIKE_AURORA = `ALTER FUNCTION pg_current_wal_lsn RENAME TO hidden;
    CREATE FUNCTION pg_catalog.pg_current_wal_lsn() RETURNS pg_lsn LANGUAGE plpgsql
      AS $$ BEGIN RAISE object_not_in_prerequisite_state; END $$;`

  test.for([
    ['forbids', 'REVOKE EXECUTE ON FUNCTION pg_walfile_name FROM PUBLIC', 4],
    ['lacks', 'ALTER FUNCTION pg_control_system RENAME TO hidden', 4],
    ['fails', FAIL_LIKE_AURORA, 4],
    [
      'aurora',
      `${FAIL_LIKE_AURORA} CREATE FUNCTION aurora_version() RETURNS int LANGUAGE sql AS 'SELECT 1'`,
      2,
    ],
  ] as const)(
    'locks work on a server that hides its timeline, and doctor says so: %s',
    async ([name, hide, statementCount]) => {
      await admin.query(`CREATE DATABASE ${name}`)
      await admin.query(`CREATE ROLE ${name} LOGIN`)
      const adminUrl = serverUrl().replace(/postgres$/, name)
      const sql = postgres(adminUrl, { onnotice() {} })
      closeAfterTest({ close: () => sql.end() })
      await sql.unsafe(`${buildMigration('holdfast')} GRANT USAGE ON SCHEMA holdfast TO ${name};
        GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA holdfast TO ${name}; ${hide}`)
      const url = adminUrl.replace('test', name)
      const client = createClient(url)
      expect([await client.acquire(), await client.acquire()]).toEqual(['held', 'held'])
      expect(client).toMatchObject({ ages: [], statements: { length: statementCount } })

      const [grant] = getCommands(await readFinding(url, 'no lock delay'))
      if (name !== 'forbids') return
      await sql.unsafe(grant!.replace('role_name', name))
      await expectFixed(url, 'no lock delay')
    },
  )
})
