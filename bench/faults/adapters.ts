/**
 * How `npm run compare` acquires each lock, checks it before a write, and fences the write. Each
 * adapter loads its own packages, so that a worker starts quickly and syncguard can be missing.
 */
import { join } from 'node:path'
import type { Redis } from 'ioredis5'
import { peers } from '../../harness/peers.ts'
import type { Lease } from '../../src/index.ts'
import type { Fence } from './resource.ts'

/** The TTL of all leases. It is the minimum that proper-lockfile documents. */
export const TTL_MS = 5000
const NAME = 'job'

export interface Location {
  readonly ports: readonly number[]
  /** The directory for file-based locks. */
  readonly directory: string
}

export interface Held {
  /** Whether the library says that the lock is held. An error counts as "no", for one write. */
  check(): boolean | Promise<boolean>
  /** Runs with each write, if the library can fence it. */
  fence?(): Fence | Promise<Fence>
  release(): unknown
}

/** Acquires the lock. It may throw if the lock is busy, and the worker then retries. */
type Acquire = () => Promise<Held>

export type Adapter = (location: Location) => Acquire | Promise<Acquire>

function formatHosts({ ports }: Location): string {
  return ports.map((port) => `127.0.0.1:${port}`).join(',')
}

function importPeer<T>(path: string): Promise<T> {
  return import(peers.resolve(path)) as Promise<T>
}

/** Creates clients with a command timeout, so that a dead connection cannot hide a lost lock. */
function connectRedis({ ports }: Location, commandTimeout = TTL_MS / 10): Redis[] {
  const ioredis = peers('ioredis5') as { Redis: typeof Redis }
  return ports.map((port) => new ioredis.Redis(port, { commandTimeout }).on('error', () => {}))
}

/** Adapts a library that runs a callback under the lock, renews it, and passes a signal. */
function holdInCallback(
  run: (work: (signal: AbortSignal) => Promise<void>) => Promise<unknown>,
): Promise<Held> {
  return new Promise((resolve, reject) => {
    let finish = (): void => {}
    const finished = new Promise<void>((done) => (finish = done))
    const ended = run((signal) => {
      resolve({ check: () => !signal.aborted, release: () => (finish(), ended) })
      return finished
    })
    ended.catch(reject)
  })
}

/** Reports a write that the lock's own server has accepted or rejected. */
async function fenceOnServer(write: Promise<boolean>): Promise<Fence> {
  // A write on a closed connection fails, which is how an advisory lock protects the data.
  return { kind: 'server', isAccepted: await write.catch(() => false) }
}

export function holdfast(
  getUrl: (hosts: string, location: Location) => string,
  assertHeld: (lease: Lease) => void | Promise<void> = (lease) => lease.assertHeld(),
): Adapter {
  return async (location) => {
    const { connect } = await import('../../src/index.ts')
    const locks = connect(getUrl(formatHosts(location), location), { ttl: TTL_MS, wait: '1h' })
    return async () => {
      const lease = await locks.acquire(NAME)
      return {
        async check() {
          await assertHeld(lease)
          return true
        },
        fence: () => ({ kind: 'token', token: Number(lease.fencingToken), rule: 'at least' }),
        release: () => lease.release(),
      }
    }
  }
}

interface RedlockLock {
  readonly expiration: number
  extend(ttlMs: number): Promise<RedlockLock>
}
interface Redlock {
  release(lock: RedlockLock): Promise<unknown>
  acquire(names: string[], ttlMs: number): Promise<RedlockLock>
  using(names: string[], ttlMs: number, work: (signal: AbortSignal) => Promise<void>): Promise<void>
  on(event: string, listener: () => void): Redlock
}
type RedlockClass = new (clients: Redis[], options: object) => Redlock

function createRedlock(version: 4 | 5, location: Location): Redlock {
  const Class =
    version === 4
      ? (peers('redlock4') as RedlockClass)
      : (peers('redlock5') as { default: RedlockClass }).default
  // Retries are off, because a retried extension could continue after the lock has expired.
  const options = { retryCount: 0, automaticExtensionThreshold: TTL_MS / 2 }
  return new Class(connectRedis(location), options).on('error', () => {})
}

export function redlockExtend(version: 4 | 5): Adapter {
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

export const redlockUsing: Adapter = (location) => {
  const redlock = createRedlock(5, location)
  return () => holdInCallback((work) => redlock.using([NAME], TTL_MS, work))
}

interface Mutex {
  readonly identifier: string
  readonly isAcquired: boolean
  acquire(): Promise<void>
  tryAcquire(): Promise<boolean>
  release(): Promise<void>
}
interface RedisSemaphore {
  readonly Mutex: new (client: Redis, name: string, options: object) => Mutex
  readonly RedlockMutex: new (clients: Redis[], name: string, options: object) => Mutex
}

function createMutex(clients: Redis[], options: object): Mutex {
  const { Mutex, RedlockMutex } = peers('redis-semaphore') as RedisSemaphore
  const all = { lockTimeout: TTL_MS, onLockLost() {}, ...options }
  return clients[1] ? new RedlockMutex(clients, NAME, all) : new Mutex(clients[0]!, NAME, all)
}

export const redisSemaphoreIsAcquired: Adapter = (location) => {
  // `Mutex` crashes the process if a renewal times out, so use the longest timeout that fits.
  const clients = connectRedis(location, TTL_MS / 2)
  return async () => {
    const mutex = createMutex(clients, { refreshInterval: TTL_MS / 5 })
    await mutex.acquire()
    return { check: () => mutex.isAcquired, release: () => mutex.release() }
  }
}

/** With `acquiredExternally`, `tryAcquire` renews the lock if the identifier still owns it. */
export const redisSemaphoreRefresh: Adapter = (location) => {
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

interface UniversalLock {
  readonly using: Parameters<typeof holdInCallback>[0]
  acquire(): Promise<object>
  extend(handle: object, ttlMs: number): Promise<boolean>
  release(handle: object): Promise<unknown>
}
interface RedlockUniversal {
  readonly IoredisAdapter: new (client: Redis) => unknown
  readonly createLock: (options: object) => UniversalLock
  readonly createRedlock: (options: object) => UniversalLock
}

function createUniversalLock(location: Location): UniversalLock {
  const library = peers('redlock-universal') as RedlockUniversal
  const adapters = connectRedis(location).map((client) => new library.IoredisAdapter(client))
  const options = { key: NAME, ttl: TTL_MS }
  return adapters[1]
    ? library.createRedlock({ adapters, ...options })
    : library.createLock({ adapter: adapters[0], ...options })
}

export const redlockUniversalUsing: Adapter = (location) => {
  const lock = createUniversalLock(location)
  return () => holdInCallback((work) => lock.using(work))
}

export const redlockUniversalExtend: Adapter = (location) => {
  const lock = createUniversalLock(location)
  return async () => {
    const handle = await lock.acquire()
    return { check: () => lock.extend(handle, TTL_MS), release: () => lock.release(handle) }
  }
}

interface VerrouLock {
  acquire(): Promise<boolean>
  extend(): Promise<void>
  isExpired(): boolean
  release(): Promise<void>
}
interface Verrou {
  readonly LockFactory: new (store: unknown) => {
    createLock(name: string, ttlMs: number): VerrouLock
  }
  readonly RedisStore: new (options: object) => unknown
}

export const verrou: Adapter = async (location) => {
  const { LockFactory } = await importPeer<Verrou>('@verrou/core')
  const { RedisStore } = await importPeer<Verrou>('@verrou/core/drivers/redis')
  const factory = new LockFactory(new RedisStore({ connection: connectRedis(location)[0] }))
  return async () => {
    const lock = factory.createLock(NAME, TTL_MS)
    await lock.acquire()
    return {
      async check() {
        await lock.extend()
        return !lock.isExpired()
      },
      release: () => lock.release(),
    }
  }
}

interface SyncguardBackend {
  acquire(request: object): Promise<{ ok: false } | { ok: true; lockId: string; fence: string }>
  extend(request: object): Promise<{ ok: boolean }>
  release(request: object): Promise<unknown>
}
interface Syncguard {
  readonly createRedisBackend: (client: unknown) => SyncguardBackend
  readonly createPostgresBackend: (sql: unknown) => SyncguardBackend
  readonly setupSchema: (sql: unknown) => Promise<void>
}

/** The check is `extend`, because syncguard's docs reserve `owns` for diagnostics. */
async function acquireSyncguard(backend: SyncguardBackend): Promise<Held> {
  const result = await backend.acquire({ key: NAME, ttlMs: TTL_MS })
  if (!result.ok) throw new Error('the lock is busy')
  const { lockId, fence } = result
  return {
    check: async () => (await backend.extend({ lockId, ttlMs: TTL_MS })).ok,
    fence: () => ({ kind: 'token', token: Number(fence), rule: 'higher' }),
    release: () => backend.release({ lockId }),
  }
}

export const syncguardRedis: Adapter = async (location) => {
  const { createRedisBackend } = await importPeer<Syncguard>('syncguard/redis')
  const backend = createRedisBackend(connectRedis(location)[0])
  return () => acquireSyncguard(backend)
}

export const syncguardPostgres: Adapter = async (location) => {
  const { createPostgresBackend, setupSchema } = await importPeer<Syncguard>('syncguard/postgres')
  const { default: postgres } = await import('postgres')
  // By default, notices go to stdout, which carries the worker's replies.
  const sql = postgres(`postgres://test@${formatHosts(location)}/postgres`, { onnotice() {} })
  const backend = createPostgresBackend(sql)
  return async () => {
    // Creates the tables again after a data loss, as an application does when it starts.
    await setupSchema(sql)
    return acquireSyncguard(backend)
  }
}

/** An advisory lock lasts as long as its connection, so any reply on that connection proves it. */
function holdOnConnection(query: (sql: string) => Promise<unknown>, end: () => unknown): Held {
  const succeeds = (sql: string): Promise<boolean> => query(sql).then(() => true)
  return {
    check: () => succeeds('SELECT 1'),
    fence: () => fenceOnServer(succeeds(`INSERT INTO writes VALUES (${process.pid})`)),
    release: end,
  }
}

export const advisoryLock: Adapter = async (location) => {
  const { Client } = await import('pg')
  return async () => {
    // The next query reports a broken connection.
    const client = new Client(`postgres://test@${formatHosts(location)}/postgres`)
    await client.on('error', () => {}).connect()
    await client.query('SELECT pg_advisory_lock(hashtext($1))', [NAME])
    return holdOnConnection(
      (sql) => client.query(sql),
      () => client.end(),
    )
  }
}

export const getLock: Adapter = async (location) => {
  const { createConnection } = await import('mysql2/promise')
  return async () => {
    const connection = await createConnection(`mysql://test@${formatHosts(location)}/shop`)
    // The next query reports a broken connection.
    connection.on('error', () => {})
    await connection.query('SELECT GET_LOCK(?, 3600)', [NAME])
    return holdOnConnection(
      (sql) => connection.query(sql),
      () => connection.end(),
    )
  }
}

interface Etcd3Lock {
  ttl(seconds: number): Etcd3Lock
  acquire(): Promise<Etcd3Lock>
  leaseId(): Promise<string>
  release(): Promise<void>
}
interface Etcd3Transaction {
  then(...operations: unknown[]): Etcd3Transaction
  commit(): Promise<{ succeeded: boolean }>
}
interface Etcd3Client {
  lock(name: string): Etcd3Lock
  if(key: string, column: 'Lease', comparator: '==', value: string): Etcd3Transaction
  put(key: string): { value(value: number): unknown }
}

/** The lock has no check of its own, but a transaction can compare the lease of its key. */
export const etcd3: Adapter = ({ ports }) => {
  const { Etcd3 } = peers('etcd3') as { Etcd3: new (options: object) => Etcd3Client }
  const client = new Etcd3({ hosts: ports.map((port) => `http://127.0.0.1:${port}`) })
  return async () => {
    const lock = client.lock(NAME).ttl(TTL_MS / 1000)
    await lock.acquire()
    const leaseId = await lock.leaseId()
    const runIfHeld = async (...operations: unknown[]): Promise<boolean> => {
      const transaction = client.if(NAME, 'Lease', '==', leaseId).then(...operations)
      return (await transaction.commit()).succeeded
    }
    return {
      check: () => runIfHeld(),
      fence: () => fenceOnServer(runIfHeld(client.put('writes').value(process.pid))),
      release: () => lock.release(),
    }
  }
}

/** Its `check()` is of no use here, because it does not say who holds the lock. */
export const properLockfile: Adapter = ({ directory }) => {
  const { lock } = peers('proper-lockfile') as {
    lock: (path: string, options: object) => Promise<() => Promise<void>>
  }
  return async () => {
    let isCompromised = false
    const release = await lock(join(directory, NAME), {
      stale: TTL_MS,
      update: 1000,
      realpath: false,
      onCompromised: () => (isCompromised = true),
    })
    return { check: () => !isCompromised, release }
  }
}
