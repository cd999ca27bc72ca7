/** What the fault comparison needs from a lock, and the settings that all its locks share. */

import type { Redis } from 'ioredis5'
import type { Fence } from '../../faults/resource.ts'
import { peers } from './packages.ts'

/** The TTL of all leases. It is the minimum that proper-lockfile documents. */
export const TTL_MS = 5000
export const NAME = 'job'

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

/** Creates clients with a command timeout, so that a dead connection cannot hide a lost lock. */
export function connectRedis({ ports }: Location, commandTimeout = TTL_MS / 10): Redis[] {
  const ioredis = peers('ioredis5') as { Redis: typeof Redis }
  return ports.map((port) => new ioredis.Redis(port, { commandTimeout }).on('error', () => {}))
}

/** Adapts a library that runs a callback under the lock, renews it, and passes a signal. */
export function holdInCallback(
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
export async function fenceOnServer(write: Promise<boolean>): Promise<Fence> {
  // A write on a closed connection fails, which is how an advisory lock protects the data.
  return { kind: 'server', isAccepted: await write.catch(() => false) }
}

export function formatHosts({ ports }: Location): string {
  return ports.map((port) => `127.0.0.1:${port}`).join(',')
}
