/** Locks on a Redis server. */

import { setTimeout as sleep } from 'node:timers/promises'
import { Redis } from 'ioredis'
import * as redisSemaphore from '../../peers/redis-semaphore.ts'
import * as redlockUniversal from '../../peers/redlock-universal.ts'
import * as redlock from '../../peers/redlock.ts'
import { type Location, type Open, POLL_INTERVAL_MS, TTL_MS } from '../../peers/shared/speed.ts'
import * as syncguard from '../../peers/syncguard.ts'
import * as verrou from '../../peers/verrou.ts'
import { holdfast, hostsOf } from './holdfast.ts'

async function clientOf({ ports: [port] }: Location): Promise<Redis> {
  const client = new Redis(port!, { lazyConnect: true })
  await client.connect()
  return client
}

/** Gives a library a connected client, and a function that closes the client. */
function withClient(create: (client: Redis, close: () => void) => ReturnType<Open>): Open {
  return async (location) => {
    const client = await clientOf(location)
    return create(client, () => client.disconnect())
  }
}

/** The hand-written baseline: `SET NX` to acquire, compare-and-delete to release. */
const setNx: Open = async (location) => {
  const client = await clientOf(location)
  const script = "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0"
  const sha = String(await client.script('LOAD', script))
  let count = 0
  return {
    locker: (name) => ({
      async acquire() {
        const id = `${process.pid}.${(count += 1)}`
        while ((await client.set(name, id, 'PX', TTL_MS, 'NX')) !== 'OK')
          await sleep(POLL_INTERVAL_MS)
        return id
      },
      release: (held) => client.evalsha(sha, 1, name, String(held)),
    }),
    close: () => client.disconnect(),
  }
}

export const REDIS: Readonly<Record<string, Open>> = {
  'redis:': holdfast((location) => `redis://${hostsOf(location)}`),
  '`SET NX`': setNx,
  'redlock 5': withClient(redlock.createContestant),
  'redis-semaphore': withClient(redisSemaphore.createContestant),
  syncguard: withClient((client, close) => syncguard.createContestant('redis', client, close)),
  'redlock-universal': withClient(redlockUniversal.createContestant),
  verrou: withClient(verrou.createRedisContestant),
}
