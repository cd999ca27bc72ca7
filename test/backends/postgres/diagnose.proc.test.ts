/** What `doctor` says about a primary's standbys. */

import pg from 'pg'
import { expect, test } from 'vitest'
import { countMissingStandbys } from '../../../src/backends/postgres/diagnose-standbys.ts'
import { expectFixed, readFinding, readFindings } from '../../docs/advice/helpers.ts'
import { eventually } from '../../harness/clocks/host-clock.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { queryPostgres } from '../../harness/servers/admin.ts'
import { DatabaseServer, SYNCED_POSTGRES } from '../../harness/servers/database.ts'
import { startPostgresStandby } from '../../harness/servers/replication.ts'

test.skipIf(DatabaseServer.isMissing(SYNCED_POSTGRES))(
  'too few synchronous standbys are an error, also for a role without pg_monitor',
  async () => {
    const { port } = closeAfterTest(await DatabaseServer.start(SYNCED_POSTGRES))
    const startStandby = async (name: string): Promise<DatabaseServer> =>
      closeAfterTest(await startPostgresStandby(port, { name }))
    await queryPostgres(port, 'CREATE ROLE app LOGIN; GRANT CREATE ON DATABASE postgres TO app')
    const url = `postgres://app@127.0.0.1:${port}/postgres`
    const setStandbyNames = async (names: string): Promise<void> => {
      await queryPostgres(port, `ALTER SYSTEM SET synchronous_standby_names = '${names}'`)
      await queryPostgres(port, 'SELECT pg_reload_conf()')
    }
    await startStandby('a')
    await setStandbyNames('a')
    await expectFixed(url, 'standby')

    await setStandbyNames('ANY 2 (a, b)')
    await expect.poll(() => readFindings(url)).toContain('too few synchronous standbys')
    await startStandby('b')
    await expectFixed(url, 'standby')
  },
)

test.skipIf(DatabaseServer.isMissing(SYNCED_POSTGRES))(
  'a change feed or a backup is no standby, also for a role without pg_monitor',
  async () => {
    const { port } = closeAfterTest(await DatabaseServer.start(SYNCED_POSTGRES))
    await queryPostgres(port, 'CREATE ROLE app LOGIN; GRANT CREATE ON DATABASE postgres TO app')
    const url = `postgres://app@127.0.0.1:${port}/postgres`
    for (const [replication, name] of [
      ['database', 'feed'],
      ['true', 'pg_receivewal'],
    ]) {
      const query = `replication=${replication}&application_name=${name}`
      const consumer = new pg.Client(`postgres://test@127.0.0.1:${port}/postgres?${query}`)
      await closeAfterTest(consumer).connect()
    }
    expect(await queryPostgres(port, 'TABLE pg_stat_replication')).toHaveLength(2)
    expect(await readFindings(url)).not.toContain('standby')

    closeAfterTest(await startPostgresStandby(port, { name: 'a', isSynchronous: true }))
    expect(await readFinding(url, 'wait for "feed", "pg_receivewal"')).toContain('now: "a")')
    await queryPostgres(port, "ALTER SYSTEM SET synchronous_standby_names = 'a'")
    await queryPostgres(port, 'SELECT pg_reload_conf()')
    await eventually(async () => !(await readFindings(url)).includes('standby'), 'no finding')
  },
)

test.for([
  ['*', 0],
  ['other', 1],
  ['A, other', 0],
  ['2 (a, b)', 0],
  ['2 (a, other)', 1],
  ['first 3(a, b, "c, d")', 0],
  ['ANY 3 (*)', 0],
  ['ANY 5 (*)', 2],
] as const)('synchronous_standby_names = %s lacks %i standbys', ([setting, count]) => {
  expect(countMissingStandbys(setting, ['a', 'B', 'c, d'])).toBe(count)
})
