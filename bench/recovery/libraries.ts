/** The lock libraries that a replica can use. Each runs with its own default settings. */
import { subscribe } from 'node:diagnostics_channel'
import { setTimeout as sleep } from 'node:timers/promises'
import type * as IORedis from 'ioredis'
import { DEFAULT_TTL_MS } from '../../src/contract.ts'
import type * as Holdfast from '../../src/index.ts'
import { peers } from '../../harness/peers.ts'
import type { Workload } from './workload.ts'
import { getHashTag } from './workload.ts'

export type Peer = 'redlock' | 'redis-semaphore' | 'syncguard' | 'etcd3'
export type Library = 'holdfast' | 'holdfast with replicas=1' | Peer

export interface LockClient {
  /**
   * Acquires the lock, runs `work`, and releases the lock. In an election, it campaigns until
   * shutdown, and repeats `work` while it leads. If the library gives up only because the lock is
   * busy, this calls it again.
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

interface Adapter {
  /**
   * The library's default TTL for each kind of workload that it supports. It labels the results and
   * sets the timeout, and is never passed to the library.
   */
  readonly defaultTtlMs: Partial<Record<Workload['kind'], number>>
  open(options: ClientOptions): Promise<LockClient>
}

/** etcd3 has no blocking lock, so the caller retries. Each attempt costs three writes. */
const ETCD3_RETRY_MS = 200
/** redlock has no default TTL. This is the one in the examples of its README. */
const REDLOCK_TTL_MS = 5000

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

async function openRedlock({ url, signal, onWait }: ClientOptions): Promise<LockClient> {
  interface Redlock {
    using(keys: string[], ttlMs: number, work: () => Promise<void>): Promise<void>
  }
  const { default: Redlock, ExecutionError } = peers('redlock') as {
    default: new (clients: unknown[]) => Redlock
    ExecutionError: new () => Error
  }
  const redlock = new Redlock([connectIoredis(peers('ioredis5') as typeof IORedis, url)])
  return {
    async run(name, work) {
      onWait()
      const call = { hasStarted: false }
      const startWork = (): Promise<void> => ((call.hasStarted = true), work())
      while (!call.hasStarted) {
        signal.throwIfAborted()
        await redlock.using([getHashTag(name)], REDLOCK_TTL_MS, startWork).catch((error) => {
          if (call.hasStarted || !(error instanceof ExecutionError)) throw error
        })
      }
    },
  }
}

async function openRedisSemaphore(options: ClientOptions): Promise<LockClient> {
  interface Lock {
    /** Resolves with false if the lock stays busy for the `acquireTimeout`. */
    tryAcquire(signal: AbortSignal): Promise<boolean>
    release(): Promise<void>
  }
  const { Mutex, Semaphore } = peers('redis-semaphore') as {
    Mutex: new (client: unknown, key: string) => Lock
    Semaphore: new (client: unknown, key: string, limit: number) => Lock
  }
  const { url, workload, signal, onWait } = options
  const client = connectIoredis(await import('ioredis'), url)
  return {
    async run(name, work) {
      const key = getHashTag(name)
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

async function openSyncguard({ url, signal, onWait }: ClientOptions): Promise<LockClient> {
  type Lock = (work: () => Promise<void>, config: object) => Promise<void>
  const { createLock } = peers('syncguard/redis') as { createLock: (client: unknown) => Lock }
  // syncguard supports only version 5 of ioredis.
  const lock = createLock(connectIoredis(peers('ioredis5') as typeof IORedis, url))
  return {
    async run(key, work) {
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

function connectIoredis(
  { Cluster, Redis }: Pick<typeof IORedis, 'Cluster' | 'Redis'>,
  url: string,
): unknown {
  const nodes = getPorts(url).map((port) => ({ host: '127.0.0.1', port }))
  const client = url.startsWith('redis+cluster:')
    ? new Cluster(nodes)
    : new Redis(url.startsWith('redis+sentinel:') ? { sentinels: nodes, name: 'main' } : nodes[0]!)
  // The client reconnects by itself, and errors that matter reject a call.
  client.on('error', () => {})
  return client
}

interface Etcd3Client {
  lock(name: string): { do(work: () => Promise<void>): Promise<void> }
  election(name: string): { campaign(value: string): Etcd3Campaign }
}

interface Etcd3Campaign {
  on(event: 'error', listener: (error: Error) => void): unknown
  /** Resolves when this candidate is elected. */
  wait(): Promise<unknown>
  resign(): Promise<void>
}

async function openEtcd3({ url, workload, signal, onWait }: ClientOptions): Promise<LockClient> {
  const { Etcd3, EtcdLockFailedError } = peers('etcd3') as {
    Etcd3: new (options: object) => Etcd3Client
    EtcdLockFailedError: new () => Error
  }
  const client = new Etcd3({ hosts: getPorts(url).map((port) => `http://127.0.0.1:${port}`) })
  if (workload.kind === 'election') return createEtcd3Candidate(client, signal)
  return {
    async run(name, work) {
      onWait()
      for (;;) {
        try {
          return await client.lock(name).do(work)
        } catch (error) {
          if (!(error instanceof EtcdLockFailedError)) throw error
        }
        await sleep(ETCD3_RETRY_MS, undefined, { signal })
      }
    },
  }
}

/** A campaign of etcd3 lasts for one term, so `run` returns after it and is called again. */
function createEtcd3Candidate(client: Etcd3Client, signal: AbortSignal): LockClient {
  let latestTerm: AbortController | undefined
  return {
    async run(name, work) {
      const term = new AbortController()
      const campaign = client.election(name).campaign(String(process.pid))
      let failure: Error | undefined
      campaign.on('error', (error) => {
        failure = error
        term.abort()
      })
      await campaign.wait()
      latestTerm = term
      while (!term.signal.aborted && !signal.aborted) await work()
      await campaign.resign()
      if (failure) throw failure
    },
    async resign() {
      latestTerm?.abort()
    },
  }
}

function getPorts(url: string): number[] {
  return [...url.matchAll(/127\.0\.0\.1:(\d+)/g)].map(([, port]) => Number(port))
}

const HOLDFAST_TTL_MS = {
  mutex: DEFAULT_TTL_MS,
  semaphore: DEFAULT_TTL_MS,
  election: DEFAULT_TTL_MS,
}

export const LIBRARIES: Record<Library, Adapter> = {
  holdfast: { open: openHoldfast, defaultTtlMs: HOLDFAST_TTL_MS },
  'holdfast with replicas=1': { open: openReplicatedHoldfast, defaultTtlMs: HOLDFAST_TTL_MS },
  redlock: { open: openRedlock, defaultTtlMs: { mutex: REDLOCK_TTL_MS } },
  'redis-semaphore': {
    open: openRedisSemaphore,
    defaultTtlMs: { mutex: 10_000, semaphore: 10_000 },
  },
  syncguard: { open: openSyncguard, defaultTtlMs: { mutex: 30_000 } },
  etcd3: { open: openEtcd3, defaultTtlMs: { mutex: 30_000, election: 60_000 } },
}
