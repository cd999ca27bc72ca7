/** The lock libraries that a replica can use. Each runs with its own default settings. */
import { subscribe } from 'node:diagnostics_channel'
import { DEFAULT_TTL_MS } from '../../src/contract.ts'
import type * as Holdfast from '../../src/index.ts'
import * as etcd3 from '../peers/etcd3.ts'
import * as redisSemaphore from '../peers/redis-semaphore.ts'
import * as redlock from '../peers/redlock.ts'
import type { ClientOptions, LockClient, RecoveryAdapter } from '../peers/shared/recovery.ts'
import * as syncguard from '../peers/syncguard.ts'

export type Peer = 'redlock' | 'redis-semaphore' | 'syncguard' | 'etcd3'
export type Library = 'holdfast' | 'holdfast with replicas=1' | Peer

async function openHoldfast({ url, workload, signal, onWait }: ClientOptions): Promise<LockClient> {
  const { kind, permits } = workload
  const built = new URL('../../dist/index.js', import.meta.url).href
  const { connect } = (await import(built)) as typeof Holdfast
  const locks = connect(url, { logger: { warn() {}, debug() {} } })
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

export const LIBRARIES: Record<Library, RecoveryAdapter> = {
  holdfast: { open: openHoldfast, defaultTtlMs: HOLDFAST_TTL_MS },
  'holdfast with replicas=1': { open: openReplicatedHoldfast, defaultTtlMs: HOLDFAST_TTL_MS },
  redlock: redlock.recovery,
  'redis-semaphore': redisSemaphore.recovery,
  syncguard: syncguard.recovery,
  etcd3: etcd3.recovery,
}
