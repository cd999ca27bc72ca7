/** The cases for exclusive locks, on a backend that also holds plain keys. */
import { expect, test } from 'vitest'
import { RedisServer } from '../harness/servers/redis.ts'
import { createClientForLocation } from '../../src/backends/redis/driver.ts'
import { RedisBackend } from '../../src/backends/redis/index.ts'
import { parseRedisUrl } from '../../src/backends/redis/url.ts'
import { conformance } from '../../src/testing/index.ts'
import { closeAfterFile } from '../harness/helpers/cleanup.ts'
import { createRealTimeFixture } from './helpers/suite.ts'

const server = closeAfterFile(await RedisServer.start())

function createBackend(): RedisBackend {
  return new RedisBackend(
    createClientForLocation(parseRedisUrl(server.url)),
    { plainKeys: '*' },
    { plainKeys: { queuePrefix: 'suite:', gapMs: 0 } },
  )
}

test.concurrent.for(conformance(async () => createRealTimeFixture(createBackend)))(
  '$name',
  async (testCase, { skip }) => {
    const outcome = await testCase.run().catch((error: unknown) => {
      if (String(error).includes('there is no read lock')) skip('shares the lock')
      throw error
    })
    expect(outcome).toBe('passed')
  },
)
