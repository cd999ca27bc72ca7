/** holdfast as a contestant. The other libraries are in bench/peers/. */

import { randomUUID } from 'node:crypto'
import type * as Holdfast from 'holdfast'
import type { AcquireOptions, Lease } from 'holdfast'
import type { Location, LockerOptions, Open } from '../../peers/shared/speed.ts'

/** holdfast with its default settings: queueing, fencing tokens, leases and renewal. */
export function holdfast(urlOf: (location: Location) => string): Open {
  return async (location) => {
    const { connect } = (await import(location.holdfastModule ?? 'holdfast')) as typeof Holdfast
    const locks = connect(urlOf(location))
    // Connect before measuring, because the other contestants get a connected client.
    await locks.run(`first-${randomUUID()}`, () => {})
    return {
      locker(name, options) {
        const lock = options?.permits ? locks.semaphore(name, options.permits) : locks.mutex(name)
        return {
          acquire: () => lock.acquire(options && toAcquireOptions(options)),
          release: (held) => (held as Lease).release(),
          run: (work) => lock.run(toAcquireOptions(options ?? {}), work),
          isBusyError,
        }
      },
      close: () => locks.close(),
    }
  }
}

function toAcquireOptions({ waitMs, abortAfterMs, maxWaiters }: LockerOptions): AcquireOptions {
  return {
    ...(waitMs && { wait: waitMs }),
    ...(abortAfterMs && { signal: AbortSignal.timeout(abortAfterMs) }),
    ...(maxWaiters && { maxWaiters }),
  }
}

function isBusyError(error: unknown): boolean {
  const { code, name } = error as NodeJS.ErrnoException
  return code === 'LOCK_BUSY' || name === 'TimeoutError'
}

/** `127.0.0.1:1,127.0.0.1:2` */
export function hostsOf({ ports }: Location): string {
  return ports.map((port) => `127.0.0.1:${port}`).join(',')
}
