/** Faults of a server's clock. A lease ends only when the clock of the process that asks agrees. */
import { sleep } from '../torture/clock.ts'
import type { Fault, Scene } from '../torture/nemesis.ts'
import { inside } from '../torture/nemesis.ts'

interface Clocked {
  /** Set the wall clock of the server forward, or back. */
  leap(ms: number): void
}

const HOUR_MS = 3_600_000

async function leap(scene: Scene<Clocked>, ms: number): Promise<void> {
  const { workers, place } = scene
  await inside(scene, async () => {
    workers.note(`the clock of the server leaps by ${ms} ms`)
    place.leap(ms)
    // The old holder is still inside when the next one could be granted.
    await sleep(workers.ttlMs / 4)
  })
}

export const SERVER_CLOCK: readonly Fault<Clocked>[] = [
  {
    name: 'clock-back',
    about:
      'the wall clock of the server is set back by an hour while somebody holds, and stays there',
    needs: 'clock',
    strike: (scene) => leap(scene, -HOUR_MS),
  },
  {
    name: 'clock-ahead',
    about:
      'the wall clock of the server leaps ahead by an hour while somebody holds, and stays there',
    needs: 'clock',
    strike: (scene) => leap(scene, HOUR_MS),
  },
]
