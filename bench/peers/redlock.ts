/** The adapter for redlock. */

import type * as IORedis from 'ioredis'
import { getHashTag } from '../recovery/workload.ts'
import {
  type Adapter,
  connectRedis,
  holdInCallback,
  type Location,
  NAME,
  TTL_MS,
} from './shared/faults.ts'
import { peers } from './shared/packages.ts'
import {
  type ClientOptions,
  connectIoredis,
  getKey,
  type LockClient,
  type RecoveryAdapter,
} from './shared/recovery.ts'
import { callUntilAcquired, type Contestant, TTL_MS as SPEED_TTL_MS } from './shared/speed.ts'

interface Lock {
  readonly expiration: number
  extend(ttlMs: number): Promise<Lock>
  /** Only in version 5. */
  release(): Promise<unknown>
}
interface Redlock {
  acquire(names: string[], ttlMs: number): Promise<Lock>
  release(lock: Lock): Promise<unknown>
  /** Only in version 5. */
  using(names: string[], ttlMs: number, work: (signal: AbortSignal) => Promise<void>): Promise<void>
  on(event: string, listener: () => void): Redlock
}
type RedlockClass = new (clients: unknown[], options?: object) => Redlock
interface Version5 {
  readonly default: RedlockClass
  readonly ExecutionError: new () => Error
}

/** @param name - The name under which a comparison reports the version. */
const load = (name: 'redlock' | 'redlock5'): Version5 => peers(name) as Version5

// Speed and service

export function createContestant(client: unknown, close: () => unknown): Contestant {
  const { default: Redlock, ExecutionError } = load('redlock')
  const hasGivenUp = (error: unknown): boolean => error instanceof ExecutionError
  const locks = new Redlock([client])
  locks.on('error', () => {})
  return {
    locker: (name) => ({
      acquire: () => callUntilAcquired(() => locks.acquire([name], SPEED_TTL_MS), hasGivenUp),
      release: (held) => (held as Lock).release(),
    }),
    close,
  }
}

// Features

/** Returns a function that acquires and releases several names at once. */
export function createMultiLock(client: unknown, names: string[]): () => Promise<unknown> {
  const locks = new (load('redlock').default)([client])
  return async () => (await locks.acquire(names, SPEED_TTL_MS)).release()
}

// Recovery

/** redlock has no default TTL. This is the one in the examples of its README. */
const RECOVERY_TTL_MS = 5000

async function openClient(options: ClientOptions): Promise<LockClient> {
  const { signal, onWait } = options
  const { default: Redlock, ExecutionError } = load('redlock')
  const redlock = new Redlock([connectIoredis(peers('ioredis5') as typeof IORedis, options)])
  return {
    async run(name, work) {
      onWait()
      const key = getKey(getHashTag(name), options)
      const call = { hasStarted: false }
      const startWork = (): Promise<void> => ((call.hasStarted = true), work())
      while (!call.hasStarted) {
        signal.throwIfAborted()
        await redlock.using([key], RECOVERY_TTL_MS, startWork).catch((error) => {
          if (call.hasStarted || !(error instanceof ExecutionError)) throw error
        })
      }
    },
  }
}

export const recovery: RecoveryAdapter = {
  open: openClient,
  defaultTtlMs: { mutex: RECOVERY_TTL_MS },
}

// Faults

function createRedlock(version: 4 | 5, location: Location): Redlock {
  const Class = version === 4 ? (peers('redlock4') as RedlockClass) : load('redlock5').default
  // Retries are off, because a retried extension could continue after the lock has expired.
  const options = { retryCount: 0, automaticExtensionThreshold: TTL_MS / 2 }
  return new Class(connectRedis(location), options).on('error', () => {})
}

export function checkByExtending(version: 4 | 5): Adapter {
  return (location) => {
    const redlock = createRedlock(version, location)
    return async () => {
      let lock = await redlock.acquire([NAME], TTL_MS)
      return {
        async check() {
          lock = await lock.extend(TTL_MS)
          return lock.expiration > Date.now()
        },
        release: () => redlock.release(lock),
      }
    }
  }
}

export const checkSignal: Adapter = (location) => {
  const redlock = createRedlock(5, location)
  return () => holdInCallback((work) => redlock.using([NAME], TTL_MS, work))
}
