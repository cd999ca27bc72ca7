/**
 * The configurations that `npm run compare` measures. Each package has one with the strongest check
 * that its documentation describes. If it recommends a weaker check, that has a second one.
 */

import * as etcd3 from '../peers/etcd3.ts'
import * as properLockfile from '../peers/proper-lockfile.ts'
import * as redisSemaphore from '../peers/redis-semaphore.ts'
import * as redlockUniversal from '../peers/redlock-universal.ts'
import * as redlock from '../peers/redlock.ts'
import type { Adapter } from '../peers/shared/faults.ts'
import * as syncguard from '../peers/syncguard.ts'
import * as verrou from '../peers/verrou.ts'
import * as adapters from './adapters.ts'
import type { ServerName } from './servers.ts'

export interface Lock {
  readonly server: ServerName
  /** The name under which the package is installed, such as `redlock4`. */
  readonly packageName: string
  /** What distinguishes this row from the package's other rows, in Markdown. */
  readonly variant: string
  /** What the holder calls or reads before each write, in Markdown. */
  readonly check: string
  /** Whether each check waits for a reply from the server. */
  readonly isRoundTrip: boolean
  readonly fencing?: 'token' | "write on the lock's connection" | 'transaction on the lease'
  readonly adapter: Adapter
}

type Row = Omit<Lock, 'server'>

function holdfast(variant: string, getUrl: Parameters<typeof adapters.holdfast>[0]): Row {
  return {
    packageName: 'holdfast',
    variant,
    check: '`lease.assertHeld()`',
    isRoundTrip: false,
    fencing: 'token',
    adapter: adapters.holdfast(getUrl),
  }
}

function extend(packageName: string, adapter: Adapter, check = '`lock.extend()`'): Row {
  return { packageName, variant: '`extend`', check, isRoundTrip: true, adapter }
}

function using(packageName: string, adapter: Adapter): Row {
  return { packageName, variant: '`using`', check: '`signal.aborted`', isRoundTrip: false, adapter }
}

function syncguardExtend(adapter: Adapter): Row {
  return { ...extend('syncguard', adapter, '`backend.extend()`'), fencing: 'token' }
}

function redisSemaphoreRefresh(className: string): Row {
  return {
    packageName: 'redis-semaphore',
    variant: `\`${className}\`, refresh`,
    check: '`tryAcquire()` with `acquiredExternally`',
    isRoundTrip: true,
    adapter: redisSemaphore.checkByRefreshing,
  }
}

function advisory(packageName: string, variant: string, adapter: Adapter): Row {
  return {
    packageName,
    variant,
    check: "a query on the lock's connection",
    isRoundTrip: true,
    fencing: "write on the lock's connection",
    adapter,
  }
}

const getRedisUrl = (hosts: string): string => `redis://${hosts}`

const ROWS: Readonly<Record<ServerName, readonly Row[]>> = {
  Redis: [
    {
      packageName: 'redis-semaphore',
      variant: '`Mutex`, `isAcquired`',
      check: '`mutex.isAcquired`',
      isRoundTrip: false,
      adapter: redisSemaphore.checkIsAcquired,
    },
    redisSemaphoreRefresh('Mutex'),
    using('redlock-universal', redlockUniversal.checkSignal),
    extend('redlock-universal', redlockUniversal.checkByExtending),
    extend('@verrou/core', verrou.checkByExtending),
    syncguardExtend(syncguard.checkOnRedis),
    holdfast('default', getRedisUrl),
    holdfast('`replicas=1`', (hosts) => `${getRedisUrl(hosts)}?replicas=1`),
    {
      ...holdfast('`renew`', getRedisUrl),
      check: '`lease.renew()`',
      isRoundTrip: true,
      adapter: adapters.holdfast(getRedisUrl, (lease) => lease.renew()),
    },
  ],
  'three Redis servers': [
    extend('redlock4', redlock.checkByExtending(4)),
    using('redlock5', redlock.checkSignal),
    extend('redlock5', redlock.checkByExtending(5)),
    redisSemaphoreRefresh('RedlockMutex'),
    extend('redlock-universal', redlockUniversal.checkByExtending),
  ],
  PostgreSQL: [
    advisory('pg', '`pg_advisory_lock`', adapters.advisoryLock),
    syncguardExtend(syncguard.checkOnPostgres),
    holdfast('default', (hosts) => `postgres://test@${hosts}/postgres`),
  ],
  MariaDB: [
    advisory('mysql2', '`GET_LOCK`', adapters.getLock),
    holdfast('default', (hosts) => `mysql://test@${hosts}/shop`),
  ],
  MongoDB: [
    holdfast('default', (hosts, { ports }) => {
      const topology = ports.length > 1 ? 'replicaSet=rs0' : 'directConnection=true'
      return `mongodb://${hosts}/shop?${topology}`
    }),
  ],
  etcd: [
    {
      packageName: 'etcd3',
      variant: '`lock`',
      check: "compare the key's lease with `lock.leaseId()`",
      isRoundTrip: true,
      fencing: 'transaction on the lease',
      adapter: etcd3.checkLease,
    },
    holdfast('default', (hosts) => `etcd://${hosts}`),
  ],
  files: [
    {
      packageName: 'proper-lockfile',
      variant: '`lock`',
      check: 'a flag that `onCompromised` sets',
      isRoundTrip: false,
      adapter: properLockfile.checkCompromised,
    },
    holdfast('default', (_, { directory }) => `file:${directory}/holdfast`),
  ],
}

/** By name, such as `holdfast default on Redis`. */
export const LOCKS: Readonly<Record<string, Lock>> = Object.fromEntries(
  Object.entries(ROWS).flatMap(([server, rows]) =>
    rows.map((row) => [
      `${row.packageName} ${row.variant.replaceAll(/[`,]/g, '')} on ${server}`,
      { ...row, server: server as ServerName },
    ]),
  ),
)
