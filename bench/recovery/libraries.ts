/** The lock libraries that a replica can use. Each has its default settings, unless it is tuned. */

import { subscribe } from 'node:diagnostics_channel'
import type { RedisLike } from '../../src/backends/redis/index.ts'
import { DEFAULT_TTL_MS } from '../../src/contract.ts'
import type * as Holdfast from '../../src/index.ts'
import * as etcd3 from '../peers/etcd3.ts'
import * as redisSemaphore from '../peers/redis-semaphore.ts'
import * as redlock from '../peers/redlock.ts'
import type { ClientOptions, LockClient, RecoveryAdapter } from '../peers/shared/recovery.ts'
import * as syncguard from '../peers/syncguard.ts'

export type Peer = 'redlock' | 'redis-semaphore' | 'syncguard' | 'etcd3'
export type Variant = 'holdfast with replicas=1' | 'holdfast with node-redis'
export type Library = 'holdfast' | Variant | Peer | `tuned ${Peer}`

async function openHoldfast(
  { url, workload, signal, onWait }: ClientOptions,
  client?: RedisLike,
): Promise<LockClient> {
  const { kind, permits } = workload
  const built = new URL('../../dist/index.js', import.meta.url).href
  const { connect } = (await import(built)) as typeof Holdfast
  const locks = connect(client ?? url, { logger: { warn() {}, debug() {} } })
  subscribe('holdfast:queued', onWait)
  if (kind === 'election') return createCandidate(locks, signal)
  const getLock = (name: string) =>
    kind === 'mutex' ? locks.mutex(name) : locks.semaphore(name, permits)
  return {
    run: (name, work) => getLock(name).run(work),
    close: () => locks.close(),
  }
}

/** The prefix separates these locks from those of the service that runs without `replicas`. */
function openReplicatedHoldfast(options: ClientOptions): Promise<LockClient> {
  return openHoldfast({ ...options, url: `${options.url}?replicas=1&lockKeyPrefix=replicated:` })
}

/** For Redis Cluster only. With a URL, holdfast would choose ioredis. */
async function openHoldfastWithNodeRedis(options: ClientOptions): Promise<LockClient> {
  const { createCluster } = await import('redis')
  const hosts = options.url.replace('redis+cluster://', '').split(',')
  const rootNodes = hosts.map((host) => ({ url: `redis://${host}?lockKeyPrefix=node-redis:` }))
  return openHoldfast(options, createCluster({ rootNodes }))
}

function createCandidate(locks: Holdfast.Locks, signal: AbortSignal): LockClient {
  let latestTerm: Holdfast.Lease | undefined
  return {
    run: (name, work) =>
      locks.election(name).campaign({
        signal,
        async onStartedLeading(term) {
          latestTerm = term
          while (!term.signal.aborted) await work()
        },
      }).done,
    async resign() {
      await latestTerm?.release()
    },
    close: () => locks.close(),
  }
}

const HOLDFAST_TTL_MS = {
  mutex: DEFAULT_TTL_MS,
  semaphore: DEFAULT_TTL_MS,
  election: DEFAULT_TTL_MS,
}

function tune(peer: RecoveryAdapter): RecoveryAdapter {
  return { ...peer, open: (options) => peer.open({ ...options, isTuned: true }) }
}

export const LIBRARIES: Record<Library, RecoveryAdapter> = {
  holdfast: { open: openHoldfast, defaultTtlMs: HOLDFAST_TTL_MS },
  'holdfast with replicas=1': { open: openReplicatedHoldfast, defaultTtlMs: HOLDFAST_TTL_MS },
  'holdfast with node-redis': { open: openHoldfastWithNodeRedis, defaultTtlMs: HOLDFAST_TTL_MS },
  redlock: redlock.recovery,
  'redis-semaphore': redisSemaphore.recovery,
  syncguard: syncguard.recovery,
  etcd3: etcd3.recovery,
  'tuned redlock': tune(redlock.recovery),
  'tuned redis-semaphore': tune(redisSemaphore.recovery),
  'tuned syncguard': tune(syncguard.recovery),
  'tuned etcd3': tune(etcd3.recovery),
}
