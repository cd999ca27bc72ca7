/** The adapter for redis-semaphore. */

import { getHashTag } from '../recovery/workload.ts'
import { type Adapter, connectRedis, NAME, TTL_MS } from './shared/faults.ts'
import { peers } from './shared/packages.ts'
import {
  type ClientOptions,
  connectIoredis,
  getKey,
  type LockClient,
  type RecoveryAdapter,
} from './shared/recovery.ts'
import type { Contestant } from './shared/speed.ts'

interface Lock {
  readonly identifier: string
  readonly isAcquired: boolean
  acquire(): Promise<void>
  /** Resolves with false if the lock stays busy for the `acquireTimeout`. */
  tryAcquire(signal?: AbortSignal): Promise<boolean>
  release(): Promise<void>
}
interface Package {
  readonly Mutex: new (client: unknown, key: string, options?: object) => Lock
  readonly RedlockMutex: new (clients: unknown[], key: string, options: object) => Lock
  readonly Semaphore: new (client: unknown, key: string, limit: number, options?: object) => Lock
  readonly TimeoutError: new () => Error
}

const load = (): Package => peers('redis-semaphore') as Package

// Speed, service and growth

export function createContestant(client: unknown, close: () => unknown): Contestant {
  const { Mutex, Semaphore, TimeoutError } = load()
  return {
    locker(name, { permits, waitMs } = {}) {
      // Without `onLockLost`, a lost lock causes an unhandled rejection.
      const options = { onLockLost() {}, acquireTimeout: waitMs }
      return {
        async acquire() {
          const lock = permits
            ? new Semaphore(client, name, permits, options)
            : new Mutex(client, name, options)
          // `tryAcquire` polls as `acquire` does, but returns false where that one throws.
          if (waitMs === undefined) while (!(await lock.tryAcquire()));
          else await lock.acquire()
          return lock
        },
        release: (held) => (held as Lock).release(),
        isBusyError: (error) => error instanceof TimeoutError,
      }
    },
    close,
  }
}

// Recovery

async function openClient(options: ClientOptions): Promise<LockClient> {
  const { workload, signal, onWait } = options
  const { Mutex, Semaphore } = load()
  const client = connectIoredis(await import('ioredis'), options)
  return {
    async run(name, work) {
      const key = getKey(getHashTag(name), options)
      const lock =
        workload.kind === 'mutex'
          ? new Mutex(client, key)
          : new Semaphore(client, key, workload.permits)
      onWait()
      let isAcquired = false
      while (!isAcquired) isAcquired = await lock.tryAcquire(signal)
      await work()
      await lock.release()
    },
  }
}

export const recovery: RecoveryAdapter = {
  open: openClient,
  defaultTtlMs: { mutex: 10_000, semaphore: 10_000 },
}

// Faults

function createMutex(clients: unknown[], options: object): Lock {
  const { Mutex, RedlockMutex } = load()
  const all = { lockTimeout: TTL_MS, onLockLost() {}, ...options }
  return clients[1] ? new RedlockMutex(clients, NAME, all) : new Mutex(clients[0], NAME, all)
}

export const checkIsAcquired: Adapter = (location) => {
  // `Mutex` crashes the process if a renewal times out, so use the longest timeout that fits.
  const clients = connectRedis(location, TTL_MS / 2)
  return async () => {
    const mutex = createMutex(clients, { refreshInterval: TTL_MS / 5 })
    await mutex.acquire()
    return { check: () => mutex.isAcquired, release: () => mutex.release() }
  }
}

/** With `acquiredExternally`, `tryAcquire` renews the lock if the identifier still owns it. */
export const checkByRefreshing: Adapter = (location) => {
  const clients = connectRedis(location)
  return async () => {
    const mutex = createMutex(clients, { refreshInterval: 0 })
    await mutex.acquire()
    const options = { refreshInterval: 0, identifier: mutex.identifier, acquiredExternally: true }
    return {
      check: () => createMutex(clients, options).tryAcquire(),
      release: () => mutex.release(),
    }
  }
}
