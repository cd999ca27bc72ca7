/** What the recovery benchmark needs from a lock. Each library runs with its default settings. */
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

export function getPorts(url: string): number[] {
  return [...url.matchAll(/127\.0\.0\.1:(\d+)/g)].map(([, port]) => Number(port))
}
