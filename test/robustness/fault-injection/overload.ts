/** The `overload` fault: ten times the load that the server can take, while locks are held. */

import type { Fault } from './nemesis.ts'

const FACTOR = 10
/**
 * The TTL of the locks that must survive. It is shorter than the overload, so they survive only if
 * their renewals overtake the backlog. It is longer than the TTL of the workloads, which a busy
 * machine can exceed without any fault.
 */
const HELD_TTL_MS = 5000

export const OVERLOAD: Fault = {
  name: 'overload',
  description:
    'calls arrive at ten times the measured throughput of the server; none may fail, and no held lock may be lost',
  isIsolated: true,
  inject: async ({ pool }) => {
    const { workers } = pool
    // The workers measure at the same time, so their shares add up to the server's throughput.
    const shares = await Promise.all(workers.map((worker) => worker.call('measureThroughput')))
    const throughput = Math.round(shares.reduce((sum, share) => sum + share))
    pool.recordFault(`${FACTOR} times the measured ${throughput} calls per second`)
    const calls = Math.ceil((FACTOR * throughput) / workers.length)
    await Promise.all(
      workers.map((worker) => worker.call('overload', { calls, ttlMs: HELD_TTL_MS })),
    )
  },
  hasEffect: ({ events }) =>
    events.some((event) => event.kind === 'overload' && event.until - event.at > HELD_TTL_MS),
}
