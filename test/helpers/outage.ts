/** For tests in which the server is away while a caller waits for a lock. */
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import type { HoldfastEvents, Lease, Locks } from '../../src/index.ts'

/** Resolves with the reason when the waiter for `name` has been told that the server does not answer. */
function toldOf(name: string): Promise<string> {
  return new Promise((resolve) => {
    const hear = (message: unknown): void => {
      const event = message as HoldfastEvents['holdfast:unavailable']
      if (event.name !== name) return
      unsubscribe('holdfast:unavailable', hear)
      resolve(event.message)
    }
    subscribe('holdfast:unavailable', hear)
  })
}

/** Asks for `name` while the server is away. Calls `come` when the waiter has noticed that, and `come` brings the server back. */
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
