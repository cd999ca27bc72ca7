/** The adapter for syncguard. */

import type * as IORedis from 'ioredis'
import {
  type Adapter,
  connectRedis,
  formatHosts,
  type Held,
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
import { callUntilAcquired, type Contestant } from './shared/speed.ts'

interface Backend {
  acquire(request: object): Promise<{ ok: false } | { ok: true; lockId: string; fence: string }>
  extend(request: object): Promise<{ ok: boolean }>
  release(request: object): Promise<unknown>
}
type Lock = (work: () => Promise<void>, config: object) => Promise<void>
/** The exports of both entry points. Only that for PostgreSQL has `setupSchema`. */
interface Package {
  readonly createLock: (client: unknown) => Lock
  readonly createRedisBackend: (client: unknown) => Backend
  readonly createPostgresBackend: (sql: unknown) => Backend
  readonly setupSchema: (sql: unknown) => Promise<void>
}

const load = (backend: 'redis' | 'postgres'): Package => peers(`syncguard/${backend}`) as Package

// Speed and service

type Release = () => Promise<void>

/** Uses the `lock` function, which retries with the library's default backoff. */
export async function createContestant(
  backend: 'redis' | 'postgres',
  client: unknown,
  close: () => unknown,
): Promise<Contestant> {
  const syncguard = load(backend)
  if (backend === 'postgres') await syncguard.setupSchema(client)
  const lock = syncguard.createLock(client)
  // `lock` takes a function, so the lock is held by a function that waits for `release`.
  const acquire = (key: string): Promise<Release> =>
    new Promise((resolve, reject) => {
      const hold = (): Promise<void> =>
        new Promise((finish) =>
          resolve(() => {
            finish()
            return released
          }),
        )
      const released = lock(hold, { key }).catch(reject)
    })
  const hasGivenUp = (error: unknown): boolean =>
    (error as { code?: string }).code === 'AcquisitionTimeout'
  return {
    locker: (name) => ({
      acquire: () => callUntilAcquired(() => acquire(name), hasGivenUp),
      release: (held) => (held as Release)(),
    }),
    close,
  }
}

// Recovery

async function openClient(options: ClientOptions): Promise<LockClient> {
  const { signal, onWait } = options
  const { createLock } = load('redis')
  // syncguard supports only version 5 of ioredis.
  const lock = createLock(connectIoredis(peers('ioredis5') as typeof IORedis, options))
  return {
    async run(name, work) {
      const key = getKey(name, options)
      onWait()
      for (;;) {
        try {
          // The top-level option `signal` would also cancel the release during a shutdown.
          return await lock(work, { key, acquisition: { signal } })
        } catch (error) {
          if ((error as { code?: string }).code !== 'AcquisitionTimeout') throw error
        }
      }
    },
  }
}

export const recovery: RecoveryAdapter = { open: openClient, defaultTtlMs: { mutex: 30_000 } }

// Faults

/** The check is `extend`, because syncguard's docs reserve `owns` for diagnostics. */
async function acquireOnce(backend: Backend): Promise<Held> {
  const result = await backend.acquire({ key: NAME, ttlMs: TTL_MS })
  if (!result.ok) throw new Error('the lock is busy')
  const { lockId, fence } = result
  return {
    check: async () => (await backend.extend({ lockId, ttlMs: TTL_MS })).ok,
    fence: () => ({ kind: 'token', token: Number(fence), rule: 'higher' }),
    release: () => backend.release({ lockId }),
  }
}

export const checkOnRedis: Adapter = (location) => {
  const { createRedisBackend } = load('redis')
  const backend = createRedisBackend(connectRedis(location)[0])
  return () => acquireOnce(backend)
}

export const checkOnPostgres: Adapter = async (location) => {
  const { createPostgresBackend, setupSchema } = load('postgres')
  const { default: postgres } = await import('postgres')
  // By default, notices go to stdout, which carries the worker's replies.
  const sql = postgres(`postgres://test@${formatHosts(location)}/postgres`, { onnotice() {} })
  const backend = createPostgresBackend(sql)
  return async () => {
    // Creates the tables again after a data loss, as an application does when it starts.
    await setupSchema(sql)
    return acquireOnce(backend)
  }
}
