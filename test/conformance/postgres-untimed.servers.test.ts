/** The short test on PostgreSQL that `npm test` runs. postgres.proc.test.ts runs all cases. */

import { createBackendForUrl } from '../../src/connect/connect.ts'
import { createRealTimeFixture, describeConformance } from '../harness/helpers/conformance/suite.ts'
import { startOrSkipFile } from '../harness/helpers/installed-server.ts'
import { DatabaseServer, SYNCED_POSTGRES } from '../harness/servers/database.ts'

const server = await startOrSkipFile('PostgreSQL', () => DatabaseServer.start(SYNCED_POSTGRES))

describeConformance(
  'postgres, without waiting',
  () =>
    createRealTimeFixture(() =>
      createBackendForUrl(`postgres://test@127.0.0.1:${server!.port}/postgres`),
    ),
  { untimedOnly: true },
)
