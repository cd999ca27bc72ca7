/**
 * Clock drift faults, for backends where each process times its lease with its own clock. They do
 * not apply to `file:`, whose processes share one clock.
 */
import { sleep } from '../../harness/clocks/host-clock.ts'
import type { Fault, Scene } from '../torture/nemesis.ts'
import { inside } from '../torture/nemesis.ts'
import { wasLost } from '../torture/felt.ts'
import { allNames } from '../torture/workloads.ts'

/** The slowest clock rate that the default safety margin of 10% tolerates. */
const MARGIN = 0.9
const [A_LITTLE, MUCH] = [0.95, 0.6]

/**
 * Adds a worker whose clocks run at `rate`, and pauses it while it holds the lock, for slightly
 * longer than its lease.
 */
async function slow(scene: Scene, rate: number): Promise<void> {
  const { workers, random } = scene
  const slow = await workers.hire({ rate })
  const isTooSlow = rate < MARGIN
  const details = isTooSlow ? { tooSlowProcess: slow.name } : {}
  workers.note(`the clocks of ${slow.name} run at ${rate}`, 'fault', details)
  const still = async (): Promise<void> => {
    await slow.worker.pause()
    await sleep(workers.ttlMs * (1.1 + 0.2 * random()))
    slow.worker.resume()
  }
  // Beyond the margin, the worker's requests expire while it still considers them valid.
  const ended = (): Promise<void> => workers.forgets(allNames(workers.prefix), still)
  await inside(scene, isTooSlow ? ended : still, slow)
  await workers.dismiss(slow)
}

export const SLOW_CLOCKS: readonly Fault[] = [
  {
    name: 'clock-slow',
    about: 'the clocks of a holder run slow, within the margin of its lease, and it is paused',
    needs: 'clock',
    strike: (scene) => slow(scene, A_LITTLE),
    felt: wasLost,
  },
  {
    name: 'clock-too-slow',
    about: 'the clocks of a holder run slow, beyond the margin of its lease, and it is paused',
    needs: 'clock',
    breaks: 'clocks run at the same rate, within 10%',
    strike: (scene) => slow(scene, MUCH),
  },
]
