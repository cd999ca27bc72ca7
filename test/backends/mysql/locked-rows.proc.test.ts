import { createConnection } from 'mysql2/promise'
import { expect, test } from 'vitest'
import { createMysqlBackend } from '../../../src/backends/mysql/index.ts'
import { parseMysqlUrl } from '../../../src/backends/mysql/url.ts'
import { acquireEach } from '../../harness/helpers/acquire-each.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { countStatements, readStatus } from '../../harness/helpers/mysql-status.ts'
import { resetIfDead } from '../../harness/helpers/reset-if-dead.ts'
import { DatabaseServer, MARIADB } from '../../harness/servers/database.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'

const isMissing = DatabaseServer.isMissing(MARIADB)

test.skipIf(isMissing)(
  'locked rows share one connection, and are served once they are unlocked',
  async () => {
    const { server, url } = await startMariadb()
    closeAfterTest(server)
    const admin = closeAfterTest(await createConnection(url))
    const countRunningStatements = (): Promise<number> => countStatements(admin)
    const backend = closeAfterTest(createMysqlBackend(parseMysqlUrl(url), 60_000))
    await backend.execute([{ op: 'inspect', name: 'warm-up' }])[0]
    await Promise.all(acquireEach(backend, 'blocked', 4))
    const transaction = closeAfterTest(await createConnection(url))
    await transaction.query('BEGIN')
    for (const index of [0, 1, 2, 3])
      await transaction.query('SELECT 1 FROM holdfast WHERE name = ? FOR UPDATE', [
        Buffer.from(`blocked-${index}`),
      ])
    const countLockWaits = (): Promise<number> => readStatus(admin, 'Innodb_row_lock_waits')
    const earlierWaits = await countLockWaits()
    const blocked = Promise.all(acquireEach(backend, 'blocked', 4, { blocking: true }))
    await expect.poll(countRunningStatements).toBe(4)
    await Promise.all(acquireEach(backend, 'healthy', 20))
    // Wait for the second retry. During the first, the client may not have read all four timeouts.
    await expect.poll(countLockWaits).toBeGreaterThan(earlierWaits + 5)
    await expect.poll(countRunningStatements).toBe(1)
    // New connections would not unlock the rows.
    expect(resetIfDead(backend, 0)).toBe(false)
    await transaction.query('ROLLBACK')
    expect(await blocked).toHaveLength(4)
  },
)
