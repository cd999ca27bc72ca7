/** What the recovery benchmark needs from a lock. */

import type * as IORedis from 'ioredis'
import type { Workload } from '../../recovery/workload.ts'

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

export interface ClientOptions {
  readonly url: string
  readonly workload: Workload
  /** Aborts at shutdown. */
  readonly signal: AbortSignal
  /** Called when a caller starts to wait. */
  readonly onWait: () => void
  /** Whether the driver gets its options for dead connections. Otherwise it has its defaults. */
  readonly isTuned?: boolean
}

/** How long a tuned driver waits for a reply. */
export const TUNED_TIMEOUT_MS = 1000

const TUNED_IOREDIS: Pick<IORedis.RedisOptions, 'socketTimeout' | 'reconnectOnError'> = {
  socketTimeout: TUNED_TIMEOUT_MS,
  // 2 means to reconnect, and to send the rejected command again.
  reconnectOnError: ({ message }) => message.includes('READONLY') && 2,
}

export interface RecoveryAdapter {
  /**
   * The library's default TTL for each kind of workload that it supports. It labels the results and
   * sets the timeout, and is never passed to the library.
   */
  readonly defaultTtlMs: Partial<Record<Workload['kind'], number>>
  open(options: ClientOptions): Promise<LockClient>
}

export function connectIoredis(
  { Cluster, Redis }: Pick<typeof IORedis, 'Cluster' | 'Redis'>,
  { url, isTuned }: ClientOptions,
): unknown {
  const nodes = getPorts(url).map((port) => ({ host: '127.0.0.1', port }))
  const redisOptions = isTuned ? TUNED_IOREDIS : {}
  const server = url.startsWith('redis+sentinel:') ? { sentinels: nodes, name: 'main' } : nodes[0]!
  const client = url.startsWith('redis+cluster:')
    ? new Cluster(nodes, { redisOptions })
    : new Redis({ ...server, ...redisOptions })
  // The client reconnects by itself, and errors that matter reject a call.
  client.on('error', () => {})
  return client
}

/** Separates the locks of a tuned service from those of the same library with its defaults. */
export function getKey(name: string, { isTuned }: ClientOptions): string {
  return isTuned ? `tuned:${name}` : name
}

export function getPorts(url: string): number[] {
  return [...url.matchAll(/127\.0\.0\.1:(\d+)/g)].map(([, port]) => Number(port))
}
