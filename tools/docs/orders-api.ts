/**
 * Runs examples/orders-api with a temporary PostgreSQL and Redis: `npm run example`.
 *
 * The servers belong to a detached copy of this script, so that Ctrl-C does not stop them while the
 * service still drains. That copy removes them when the service has exited.
 */

import { fork } from 'node:child_process'
import { once } from 'node:events'
import { DatabaseServer, POSTGRES } from '../../test/harness/servers/database.ts'
import { RedisServer } from '../../test/harness/servers/redis.ts'

if (process.argv[2] === 'servers') {
  const disconnected = once(process, 'disconnect')
  const [postgres, redis] = await Promise.all([DatabaseServer.start(POSTGRES), RedisServer.start()])
  const DATABASE_URL = `postgres://test@127.0.0.1:${postgres.port}/postgres`
  if (process.connected) process.send?.({ DATABASE_URL, REDIS_URL: redis.url })
  await disconnected
  await Promise.all([postgres.end(), redis.end()])
} else {
  if (DatabaseServer.isMissing(POSTGRES)) process.exit(1)
  const servers = fork(import.meta.filename, ['servers'], { detached: true })
  servers.once('exit', () => process.exit(1))
  const [urls] = (await once(servers, 'message')) as [NodeJS.ProcessEnv]
  console.error('For another replica, set PORT and:', urls)
  Object.assign(process.env, { HOST: '127.0.0.1', SHUTDOWN_DELAY_MS: '0' }, urls)
  await import('../../examples/orders-api/main.ts')
}
