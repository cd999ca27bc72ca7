/** Faults of the server's clock. A lease expires only if the requesting client's clock agrees. */
import { sleep } from '../../harness/clocks/host-clock.ts'
import type { Fault, Scene } from '../torture/nemesis.ts'
import { inside } from '../torture/nemesis.ts'

interface Clocked {
  /** Shifts the server's wall clock by `ms`, which may be negative. */
  leap(ms: number): void
}

const HOUR_MS = 3_600_000

async function leap(scene: Scene<Clocked>, ms: number): Promise<void> {
  const { workers, place } = scene
  await inside(scene, async () => {
    workers.note(`the clock of the server jumps by ${ms} ms`)
    place.leap(ms)
    // Keep the holder in its critical section while a waiter could wrongly be granted the lock.
    await sleep(workers.ttlMs / 4)
  })
}

export const SERVER_CLOCK: readonly Fault<Clocked>[] = [
  {
    name: 'clock-back',
    about:
      'the wall clock of the server is set back by an hour while a lock is held, and stays there',
    needs: 'clock',
    strike: (scene) => leap(scene, -HOUR_MS),
  },
  {
    name: 'clock-ahead',
    about:
      'the wall clock of the server jumps ahead by an hour while a lock is held, and stays there',
    needs: 'clock',
    strike: (scene) => leap(scene, HOUR_MS),
  },
]
