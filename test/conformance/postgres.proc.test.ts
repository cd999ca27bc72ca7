/** A real database, through each client. */

import { PGlite } from '@electric-sql/pglite'
import pg from 'pg'
import postgresJs from 'postgres'
import { afterAll, beforeAll, describe } from 'vitest'
import { PostgresBackend } from '../../src/backends/postgres/backend.ts'
import { connectToFirstWritableServer } from '../../src/backends/postgres/connection.ts'
import {
  createPostgresBackend,
  createPostgresBackendForLocation,
} from '../../src/backends/postgres/index.ts'
import { parsePostgresUrl } from '../../src/backends/postgres/url.ts'
import { eventTests } from '../../src/testing/conformance/events.ts'
import type { BackendFixture } from '../../src/testing/index.ts'
import { createServerClock } from '../harness/helpers/conformance/skip-time.ts'
import {
  describeConformance,
  describeOneClaimTimeout,
  createRealTimeFixture,
} from '../harness/helpers/conformance/suite.ts'
import {
  DatabaseServer,
  SYNCED_POSTGRES,
  pgbouncer,
  withFakeClock,
} from '../harness/servers/database.ts'

const clock = createServerClock()
const isMissing = DatabaseServer.isMissing(SYNCED_POSTGRES)
const hasNoPooler = isMissing || DatabaseServer.isMissing(pgbouncer(0))
let server: DatabaseServer
let bouncer: DatabaseServer
beforeAll(async () => {
  if (!isMissing) server = await DatabaseServer.start(withFakeClock(SYNCED_POSTGRES, clock))
  if (!hasNoPooler) bouncer = await DatabaseServer.start(pgbouncer(server.port))
})
afterAll(async () => {
  await bouncer?.end()
  await server?.end()
})

const url = ({ port }: DatabaseServer = server): string =>
  `postgres://test@127.0.0.1:${port}/postgres`
const createFixture = (address: string): BackendFixture =>
  createRealTimeFixture(() => createPostgresBackendForLocation(parsePostgresUrl(address)))

describe.skipIf(isMissing)('postgres', () => {
  describeConformance('with a URL', () => createFixture(url()), { clock })

  describeConformance(
    'with a URL, through postgres.js',
    () =>
      createRealTimeFixture(() => {
        const location = parsePostgresUrl(url())
        return new PostgresBackend((...args) =>
          connectToFirstWritableServer(location, ...args, 5000, async () => ({
            postgres: postgresJs,
          })),
        )
      }),
    { clock },
  )

  describeOneClaimTimeout(
    'with a URL',
    () => createRealTimeFixture(() => createPostgresBackendForLocation(parsePostgresUrl(url()))),
    { clock },
  )

  describeConformance(
    'through a pool of pg',
    () => {
      const pool = new pg.Pool({ connectionString: url() })
      return createRealTimeFixture(
        () => createPostgresBackend(pool),
        () => pool.end(),
      )
    },
    { clock },
  )

  describeConformance(
    'through postgres.js',
    () => {
      const sql = postgresJs(url())
      return createRealTimeFixture(
        () => createPostgresBackend(sql),
        () => sql.end(),
      )
    },
    { clock },
  )
})

describe.skipIf(hasNoPooler)('postgres', () => {
  // It delivers no notifications.
  describeConformance(
    'through PgBouncer',
    () =>
      createRealTimeFixture(() => createPostgresBackendForLocation(parsePostgresUrl(url(bouncer)))),
    { clock, skip: Object.keys(eventTests) },
  )
})

const database = new PGlite()
afterAll(() => database.close())
// PGlite reads the clock of this process, so its time is set ahead in SQL.
await database.exec(`
  SET test.ahead = '0 ms';
  ALTER FUNCTION pg_catalog.clock_timestamp RENAME TO host_timestamp;
  CREATE FUNCTION pg_catalog.clock_timestamp() RETURNS timestamptz
    RETURN host_timestamp() + current_setting('test.ahead')::interval`)
let aheadMs = 0
describeConformance(
  'postgres through PGlite',
  () => createRealTimeFixture(() => createPostgresBackend(database)),
  { clock: { jump: (ms) => database.exec(`SET test.ahead = '${(aheadMs += ms)} ms'`) } },
)
