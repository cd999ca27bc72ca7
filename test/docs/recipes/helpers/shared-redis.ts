/**
 * The one server that the simulated hosts of a test file share. Each host has a home directory of
 * its own, so a program that locks files instead fails its test.
 */

import { Redis } from 'ioredis'
import { afterAll, beforeEach } from 'vitest'
import { COMMANDS } from '../../../../src/cli/commands/index.ts'
import { connect } from '../../../../src/index.ts'
import { readPage, RECIPE_SERVER } from '../../../../tools/docs/pages.ts'
import { REDIS_CLI } from '../../../harness/servers/binaries.ts'
import { RedisServer } from '../../../harness/servers/redis.ts'
import { replaceOnce } from './recipe.ts'

/** Starts a Redis for the current file, and empties it before each test. */
export async function startSharedRedis() {
  const server = await RedisServer.start()
  const database = new Redis(server.port)
  // The compiler blocks the event loop while a test holds a lease.
  const locks = connect(server.url, { ttl: '5m' })
  beforeEach(() => database.flushall())
  afterAll(async () => {
    await locks.close()
    database.disconnect()
    await server.end()
  })
  const withTestServer = (text: string): string => text.replaceAll(RECIPE_SERVER, server.url)

  return {
    server,
    database,
    locks,
    /** The variables from which the recipes take their server. */
    serverEnv: { HOLDFAST_URL: server.url, REDIS_URL: server.url },
    /** The start of a shell command for this server. */
    redisCommand: `${REDIS_CLI} -p ${server.port}`,
    withTestServer,
    readExample: (name: string): string =>
      replaceOnce(readPage(`examples/${name}.ts`), 'redis://localhost', server.url),
    /** The example of `holdfast COMMAND --help` that runs this script. */
    findHelpExample: (command: string, script: string): string =>
      withTestServer(COMMANDS[command]!.examples.find(({ line }) => line.endsWith(script))!.line),
    async countWaiters(): Promise<number> {
      let count = 0
      for await (const status of locks.admin.list()) count += status.waiterCount
      return count
    },
  }
}
