/**
 * Clock drift faults, for backends where each process times its lease with its own clock. They do
 * not apply to `file:`, whose processes share one clock.
 */

import { sleep } from '../../harness/clocks/host-clock.ts'
import { wasLost } from '../fault-injection/fault-effects.ts'
import { type Fault, type FaultContext, whileHolding } from '../fault-injection/nemesis.ts'
import { allNames } from '../fault-injection/workloads.ts'

/** The slowest clock rate that the default safety margin of 10% tolerates. */
const MARGIN = 0.9
const [WITHIN_MARGIN, BEYOND_MARGIN] = [0.95, 0.6]

/**
 * Adds a worker whose clocks run at `rate`, and pauses it while it holds the lock, for slightly
 * longer than its lease.
 */
async function pauseSlowHolder(context: FaultContext, rate: number): Promise<void> {
  const { pool, random } = context
  const slow = await pool.addWorker({ rate })
  const isTooSlow = rate < MARGIN
  const details = isTooSlow ? { tooSlowProcess: slow.name } : {}
  pool.recordFault(`the clocks of ${slow.name} run at ${rate}`, 'fault', details)
  const pause = async (): Promise<void> => {
    await slow.process.pause()
    await sleep(pool.getOutageMs(0.2 * random()))
    slow.process.resume()
  }
  // Beyond the margin, the worker's requests expire while it still considers them valid.
  const pauseUntilExpired = (): Promise<void> => pool.loseData(allNames(pool.prefix), pause)
  await whileHolding(context, isTooSlow ? pauseUntilExpired : pause, { worker: slow })
  await pool.removeWorker(slow)
}

export const SLOW_CLOCKS: readonly Fault[] = [
  {
    name: 'clock-slow',
    description:
      'the clocks of a holder run slow, within the margin of its lease, and it is paused',
    requires: 'clock',
    inject: (context) => pauseSlowHolder(context, WITHIN_MARGIN),
    hasEffect: wasLost,
  },
  {
    name: 'clock-too-slow',
    description:
      'the clocks of a holder run slow, beyond the margin of its lease, and it is paused',
    requires: 'clock',
    breaks: 'clocks run at the same rate, within 10%',
    inject: (context) => pauseSlowHolder(context, BEYOND_MARGIN),
  },
]
