/** The cases for exclusive locks, on a backend that also holds plain keys. */
import { expect, test } from 'vitest'
import { RedisServer } from '../harness/servers/redis.ts'
import { createClientForLocation } from '../../src/backends/redis/topology/connection-factory.ts'
import { RedisBackend } from '../../src/backends/redis/index.ts'
import { parseRedisUrl } from '../../src/backends/redis/url.ts'
import { closeAfterFile } from '../harness/helpers/cleanup.ts'
import { CASES, runCase } from './helpers/run-case.ts'
import { createRealTimeFixture } from './helpers/suite.ts'

const server = closeAfterFile(await RedisServer.start())

function createBackend(): RedisBackend {
  return new RedisBackend(
    createClientForLocation(parseRedisUrl(server.url)),
    { plainKeys: '*' },
    { plainKeys: { queuePrefix: 'suite:', gapMs: 0 } },
  )
}

test.concurrent.for(Object.entries(CASES))('%s', async (testCase, { skip }) => {
  const running = runCase(testCase, () => createRealTimeFixture(createBackend))
  const outcome = await running.catch((error: unknown) => {
    if (String(error).includes('there is no read lock')) skip('shares the lock')
    throw error
  })
  expect(outcome).toBe('passed')
})
