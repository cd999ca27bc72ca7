/** Follows the advice of docs/fencing.md for a holder that has an open cursor. */

import { type Connection, Pool } from 'pg'
import { describe, expect, onTestFinished, test } from 'vitest'
import { postgresGuard } from '../../src/fencing/index.ts'
import { admin, serverUrl, useServer } from '../backends/postgres/helpers.ts'
import { until } from '../harness/helpers/until.ts'
import { DatabaseServer, POSTGRES } from '../harness/servers/database.ts'

useServer(POSTGRES)

/** The SQLSTATE of `transaction_timeout`. That of the idle timeout is 25P03. */
const TRANSACTION_TIMEOUT = '25P04'

const holder = (fencingToken: bigint) => ({ prefix: '', name: 'export', fencingToken })

/** Reads one row and leaves its portal open, as `pg-cursor` does between two reads. */
function openCursor(connection: Connection): void {
  connection.parse({ name: '', text: 'SELECT generate_series(1, 100)', types: [] }, true)
  connection.bind({}, true)
  connection.execute({ rows: '1' }, true)
  connection.flush()
}

describe.skipIf(DatabaseServer.isMissing(POSTGRES))('a stalled holder with an open cursor', () => {
  test('outlasts the idle timeout, but not transaction_timeout', async ({ skip }) => {
    const setting = await admin.query(`SELECT FROM pg_settings WHERE name = 'transaction_timeout'`)
    skip(setting.rowCount === 0, 'needs PostgreSQL 17')
    const options = '-c transaction_timeout=2s'
    const pool = new Pool({ connectionString: serverUrl(), options })
    const nextPool = new Pool({ connectionString: serverUrl() })
    onTestFinished(async () => void (await Promise.all([pool.end(), nextPool.end()])))

    let isCursorOpen = false
    const stalled = postgresGuard(pool, { idleTimeout: 500 }).transaction(
      holder(1n),
      (tx) =>
        new Promise((_, handleError) => {
          tx.query({
            submit: openCursor,
            handleDataRow() {},
            handlePortalSuspended: () => (isCursorOpen = true),
            handleError,
          })
        }),
    )
    const failure = stalled.catch((error: unknown) => error)
    await until(() => isCursorOpen, 'the open cursor')
    await postgresGuard(nextPool).transaction(holder(2n), () => {})
    expect(await failure).toMatchObject({
      code: 'UNAVAILABLE',
      cause: { code: TRANSACTION_TIMEOUT },
    })
  })
})
