/** The adapter for redlock-universal. */

import {
  type Adapter,
  connectRedis,
  holdInCallback,
  type Location,
  NAME,
  TTL_MS,
} from './shared/faults.ts'
import { peers } from './shared/packages.ts'
import type { Contestant } from './shared/speed.ts'

interface Lock {
  readonly using: Parameters<typeof holdInCallback>[0]
  acquire(): Promise<object>
  extend(handle: unknown, ttlMs: number): Promise<boolean>
  release(handle: unknown): Promise<unknown>
}
interface Package {
  readonly IoredisAdapter: new (client: unknown) => unknown
  readonly createLock: (options: object) => Lock
  readonly createRedlock: (options: object) => Lock
}

const load = (): Package => peers('redlock-universal') as Package

// Speed and service

/** Uses the `lean` mode, which is the fastest. */
export function createContestant(client: unknown, close: () => unknown): Contestant {
  const { createLock, IoredisAdapter } = load()
  const options = { adapter: new IoredisAdapter(client), performance: 'lean' }
  return {
    locker(name) {
      const lock = createLock({ ...options, key: name })
      return { acquire: () => lock.acquire(), release: (held) => lock.release(held) }
    },
    close,
  }
}

// Faults

function createUniversalLock(location: Location): Lock {
  const library = load()
  const adapters = connectRedis(location).map((client) => new library.IoredisAdapter(client))
  const options = { key: NAME, ttl: TTL_MS }
  return adapters[1]
    ? library.createRedlock({ adapters, ...options })
    : library.createLock({ adapter: adapters[0], ...options })
}

export const checkSignal: Adapter = (location) => {
  const lock = createUniversalLock(location)
  return () => holdInCallback((work) => lock.using(work))
}

export const checkByExtending: Adapter = (location) => {
  const lock = createUniversalLock(location)
  return async () => {
    const handle = await lock.acquire()
    return { check: () => lock.extend(handle, TTL_MS), release: () => lock.release(handle) }
  }
}
