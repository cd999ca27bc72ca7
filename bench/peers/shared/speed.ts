/** What the speed, service and growth benchmarks need from a lock, and their shared settings. */

import { setTimeout as sleep } from 'node:timers/promises'

export interface Locker {
  /** The result is passed to `release`. */
  acquire(): unknown
  release(held: unknown): unknown
  /** Holds the lock during `work`. The service benchmark prefers it, as an application would. */
  run?(work: () => Promise<void>): Promise<void>
  /** Whether `acquire` gave up on a busy lock, as its {@link LockerOptions} told it to. */
  isBusyError?(error: unknown): boolean
}

/** For the growth benchmark. holdfast supports all options, and redis-semaphore the first two. */
export interface LockerOptions {
  /** Makes the lock a semaphore. */
  readonly permits?: number | undefined
  /** The library's own acquire timeout. */
  readonly waitMs?: number
  /** The timeout of an abort signal. */
  readonly abortAfterMs?: number
  readonly maxWaiters?: number
}

export interface Contestant {
  locker(name: string, options?: LockerOptions): Locker
  close(): unknown
}

/** The ports of a contestant's server, or the directory of its lock files. */
export interface Location {
  readonly directory: string
  readonly ports: readonly number[]
  /** What to import in place of `holdfast`, to measure another version. */
  readonly holdfastModule?: string | undefined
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
