/** The short test on Redis that `npm test` runs. redis.proc.test.ts runs all cases. */

import { createBackendForUrl } from '../../src/connect/connect.ts'
import { createRealTimeFixture, describeConformance } from '../harness/helpers/conformance/suite.ts'
import { startOrSkipFile } from '../harness/helpers/installed-server.ts'
import { RedisServer } from '../harness/servers/redis.ts'

const server = await startOrSkipFile('Redis', () => RedisServer.start())

describeConformance(
  'redis, without waiting',
  () => createRealTimeFixture(() => createBackendForUrl(server!.url)),
  { untimedOnly: true },
)
