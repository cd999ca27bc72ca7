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
  /** Returns a locker for one permit. Only holdfast implements it. */
  semaphore?(name: string, permits: number): Locker
  close(): unknown
}

/** The ports of a contestant's server, or the directory of its lock files. */
export interface Location {
  readonly directory: string
  readonly ports: readonly number[]
}

export type Open = (location: Location) => Contestant | Promise<Contestant>

/** The lease TTL, for libraries that have one. */
export const TTL_MS = 30_000
/** The polling interval of libraries that cannot block. Their defaults are 100 to 300 ms. */
export const POLL_INTERVAL_MS = 10
/** The acquire timeout, for libraries that require one. */
export const ACQUIRE_TIMEOUT_MS = 600_000

/** holdfast with its default settings: queueing, fencing tokens, leases and renewal. */
export function holdfast(urlOf: (location: Location) => string): Open {
  return async (location) => {
    const locks = connect(urlOf(location))
    // Connect before measuring, because the other contestants get a connected client.
    await locks.run('first', () => {})
    return {
      locker: (name) => toLocker(locks.mutex(name)),
      semaphore: (name, permits) => toLocker(locks.semaphore(name, permits)),
      close: () => locks.close(),
    }
  }
}

function toLocker(lock: { acquire(): Promise<Lease> }): Locker {
  return { acquire: () => lock.acquire(), release: (held) => (held as Lease).release() }
}

/** `127.0.0.1:1,127.0.0.1:2` */
export function hostsOf({ ports }: Location): string {
  return ports.map((port) => `127.0.0.1:${port}`).join(',')
}
