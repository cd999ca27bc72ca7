/** Locks on a Redis server. */
import { setTimeout as sleep } from 'node:timers/promises'
import { Redis } from 'ioredis'
import type { Open, Location } from './contestant.ts'
import { POLL_INTERVAL_MS, TTL_MS, callUntilAcquired, holdfast, hostsOf } from './contestant.ts'
import { peers } from '../../harness/peers.ts'
import { openSyncguard } from './syncguard.ts'

async function clientOf({ ports: [port] }: Location): Promise<Redis> {
  const client = new Redis(port!, { lazyConnect: true })
  await client.connect()
  return client
}

const redlock5: Open = async (location) => {
  interface Lock {
    release(): Promise<unknown>
  }
  interface Redlock {
    acquire(names: string[], ttl: number): Promise<Lock>
    on(event: string, listener: () => void): void
  }
  const { default: Redlock, ExecutionError } = peers('redlock') as {
    default: new (clients: Redis[]) => Redlock
    ExecutionError: new () => Error
  }
  const hasGivenUp = (error: unknown): boolean => error instanceof ExecutionError
  const client = await clientOf(location)
  const locks = new Redlock([client])
  locks.on('error', () => {})
  return {
    locker: (name) => ({
      acquire: () => callUntilAcquired(() => locks.acquire([name], TTL_MS), hasGivenUp),
      release: (held) => (held as Lock).release(),
    }),
    close: () => client.disconnect(),
  }
}

const redisSemaphore: Open = async (location) => {
  interface Mutex {
    tryAcquire(): Promise<boolean>
    release(): Promise<void>
  }
  const { Mutex } = peers('redis-semaphore') as {
    Mutex: new (client: unknown, key: string, options: object) => Mutex
  }
  const client = await clientOf(location)
  // Without `onLockLost`, a lost lock causes an unhandled rejection.
  const options = { onLockLost() {} }
  return {
    locker: (name) => ({
      acquire: async () => {
        const mutex = new Mutex(client, name, options)
        // `tryAcquire` polls as `acquire` does, but returns false where that one throws.
        while (!(await mutex.tryAcquire()));
        return mutex
      },
      release: (held) => (held as Mutex).release(),
    }),
    close: () => client.disconnect(),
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

/** redlock-universal in `lean` mode, which is its fastest. */
const redlockUniversal: Open = async (location) => {
  interface Lock {
    acquire(): Promise<unknown>
    release(handle: unknown): Promise<unknown>
  }
  interface Universal {
    createLock: (options: object) => Lock
    IoredisAdapter: new (client: unknown) => unknown
  }
  const { createLock, IoredisAdapter } = peers('redlock-universal') as Universal
  const client = await clientOf(location)
  const options = { adapter: new IoredisAdapter(client), performance: 'lean' }
  return {
    locker(name) {
      const lock = createLock({ ...options, key: name })
      return { acquire: () => lock.acquire(), release: (held) => lock.release(held) }
    },
    close: () => client.disconnect(),
  }
}

/** @param storeOf - Creates the verrou store and a function that closes it. */
export function verrou(
  storeOf: (location: Location) => Promise<readonly [store: unknown, close: () => unknown]>,
): Open {
  interface Lock {
    acquire(): Promise<boolean>
    release(): Promise<void>
  }
  interface Core {
    LockFactory: new (store: unknown) => { createLock(name: string): Lock }
  }
  return async (location) => {
    const { LockFactory } = (await import(peers.resolve('@verrou/core'))) as Core
    const [store, close] = await storeOf(location)
    const locks = new LockFactory(store)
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
}

export const REDIS: Readonly<Record<string, Open>> = {
  'redis:': holdfast((location) => `redis://${hostsOf(location)}`),
  '`SET NX`': setNx,
  'redlock 5': redlock5,
  'redis-semaphore': redisSemaphore,
  syncguard: async (location) => {
    const client = await clientOf(location)
    return openSyncguard('redis', client, () => client.disconnect())
  },
  'redlock-universal': redlockUniversal,
  verrou: verrou(async (location) => {
    const { RedisStore } = (await import(peers.resolve('@verrou/core/drivers/redis'))) as {
      RedisStore: new (options: object) => unknown
    }
    const client = await clientOf(location)
    return [new RedisStore({ connection: client }), () => client.disconnect()]
  }),
}
