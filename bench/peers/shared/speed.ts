/** What the speed and service benchmarks need from a lock, and the settings that they share. */
import { setTimeout as sleep } from 'node:timers/promises'

export interface Locker {
  /** The result is passed to `release`. */
  acquire(): unknown
  release(held: unknown): unknown
}

export interface Contestant {
  locker(name: string): Locker
  close(): unknown
}

/** The ports of a contestant's server, or the directory of its lock files. */
export interface Location {
  readonly directory: string
  readonly ports: readonly number[]
}

export type Open = (location: Location) => Contestant | Promise<Contestant>

/** The lease TTL, for locks that have no default. */
export const TTL_MS = 30_000
/** The polling interval, for locks that do not retry by default. It is that of redis-semaphore. */
export const POLL_INTERVAL_MS = 10

/** Calls `acquire` again whenever the library gives up, so a wait counts from the first call. */
export async function callUntilAcquired<T>(
  acquire: () => Promise<T>,
  hasGivenUp: (error: unknown) => boolean,
): Promise<T> {
  for (;;)
    try {
      return await acquire()
    } catch (error) {
      if (!hasGivenUp(error)) throw error
    }
}

/**
 * Polls a non-blocking lock until it is acquired.
 *
 * @param tryAcquire - Resolves with `undefined` if the lock is busy.
 */
export async function pollUntilAcquired<T>(tryAcquire: () => Promise<T | undefined>): Promise<T> {
  for (;;) {
    const lock = await tryAcquire()
    if (lock) return lock
    await sleep(POLL_INTERVAL_MS)
  }
}
