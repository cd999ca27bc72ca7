/** Which errors of an SQL client a guard reports as an outage. The shapes are those of real clients. */

import { describe, expect, test } from 'vitest'
import { postgresGuard } from '../../src/fencing/index.ts'
import { httpStatus } from '../../src/index.ts'

const holder = { prefix: '', name: 'seat', fencingToken: 1n }
const create = (message: string, fields: object = {}): Error =>
  Object.assign(new Error(message), fields)
const fromPostgres = (code: string, message: string): Error =>
  create(message, { code, severity: 'FATAL' })
const fromMariaDbPool = (reason?: string): Error =>
  create('Database error. Code: `45028`.', {
    code: 'P2039',
    meta: {
      driverAdapterError: create('pool timeout', {
        cause: { originalCode: '45028', cause: reason },
      }),
    },
  })
const refused = create('connect ECONNREFUSED ::1:5432', { code: 'ECONNREFUSED', errno: -111 })
const cycle = create('a cause of itself')
cycle.cause = cycle

const OUTAGES = {
  'a refused connection': refused,
  'a refusal at each address of a host': new AggregateError([refused, refused]),
  "a refusal in an adapter's own error": new Error('no transaction', { cause: refused }),
  'a missing Unix socket': create('connect ENOENT /run/postgresql/.s.PGSQL.5432'),
  'a host without a route': create('connect EHOSTUNREACH 10.0.0.1:5432'),
  'a name server that is down': create('getaddrinfo EAI_AGAIN db'),
  'a reset during the TLS handshake': create('socket disconnected', { code: 'ECONNRESET' }),
  'the connect timeout of pg': create('Connection terminated due to connection timeout'),
  'the connect timeout of mysql2': create('connect ETIMEDOUT', { fatal: true }),
  'the connect timeout of postgres.js': create('write CONNECT_TIMEOUT db:5432'),
  'a PostgreSQL that is starting': fromPostgres('57P03', 'the database system is starting up'),
  'a MySQL that is stopping': create('Server shutdown in progress', { errno: 1053 }),
  'a PgBouncer whose server is down': fromPostgres('08P01', 'client_login_timeout (server down)'),
  'a refusal behind the pool of MariaDB': fromMariaDbPool('connect ECONNREFUSED 127.0.0.1:3306'),
}

const OTHER_ERRORS = {
  'a wrong password': fromPostgres('28P01', 'password authentication failed for user "app"'),
  'a wrong password at PgBouncer': fromPostgres('08P01', 'SASL authentication failed'),
  "PgBouncer's own wrong password": fromPostgres(
    '08P01',
    'server login has been failing, cached error: password authentication failed for user "app"',
  ),
  'a wrong password behind the pool of MariaDB': fromMariaDbPool("Access denied for user 'app'"),
  'a MySQL without TLS': create('Server does not support secure connection', { fatal: true }),
  'a missing certificate file': create("ENOENT: no such file, open 'ca.pem'", { code: 'ENOENT' }),
  'an unknown host': create('getaddrinfo ENOTFOUND db', { code: 'ENOTFOUND' }),
  'too many connections': fromPostgres('53300', 'sorry, too many clients already'),
  'a busy pool of pg': create('timeout exceeded when trying to connect'),
  'a busy pool of MariaDB': fromMariaDbPool(),
  'an ended pool': create('Cannot use a pool after calling end on the pool'),
  'an error whose causes form a cycle': cycle,
}

describe('a client that cannot begin a transaction', () => {
  const fail = (cause: Error): Promise<unknown> =>
    postgresGuard({ transact: () => Promise.reject(cause), query: async () => [] })
      .transaction(holder, () => {})
      .catch((thrown: unknown) => thrown)

  test.for(Object.entries(OUTAGES))('%s is reported as UNAVAILABLE', async ([, cause]) => {
    const error = await fail(cause)
    expect(error).toMatchObject({ code: 'UNAVAILABLE', lockName: 'seat' })
    expect((error as Error).cause).toBe(cause)
    expect(httpStatus(error)).toBe(503)
  })

  test.for(Object.entries(OTHER_ERRORS))('%s passes through', async ([, error]) => {
    expect(await fail(error)).toBe(error)
  })
})
