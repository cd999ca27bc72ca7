/** For tests in which the server is unavailable while a caller waits for a lock. */

import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import type { HoldfastEvents, Lease, Locks } from '../../../src/index.ts'

/** Resolves with the message of the next `holdfast:unavailable` event for `name`. */
function waitForUnavailableEvent(name: string): Promise<string> {
  return new Promise((resolve) => {
    const listener = (message: unknown): void => {
      const event = message as HoldfastEvents['holdfast:unavailable']
      if (event.lockName !== name) return
      unsubscribe('holdfast:unavailable', listener)
      resolve(event.message)
    }
    subscribe('holdfast:unavailable', listener)
  })
}

/**
 * Acquires `name` during an outage. Calls `restoreServer`, which must restore the server, once the
 * waiter has detected the outage.
 */
export async function acquireDuringOutage(
  locks: Locks,
  name: string,
  restoreServer: () => unknown,
): Promise<Lease> {
  const outageDetected = waitForUnavailableEvent(name)
  const lease = locks.acquire(name, { wait: '10m' })
  await Promise.race([outageDetected, lease])
  await restoreServer()
  return lease
}
