/** The interface of a contestant: holdfast, or another lock library. */
import type { Lease } from 'holdfast'
import { connect } from 'holdfast'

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

/** holdfast with its default settings: queueing, fencing tokens, leases and renewal. */
export function holdfast(urlOf: (location: Location) => string): Open {
  return async (location) => {
    const locks = connect(urlOf(location))
    // Connect before measuring, because the other contestants get a connected client.
    await locks.run('first', () => {})
    return {
      locker(name) {
        const mutex = locks.mutex(name)
        return { acquire: () => mutex.acquire(), release: (held) => (held as Lease).release() }
      },
      close: () => locks.close(),
    }
  }
}

/** `127.0.0.1:1,127.0.0.1:2` */
export function hostsOf({ ports }: Location): string {
  return ports.map((port) => `127.0.0.1:${port}`).join(',')
}
