/** The lock libraries that a replica can use, with the workload's TTL and a wait of one minute. */
import { subscribe } from 'node:diagnostics_channel'
import { setTimeout as sleep } from 'node:timers/promises'
import type * as Holdfast from '../../src/index.ts'
import { peers } from '../../harness/peers.ts'
import type { Workload } from './workload.ts'
import { getHashTag } from './workload.ts'

export type Library = 'holdfast' | 'redis-semaphore' | 'etcd3'

export interface LockClient {
  /**
   * Acquires the lock, runs `work`, and releases the lock. In an election, it campaigns until
   * shutdown, and repeats `work` while it leads.
   */
  run(name: string, work: () => Promise<void>): Promise<void>
  /** Ends the current term, if this replica is the leader. */
  resign?(): Promise<void>
  /** Starts a graceful shutdown, beyond aborting `signal`. */
  close?(): Promise<void>
}

interface ClientOptions {
  readonly url: string
  readonly workload: Workload
  /** Aborts at shutdown. */
  readonly signal: AbortSignal
  /** Called when a caller starts to wait. */
  readonly onWait: () => void
}

const WAIT_MS = 60_000
/** etcd3 has no blocking lock, so the caller retries. Each attempt costs three writes. */
const ETCD3_RETRY_MS = 200

async function openHoldfast({ url, workload, signal, onWait }: ClientOptions): Promise<LockClient> {
  const { kind, permits, ttlMs } = workload
  const built = new URL('../../dist/index.js', import.meta.url).href
  const { connect } = (await import(built)) as typeof Holdfast
  const locks = connect(url, { ttl: ttlMs, logger: { warn() {}, debug() {} } })
  subscribe('holdfast:queued', onWait)
  if (kind === 'election') return createCandidate(locks, signal)
  const getLock = (name: string) =>
    permits === 1 ? locks.mutex(name) : locks.semaphore(name, permits)
  return {
    run: (name, work) => getLock(name).run({ wait: WAIT_MS }, work),
    close: () => locks.close(),
  }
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

async function openRedisSemaphore(options: ClientOptions): Promise<LockClient> {
  interface Lock {
    acquire(signal: AbortSignal): Promise<void>
    release(): Promise<void>
  }
  const { Mutex, Semaphore } = peers('redis-semaphore') as {
    Mutex: new (client: unknown, key: string, options: object) => Lock
    Semaphore: new (client: unknown, key: string, limit: number, options: object) => Lock
  }
  const { url, signal, onWait } = options
  const { permits, ttlMs } = options.workload
  const { Cluster, Redis } = await import('ioredis')
  const nodes = getPorts(url).map((port) => ({ host: '127.0.0.1', port }))
  const client = url.startsWith('redis+cluster:')
    ? new Cluster(nodes)
    : new Redis(url.startsWith('redis+sentinel:') ? { sentinels: nodes, name: 'main' } : nodes[0]!)
  // The client reconnects by itself, and errors that matter reject a call.
  client.on('error', () => {})
  const settings = {
    lockTimeout: ttlMs,
    acquireTimeout: WAIT_MS,
    retryInterval: 25,
    onLockLost() {},
  }
  return {
    async run(name, work) {
      const key = getHashTag(name)
      const lock =
        permits === 1
          ? new Mutex(client, key, settings)
          : new Semaphore(client, key, permits, settings)
      onWait()
      await lock.acquire(signal)
      await work()
      await lock.release()
    },
  }
}

async function openEtcd3({ url, workload, signal, onWait }: ClientOptions): Promise<LockClient> {
  interface Lock {
    ttl(seconds: number): Lock
    do(work: () => Promise<void>): Promise<void>
  }
  const { Etcd3, EtcdLockFailedError } = peers('etcd3') as {
    Etcd3: new (options: object) => { lock(name: string): Lock }
    EtcdLockFailedError: new () => Error
  }
  const client = new Etcd3({ hosts: getPorts(url).map((port) => `http://127.0.0.1:${port}`) })
  return {
    async run(name, work) {
      onWait()
      const waitUntil = performance.now() + WAIT_MS
      for (;;) {
        try {
          return await client
            .lock(name)
            .ttl(workload.ttlMs / 1000)
            .do(work)
        } catch (error) {
          if (!(error instanceof EtcdLockFailedError) || performance.now() > waitUntil) throw error
        }
        await sleep(ETCD3_RETRY_MS, undefined, { signal })
      }
    },
  }
}

function getPorts(url: string): number[] {
  return [...url.matchAll(/127\.0\.0\.1:(\d+)/g)].map(([, port]) => Number(port))
}

export const LIBRARIES: Record<Library, (options: ClientOptions) => Promise<LockClient>> = {
  holdfast: openHoldfast,
  'redis-semaphore': openRedisSemaphore,
  etcd3: openEtcd3,
}
