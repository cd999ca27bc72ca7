/** Faults of the server's clock. A lease expires only if the requesting client's clock agrees. */

import { sleep } from '../../harness/clocks/host-clock.ts'
import { type Fault, type FaultContext, whileHolding } from '../fault-injection/nemesis.ts'

interface WithFakeClock {
  /** Shifts the server's wall clock by `ms`, which may be negative. */
  jumpClock(ms: number): void
}

const HOUR_MS = 3_600_000

async function jumpClock(context: FaultContext<WithFakeClock>, ms: number): Promise<void> {
  const { pool, deployment } = context
  await whileHolding(context, async () => {
    pool.recordFault(`the clock of the server jumps by ${ms} ms`)
    deployment.jumpClock(ms)
    // Keep the holder in its critical section while a waiter could wrongly be granted the lock.
    await sleep(pool.ttlMs / 4)
  })
}

export const SERVER_CLOCK: readonly Fault<WithFakeClock>[] = [
  {
    name: 'clock-back',
    description:
      'the wall clock of the server is set back by an hour while a lock is held, and stays there',
    requires: 'clock',
    inject: (context) => jumpClock(context, -HOUR_MS),
  },
  {
    name: 'clock-ahead',
    description:
      'the wall clock of the server jumps ahead by an hour while a lock is held, and stays there',
    requires: 'clock',
    inject: (context) => jumpClock(context, HOUR_MS),
  },
]
