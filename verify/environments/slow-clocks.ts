/**
 * Faults of a process's clocks, for coordinators where each process counts its lease by its own clock. Processes that share a store share a
 * clock.
 */
import { sleep } from '../torture/clock.ts'
import type { Fault, Scene } from '../torture/nemesis.ts'
import { inside } from '../torture/nemesis.ts'
import { wasLost } from '../torture/felt.ts'
import { allNames } from '../torture/workloads.ts'

/** The margin of a lease, a tenth, allows this rate. */
const MARGIN = 0.9
const [A_LITTLE, MUCH] = [0.95, 0.6]

/**
 * A worker whose clocks run at `rate` takes turns like all others. Then it is frozen while it holds, for a little longer than its lease.
 */
async function slow(scene: Scene, rate: number): Promise<void> {
  const { workers, random } = scene
  const slow = await workers.hire({ rate })
  workers.note(`the clocks of ${slow.name} run at ${rate}`)
  const still = async (): Promise<void> => {
    await slow.worker.stop()
    await sleep(workers.ttlMs * (1.1 + 0.2 * random()))
    slow.worker.continue()
  }
  // Beyond the margin, its entries end while it still has reason to think that they are alive.
  const ended = (): Promise<void> => workers.forgets(allNames(workers.prefix), still)
  await inside(scene, rate < MARGIN ? ended : still, slow)
  await workers.dismiss(slow)
}

export const SLOW_CLOCKS: readonly Fault[] = [
  {
    name: 'clock-slow',
    about: 'the clocks of a holder run slow, within the margin of its lease, and it stands still',
    needs: 'clock',
    strike: (scene) => slow(scene, A_LITTLE),
    felt: wasLost,
  },
  {
    name: 'clock-too-slow',
    about: 'the clocks of a holder run slow, beyond the margin of its lease, and it stands still',
    needs: 'clock',
    breaks: 'clocks run at the same rate, within a tenth',
    strike: (scene) => slow(scene, MUCH),
  },
]
