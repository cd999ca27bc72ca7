/** MariaDB: through a URL, and through the user's pool. */

import { createPool as withCallbacks } from 'mysql2'
import { createPool } from 'mysql2/promise'
import { afterAll, beforeAll, describe } from 'vitest'
import { createMysqlBackend, createMysqlBackendFromPool } from '../../src/backends/mysql/index.ts'
import { parseMysqlUrl } from '../../src/backends/mysql/url.ts'
import { createServerClock } from '../harness/helpers/conformance/skip-time.ts'
import { describeConformance, createRealTimeFixture } from '../harness/helpers/conformance/suite.ts'
import { DatabaseServer, MARIADB, withFakeClock } from '../harness/servers/database.ts'
import { startMariadb } from '../harness/servers/mariadb.ts'

const clock = createServerClock()
const isMissing = DatabaseServer.isMissing(MARIADB)
let server: DatabaseServer | undefined
let url: string
beforeAll(async () => {
  if (!isMissing) ({ server, url } = await startMariadb(withFakeClock(MARIADB, clock)))
})
afterAll(() => server?.end())

describe.skipIf(isMissing)('mysql', () => {
  describeConformance(
    'with a URL',
    () => createRealTimeFixture(() => createMysqlBackend(parseMysqlUrl(url), 60_000)),
    { clock },
  )

  describeConformance(
    'through a pool of mysql2',
    () => {
      const pools = [createPool(url), withCallbacks(url)] as const
      let openCount = 0
      return createRealTimeFixture(
        () => createMysqlBackendFromPool(pools[(openCount += 1) % 2]!),
        () => pools.map((pool) => pool.end()),
      )
    },
    { clock },
  )
})
