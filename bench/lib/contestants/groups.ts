/** The contestants for each kind of server. The first one in each group is holdfast. */

import type { Open } from '../../peers/shared/speed.ts'
import { FILE, MEMORY } from './local.ts'
import { REDIS } from './redis.ts'
import { ETCD, MONGODB, MYSQL, POSTGRES } from './stores.ts'

export const GROUPS = {
  memory: MEMORY,
  file: FILE,
  redis: REDIS,
  etcd: ETCD,
  postgres: POSTGRES,
  mysql: MYSQL,
  mongodb: MONGODB,
} as const satisfies Readonly<Record<string, Readonly<Record<string, Open>>>>

export type Group = keyof typeof GROUPS

/** The contestant on etcd that is a Go program: bench/go/etcd-mutex. */
export const GO_MUTEX = "Go's `concurrency.Mutex`"
/** The contestant on Redis that is a Java program: bench/java. It runs only the `loop` job. */
export const REDISSON = "Redisson's fair lock"
/** The contestant that is not in the lock file of tools/deps/peers, and may be missing. */
export const SYNCGUARD = 'syncguard'

/** The locks that `contention` and `service` compare holdfast with. Each adds a minute or two. */
export const RIVALS: Partial<Record<Group, readonly string[]>> = {
  redis: ['redis-semaphore', 'redlock 5', SYNCGUARD, REDISSON],
  etcd: ['etcd3', GO_MUTEX],
  postgres: ['`pg_advisory_lock`', SYNCGUARD],
  mysql: ['`GET_LOCK`'],
  mongodb: ['mongo-locks'],
}
