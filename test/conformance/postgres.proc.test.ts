/** A real database, through each client. */
import { PGlite } from '@electric-sql/pglite'
import pg from 'pg'
import postgresJs from 'postgres'
import { afterAll, beforeAll, describe } from 'vitest'
import { connectToFirstWritableServer } from '../../src/backends/postgres/connection.ts'
import {
  PostgresBackend,
  createPostgresBackend,
  createPostgresBackendForLocation,
} from '../../src/backends/postgres/index.ts'
import { parsePostgresUrl } from '../../src/backends/postgres/url.ts'
import { eventTests } from '../../src/testing/conformance/events.ts'
import type { BackendFixture } from '../../src/testing/index.ts'
import { DatabaseServer, SYNCED_POSTGRES, pgbouncer } from '../harness/servers/database.ts'
import {
  describeConformance,
  describeOneClaimTimeout,
  createRealTimeFixture,
} from './helpers/suite.ts'

const isMissing = DatabaseServer.isMissing(SYNCED_POSTGRES)
const hasNoPooler = isMissing || DatabaseServer.isMissing(pgbouncer(0))
let server: DatabaseServer
let bouncer: DatabaseServer
beforeAll(async () => {
  if (!isMissing) server = await DatabaseServer.start(SYNCED_POSTGRES)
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
  describeConformance('with a URL', () => createFixture(url()))

  describeConformance('with a URL, through postgres.js', () =>
    createRealTimeFixture(() => {
      const location = parsePostgresUrl(url())
      return new PostgresBackend((...args) =>
        connectToFirstWritableServer(location, ...args, 5000, async () => ({
          postgres: postgresJs,
        })),
      )
    }),
  )

  describeOneClaimTimeout('with a URL', () =>
    createRealTimeFixture(() => createPostgresBackendForLocation(parsePostgresUrl(url()))),
  )

  describeConformance('through a pool of pg', () => {
    const pool = new pg.Pool({ connectionString: url() })
    return createRealTimeFixture(
      () => createPostgresBackend(pool),
      () => pool.end(),
    )
  })

  describeConformance('through postgres.js', () => {
    const sql = postgresJs(url())
    return createRealTimeFixture(
      () => createPostgresBackend(sql),
      () => sql.end(),
    )
  })
})

describe.skipIf(hasNoPooler)('postgres', () => {
  // It delivers no notifications.
  describeConformance(
    'through PgBouncer',
    () =>
      createRealTimeFixture(() => createPostgresBackendForLocation(parsePostgresUrl(url(bouncer)))),
    {
      skip: Object.keys(eventTests),
    },
  )
})

const database = new PGlite()
afterAll(() => database.close())
// This database runs in the same process, and is slower.
describeConformance(
  'postgres through PGlite',
  () => createRealTimeFixture(() => createPostgresBackend(database)),
  {
    ttlMs: 2000,
  },
)
