/** The lock libraries that a replica can use, all with a TTL of 30 s and a wait of one minute. */
import { subscribe } from 'node:diagnostics_channel'
import { setTimeout as sleep } from 'node:timers/promises'
import type * as Holdfast from '../../src/index.ts'
import { peers } from '../../harness/peers.ts'
import { getHashTag } from './workload.ts'

export type Library = 'holdfast' | 'redis-semaphore' | 'etcd3'

export interface LockClient {
  /** Acquires the lock, runs `work`, and releases the lock. */
  run(name: string, work: () => Promise<void>): Promise<void>
  /** Starts a graceful shutdown, beyond aborting `signal`. */
  close?(): Promise<void>
}

interface ClientOptions {
  readonly url: string
  readonly permits: number
  /** Aborts at shutdown. */
  readonly signal: AbortSignal
  /** Called when a caller starts to wait. */
  readonly onWait: () => void
}

const TTL_MS = 30_000
const WAIT_MS = 60_000
/** etcd3 has no blocking lock, so the caller retries. Each attempt costs three writes. */
const ETCD3_RETRY_MS = 200

async function openHoldfast({ url, permits, onWait }: ClientOptions): Promise<LockClient> {
  const built = new URL('../../dist/index.js', import.meta.url).href
  const { connect } = (await import(built)) as typeof Holdfast
  const locks = connect(url, { ttl: TTL_MS, logger: { warn() {}, debug() {} } })
  subscribe('holdfast:queued', onWait)
  const getLock = (name: string) =>
    permits === 1 ? locks.mutex(name) : locks.semaphore(name, permits)
  return {
    run: (name, work) => getLock(name).run({ wait: WAIT_MS }, work),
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
  const { url, permits, signal, onWait } = options
  const { Cluster, Redis } = await import('ioredis')
  const nodes = getPorts(url).map((port) => ({ host: '127.0.0.1', port }))
  const client = url.startsWith('redis+cluster:')
    ? new Cluster(nodes)
    : new Redis(url.startsWith('redis+sentinel:') ? { sentinels: nodes, name: 'main' } : nodes[0]!)
  // The client reconnects by itself, and errors that matter reject a call.
  client.on('error', () => {})
  const settings = {
    lockTimeout: TTL_MS,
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

async function openEtcd3({ url, signal, onWait }: ClientOptions): Promise<LockClient> {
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
            .ttl(TTL_MS / 1000)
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
