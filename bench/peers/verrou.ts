/** The adapter for verrou. */

import { type Adapter, connectRedis, NAME, TTL_MS } from './shared/faults.ts'
import { importPeer, peers } from './shared/packages.ts'
import type { Contestant } from './shared/speed.ts'

interface Lock {
  acquire(): Promise<boolean>
  extend(): Promise<void>
  isExpired(): boolean
  release(): Promise<void>
}
interface Factory {
  createLock(name: string, ttlMs?: number): Lock
}
interface Package {
  readonly LockFactory: new (store: unknown) => Factory
  readonly RedisStore: new (options: object) => unknown
  readonly knexStore: (options: object) => { factory(): unknown }
}
type Knex = (options: object) => { destroy(): Promise<void> }

async function createRedisFactory(connection: unknown): Promise<Factory> {
  const { LockFactory } = await importPeer<Package>('@verrou/core')
  const { RedisStore } = await importPeer<Package>('@verrou/core/drivers/redis')
  return new LockFactory(new RedisStore({ connection }))
}

// Speed and service

function createContestant(locks: Factory, close: () => unknown): Contestant {
  return {
    locker: (name) => ({
      acquire: async () => {
        const lock = locks.createLock(name)
        await lock.acquire()
        return lock
      },
      release: (held) => (held as Lock).release(),
    }),
    close,
  }
}

export async function createRedisContestant(
  client: unknown,
  close: () => unknown,
): Promise<Contestant> {
  return createContestant(await createRedisFactory(client), close)
}

export async function createSqlContestant(
  client: 'pg' | 'mysql2',
  url: string,
): Promise<Contestant> {
  const { LockFactory } = await importPeer<Package>('@verrou/core')
  const { knexStore } = await importPeer<Package>('@verrou/core/drivers/knex')
  const knex = (peers('knex') as Knex)({ client, connection: url, pool: { min: 1, max: 10 } })
  const locks = new LockFactory(knexStore({ connection: knex }).factory())
  return createContestant(locks, () => knex.destroy())
}

// Faults

export const checkByExtending: Adapter = async (location) => {
  const factory = await createRedisFactory(connectRedis(location)[0])
  return async () => {
    const lock = factory.createLock(NAME, TTL_MS)
    await lock.acquire()
    return {
      async check() {
        await lock.extend()
        return !lock.isExpired()
      },
      release: () => lock.release(),
    }
  }
}
