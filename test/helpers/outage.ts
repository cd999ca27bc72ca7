/** For tests in which the server is unavailable while a caller waits for a lock. */
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import type { HoldfastEvents, Lease, Locks } from '../../src/index.ts'

/** Resolves with the message of the next `holdfast:unavailable` event for `name`. */
function toldOf(name: string): Promise<string> {
  return new Promise((resolve) => {
    const hear = (message: unknown): void => {
      const event = message as HoldfastEvents['holdfast:unavailable']
      if (event.lockName !== name) return
      unsubscribe('holdfast:unavailable', hear)
      resolve(event.message)
    }
    subscribe('holdfast:unavailable', hear)
  })
}

/**
 * Acquires `name` during an outage. Calls `come`, which must restore the server, once the waiter
 * has detected the outage.
 */
export async function acquireBefore(
  locks: Locks,
  name: string,
  come: () => unknown,
): Promise<Lease> {
  const told = toldOf(name)
  const lease = locks.acquire(name, { wait: '10m' })
  await Promise.race([told, lease])
  await come()
  return lease
}
