/**
 * The locks that `npm run compare` measures. Each is used as its documentation recommends for work
 * that may outlast a lease. An adapter may throw if the lock is busy; worker.ts then retries.
 */
import { join } from 'node:path'
import { connect } from '../../src/index.ts'
import type { Redis } from 'ioredis5'
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import { peers } from '../../harness/peers.ts'
import type { ServerName } from './servers.ts'

/** The TTL of all leases. It is the minimum that proper-lockfile documents. */
export const TTL_MS = 5000
export const NAME = 'job'

export interface Location {
  readonly ports: readonly number[]
  readonly directory: string
  /** Whether the server has a replica that may be promoted. */
  readonly isReplicated: boolean
}

export interface Held {
  /** Whether the library currently reports the lock as lost. */
  isLost(): boolean
  release(): unknown
}

/** Connects, and returns a function that acquires the lock. */
type Open = (location: Location) => () => Promise<Held>

export interface Lock {
  readonly server: ServerName
  readonly packageName: string
  /** The function, class or URL of the package. */
  readonly how: string
  readonly open: Open
}

function hostsOf({ ports }: Location): string {
  return ports.map((port) => `127.0.0.1:${port}`).join(',')
}

function holdfast(urlOf: (location: Location) => string): Open {
  return (location) => {
    const locks = connect(urlOf(location), { ttl: TTL_MS, wait: '1h' })
    return async () => {
      const lease = await locks.acquire(NAME)
      return { isLost: () => lease.remainingMs === 0, release: () => lease.release() }
    }
  }
}

/** Adapts a library that runs a callback under the lock, renews it, and passes a signal. */
function running(
  run: (work: (signal: AbortSignal) => Promise<void>) => Promise<unknown>,
): Promise<Held> {
  return new Promise((resolve, reject) => {
    let finish = (): void => {}
    const finished = new Promise<void>((done) => (finish = done))
    const ended = run((signal) => {
      resolve({ isLost: () => signal.aborted, release: () => (finish(), ended) })
      return finished
    })
    ended.catch(reject)
  })
}

/** Adapts a library that leaves renewal to the caller and exposes the expiry time. */
function renewed(
  renew: () => Promise<unknown>,
  isExpired: () => boolean,
  release: () => unknown,
): Held {
  let isRefused = false
  const timer = setInterval(() => void renew().catch(() => (isRefused = true)), TTL_MS / 3)
  return {
    isLost: () => isRefused || isExpired(),
    release: () => (clearInterval(timer), release()),
  }
}

/** Creates clients with a command timeout, so that a dead connection cannot hide a lost lock. */
function clientsOf({ ports }: Location, commandTimeout = TTL_MS / 10): Redis[] {
  const ioredis = peers('ioredis5') as { Redis: typeof Redis }
  return ports.map((port) => new ioredis.Redis(port, { commandTimeout }).on('error', () => {}))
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
/** Retries are off, because a retried extension could continue after the lock has expired. */
const REDLOCK = { retryCount: 0, automaticExtensionThreshold: TTL_MS / 2 }
const redlockAt = (Class: RedlockClass, location: Location): Redlock =>
  new Class(clientsOf(location), REDLOCK).on('error', () => {})
const redlock4 = (): RedlockClass => peers('redlock4') as RedlockClass
const redlock5 = (): RedlockClass => (peers('redlock5') as { default: RedlockClass }).default

function redlockExtended(load: () => RedlockClass): Open {
  return (location) => {
    const locks = redlockAt(load(), location)
    return async () => {
      let lock = await locks.acquire([NAME], TTL_MS)
      const renew = async (): Promise<unknown> => (lock = await lock.extend(TTL_MS))
      return renewed(
        renew,
        () => lock.expiration < Date.now(),
        () => locks.release(lock),
      )
    }
  }
}

const redlockUsing: Open = (location) => {
  const locks = redlockAt(redlock5(), location)
  return () => running((work) => locks.using([NAME], TTL_MS, work))
}

interface Mutex {
  readonly isAcquired: boolean
  acquire(): Promise<void>
  release(): Promise<void>
}
interface RedisSemaphore {
  readonly Mutex: new (client: Redis, name: string, options: object) => Mutex
  readonly RedlockMutex: new (clients: Redis[], name: string, options: object) => Mutex
}

const redisSemaphore: Open = (location) => {
  const { Mutex, RedlockMutex } = peers('redis-semaphore') as RedisSemaphore
  // `Mutex` crashes the process if a renewal times out, so use the longest timeout that fits.
  const clients = clientsOf(location, TTL_MS / 2)
  const options = { lockTimeout: TTL_MS, refreshInterval: TTL_MS / 5, onLockLost() {} }
  return async () => {
    const mutex = clients[1]
      ? new RedlockMutex(clients, NAME, options)
      : new Mutex(clients[0]!, NAME, options)
    await mutex.acquire()
    return { isLost: () => !mutex.isAcquired, release: () => mutex.release() }
  }
}

interface RedlockUniversal {
  readonly IoredisAdapter: new (client: Redis) => unknown
  readonly createLock: (options: object) => { using: Parameters<typeof running>[0] }
  readonly createRedlock: RedlockUniversal['createLock']
}

const redlockUniversal: Open = (location) => {
  const { IoredisAdapter, createLock, createRedlock } = peers(
    'redlock-universal',
  ) as RedlockUniversal
  const adapters = clientsOf(location).map((client) => new IoredisAdapter(client))
  const options = { key: NAME, ttl: TTL_MS }
  const lock = adapters[1]
    ? createRedlock({ adapters, ...options })
    : createLock({ adapter: adapters[0], ...options })
  return () => running((work) => lock.using(work))
}

interface Verrou {
  readonly LockFactory: new (store: unknown) => {
    createLock(
      name: string,
      ttlMs: number,
    ): {
      acquire(): Promise<boolean>
      extend(): Promise<void>
      isExpired(): boolean
      release(): Promise<void>
    }
  }
  readonly RedisStore: new (options: object) => unknown
}

const verrou: Open = (location) => {
  const [connection] = clientsOf(location)
  const load = (path: string): Promise<Verrou> => import(peers.resolve(path)) as Promise<Verrou>
  const loaded = Promise.all([load('@verrou/core'), load('@verrou/core/drivers/redis')])
  return async () => {
    const [{ LockFactory }, { RedisStore }] = await loaded
    const lock = new LockFactory(new RedisStore({ connection })).createLock(NAME, TTL_MS)
    await lock.acquire()
    return renewed(
      () => lock.extend(),
      () => lock.isExpired(),
      () => lock.release(),
    )
  }
}

const advisoryLock: Open = (location) => async () => {
  const client = new pg.Client(`postgres://test@${hostsOf(location)}/postgres`)
  let isLost = false
  client.on('error', () => (isLost = true)).on('end', () => (isLost = true))
  await client.connect()
  await client.query('SELECT pg_advisory_lock(hashtext($1))', [NAME])
  return { isLost: () => isLost, release: () => client.end() }
}

const getLock: Open = (location) => async () => {
  const connection = await createConnection(`mysql://test@${hostsOf(location)}/shop`)
  let isLost = false
  connection.on('error', () => (isLost = true)).on('end', () => (isLost = true))
  await connection.query('SELECT GET_LOCK(?, 3600)', [NAME])
  return { isLost: () => isLost, release: () => connection.end() }
}

interface Etcd3 {
  readonly Etcd3: new (options: object) => {
    lock(name: string): {
      ttl(seconds: number): { acquire(): Promise<{ release(): Promise<void> }> }
    }
  }
}

const etcd3: Open = ({ ports }) => {
  const client = new (peers('etcd3') as Etcd3).Etcd3({
    hosts: ports.map((port) => `http://127.0.0.1:${port}`),
  })
  return async () => {
    const lock = await client
      .lock(NAME)
      .ttl(TTL_MS / 1000)
      .acquire()
    return { isLost: () => false, release: () => lock.release() }
  }
}

const properLockfile: Open = ({ directory }) => {
  const { lock } = peers('proper-lockfile') as {
    lock: (path: string, options: object) => Promise<() => Promise<void>>
  }
  return async () => {
    let isLost = false
    const options = {
      stale: TTL_MS,
      update: 1000,
      realpath: false,
      onCompromised: () => (isLost = true),
    }
    const release = await lock(join(directory, NAME), options)
    return { isLost: () => isLost, release }
  }
}

type Row = readonly [packageName: string, how: string, open: Open]

const rows: Readonly<Record<ServerName, readonly Row[]>> = {
  Redis: [
    ['redis-semaphore', 'Mutex', redisSemaphore],
    ['redlock-universal', 'createLock', redlockUniversal],
    ['@verrou/core', 'extend', verrou],
    [
      'holdfast',
      'redis:',
      holdfast((at) => `redis://${hostsOf(at)}${at.isReplicated ? '?replicas=1' : ''}`),
    ],
  ],
  'three Redis servers': [
    ['redlock4', 'extend', redlockExtended(redlock4)],
    ['redlock5', 'extend', redlockExtended(redlock5)],
    ['redlock5', 'using', redlockUsing],
    ['redis-semaphore', 'RedlockMutex', redisSemaphore],
    ['redlock-universal', 'createRedlock', redlockUniversal],
  ],
  PostgreSQL: [
    ['pg', 'pg_advisory_lock', advisoryLock],
    ['holdfast', 'postgres:', holdfast((at) => `postgres://test@${hostsOf(at)}/postgres`)],
  ],
  MariaDB: [
    ['mysql2', 'GET_LOCK', getLock],
    ['holdfast', 'mysql:', holdfast((at) => `mysql://test@${hostsOf(at)}/shop`)],
  ],
  MongoDB: [
    [
      'holdfast',
      'mongodb:',
      holdfast(
        (at) =>
          `mongodb://${hostsOf(at)}/shop?${at.ports[1] ? 'replicaSet=rs0' : 'directConnection=true'}`,
      ),
    ],
  ],
  etcd: [
    ['etcd3', 'lock', etcd3],
    ['holdfast', 'etcd:', holdfast((at) => `etcd://${hostsOf(at)}`)],
  ],
  files: [
    ['proper-lockfile', 'lock', properLockfile],
    ['holdfast', 'file:', holdfast(({ directory }) => `file:${directory}/holdfast`)],
  ],
}

/** By name, such as `redlock using`. */
export const LOCKS: Readonly<Record<string, Lock>> = Object.fromEntries(
  Object.entries(rows).flatMap(([server, locks]) =>
    locks.map(([packageName, how, open]) => [
      `${packageName} ${how}`,
      { server: server as ServerName, packageName, how, open },
    ]),
  ),
)
