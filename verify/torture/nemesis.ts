/**
 * Faults of processes and connections. They leave the server alone, so they can strike at any server, also at one that others use.
 * Faults of servers are in `arenas/`.
 *
 * Each fault strikes once and then repairs the damage. Meanwhile the other workers take turns at the same names. A fault must be
 * visible in the history: a fault that no process felt proves nothing.
 */
import type { History } from '../history.ts'
import { sleep } from './clock.ts'
import type { Workers, Hand } from './workers.ts'
import { diedInside, diedWaiting, wasLost, wasPaused, wasRefused } from './felt.ts'
import type { Random } from './random.ts'
import { pick } from './random.ts'
import type { Came } from './player.ts'
import { allNames, exclusiveNames } from './workloads.ts'

/** A condition that some faults need and that not every server or machine meets, such as a connection that can be cut. */
export type Need = 'wire' | 'clock' | 'small disk' | 'time namespace'

/** The tools of a fault. `place` is the server, for faults of that kind of server. */
export interface Scene<P = unknown> {
  readonly workers: Workers
  readonly random: Random
  readonly place: P
}

export interface Fault<P = unknown> {
  /** Such as `holder-frozen`. */
  readonly name: string
  /** A sentence about the fault. */
  readonly about: string
  /** The assumption of exclusion that it breaks. */
  readonly breaks?: string
  readonly needs?: Need | undefined
  readonly strike: (scene: Scene<P>) => Promise<void>
  /** Whether the history shows that a process felt it. Default: a worker held or waited when it struck. */
  readonly felt?: (history: History) => boolean
}

/** How many requests each worker makes at once in a crowd. */
const CROWD = 20

// Shared by many faults

/**
 * A worker, `victim` or a random one, acquires a lock and keeps it while `trouble` strikes. Then it finishes its turn. Faults of servers
 * use this, too.
 */
export async function inside(
  { workers, random }: Scene,
  trouble: (victim: Hand) => Promise<void>,
  victim: Hand = workers.victims(random, 1)[0]!,
  ttlMs?: number,
): Promise<Came | undefined> {
  try {
    await victim.does('enter', { name: pick(random, exclusiveNames(workers.prefix)), ttlMs })
  } catch {
    // The error comes from the fault before. That one is over, so the next request succeeds.
    await victim.does('finish')
    return undefined
  }
  await trouble(victim)
  return victim.alive ? victim.does('finish') : undefined
}

/** The server forgets its data while a worker holds. */
export async function forgets(
  scene: Scene,
  what: string,
  act: () => Promise<unknown>,
): Promise<void> {
  const { workers } = scene
  await inside(scene, async () => {
    workers.note(what)
    await workers.forgets(allNames(workers.prefix), act)
    // The old holder is still inside when the next one is granted.
    await sleep(workers.ttlMs / 4)
  })
}

/** Freeze a holder for `least` to `most` ttls. */
async function freeze(scene: Scene, least: number, most: number): Promise<void> {
  const { workers, random } = scene
  await inside(scene, async (victim) => {
    await victim.worker.stop()
    await sleep(workers.ttlMs * (least + (most - least) * random()))
    victim.worker.continue()
  })
}

export const FAULTS: readonly Fault[] = [
  {
    name: 'holder-killed',
    about: 'a holder is killed in its section',
    strike: async (scene) => {
      await inside(scene, (victim) => victim.worker.kill())
      await scene.workers.hire()
    },
    felt: diedInside,
  },
  {
    name: 'child-left',
    about: 'a holder is killed in its section, and a child of its own lives on',
    strike: async (scene) => {
      const { workers } = scene
      await inside(scene, async (victim) => {
        workers.note(`a child of ${victim.name}`)
        await victim.does('spawn', { ms: 2 * workers.ttlMs })
        await victim.worker.kill()
      })
      await workers.hire()
    },
    felt: diedInside,
  },
  {
    name: 'waiter-killed',
    about: 'a waiter is killed in the queue',
    strike: async (scene) => {
      const { workers, random } = scene
      await inside(scene, async (holder) => {
        const waiter = workers.hands.find((hand) => hand !== holder)!
        for (const name of exclusiveNames(workers.prefix)) void waiter.does('beg', { name })
        await sleep(20 * random())
        await waiter.worker.kill()
      })
      await workers.hire()
    },
    felt: diedWaiting,
  },
  {
    name: 'holder-frozen-briefly',
    about: 'a holder stands still for less than its lease',
    strike: (scene) => freeze(scene, 0.2, 0.5),
    felt: wasPaused,
  },
  {
    name: 'holder-frozen',
    about:
      'a holder stands still for longer than its lease, and goes on in the middle of a statement',
    strike: (scene) => freeze(scene, 1.1, 2.1),
    felt: (history) => wasLost(history) && wasRefused(history),
  },
  {
    name: 'loop-blocked',
    about: 'a holder computes for longer than its lease, so that no timer fires',
    strike: async (scene) => {
      await inside(scene, (victim) =>
        scene.workers.block(victim, scene.workers.ttlMs * (1.1 + scene.random())),
      )
    },
    felt: wasLost,
  },
  {
    name: 'frozen-while-asking',
    about: 'a process stands still from its request to long after the answer',
    strike: async ({ workers, random }) => {
      const [victim] = workers.victims(random, 1) as [Hand]
      await victim.does('beg', { name: pick(random, exclusiveNames(workers.prefix)) })
      await sleep(5 * random())
      await victim.worker.stop()
      await sleep(workers.ttlMs * (1.1 + random()))
      victim.worker.continue()
      await victim.does('finish')
    },
    felt: wasPaused,
  },
  {
    name: 'late-release',
    about: 'a holder releases within milliseconds of the end of its lease',
    strike: async (scene) => {
      await inside(scene, async (victim) => {
        await scene.workers.linger(victim, 6 * scene.random() - 3)
      })
    },
    felt: wasPaused,
  },
  {
    name: 'starved',
    about: 'all processes get the processor in turns only',
    strike: async ({ workers, random }) => {
      const { hands } = workers
      for (let turn = 0; turn < 10; turn += 1) {
        const victims = hands.filter(() => random() < 0.6)
        for (const victim of victims) await victim.worker.stop()
        await sleep(50 + 50 * random())
        for (const victim of victims) victim.worker.continue()
        await sleep(20)
      }
    },
    felt: wasPaused,
  },
  {
    name: 'crowd',
    about: 'everybody asks for a name many times at once while somebody holds',
    strike: async (scene) => {
      const { workers, random } = scene
      const name = pick(random, exclusiveNames(workers.prefix))
      const crowds: Promise<void>[] = []
      await inside(scene, async (holder) => {
        const others = workers.hands.filter((hand) => hand !== holder)
        workers.note(`a crowd of ${others.length * CROWD}`)
        crowds.push(...others.map((hand) => hand.does('crowd', { name, count: CROWD })))
        await sleep(workers.ttlMs * 0.5 * random())
      })
      await Promise.all(crowds)
    },
  },
  {
    name: 'clock-leaps',
    about:
      'the wall clock of a holder leaps ahead by more than its lease, and back; or back, and ahead',
    needs: 'clock',
    strike: async (scene) => {
      const { workers, random } = scene
      await inside(scene, async (victim) => {
        const ms = workers.ttlMs * (2 + 2 * random()) * (random() < 0.7 ? 1 : -1)
        workers.leap(victim, ms)
        await sleep(workers.ttlMs * random())
        workers.leap(victim, -ms)
      })
    },
    felt: wasLost,
  },
  {
    name: 'suspended',
    about:
      'a holder stands still, and its wall clock has gone on for longer than its lease: as after a sleep of the machine',
    needs: 'clock',
    strike: async (scene) => {
      const { workers, random } = scene
      const [victim] = workers.victims(random, 1) as [Hand]
      const ms = workers.ttlMs * (2 + 2 * random())
      await inside(
        scene,
        async () => {
          await victim.worker.stop()
          await sleep(workers.ttlMs * 0.3 * random())
          workers.leap(victim, ms)
          victim.worker.continue()
        },
        victim,
      )
      // After a real sleep, the clock agrees with those of others.
      workers.leap(victim, -ms)
    },
    felt: wasLost,
  },
  {
    name: 'cut-off',
    about: 'the connection of a holder falls silent, for longer than its lease',
    needs: 'wire',
    strike: async (scene) => {
      await inside(scene, async (victim) => {
        scene.workers.silence(victim)
        await sleep(scene.workers.ttlMs * (1.1 + scene.random()))
        scene.workers.mend(victim)
      })
    },
    felt: wasLost,
  },
  {
    name: 'connections-dead',
    about:
      'what connects a holder falls silent, or what is answered on it, for longer than a lease; it could connect anew',
    needs: 'wire',
    strike: async (scene) => {
      await inside(scene, async (victim) => {
        scene.workers.deaden(victim, pick(scene.random, ['both', 'down', 'up'] as const))
        await sleep(scene.workers.ttlMs * (1.1 + scene.random()))
        scene.workers.mend(victim)
      })
    },
  },
  {
    name: 'requests-late',
    about: 'what a holder says does not arrive until its lease is over; then all of it does',
    needs: 'wire',
    strike: async (scene) => {
      await inside(scene, async (victim) => {
        scene.workers.silence(victim, 'up')
        const finishing = victim.does('finish')
        await sleep(scene.workers.ttlMs * (1.1 + scene.random()))
        scene.workers.mend(victim)
        await finishing
      })
    },
  },
  {
    name: 'requests-after-reset',
    about:
      'connections break, and the server gets what was sent last on them when its sender has long asked again',
    needs: 'wire',
    strike: async ({ workers, random }) => {
      const { hands } = workers
      for (const hand of hands) workers.keepBack(hand, random)
      await sleep(workers.ttlMs * random())
      for (const hand of hands) workers.goesThrough(hand)
      // Everybody takes locks and releases them, over new connections.
      await workers.goOn()
      for (const hand of hands) workers.mend(hand)
      await sleep(workers.ttlMs / 2)
    },
  },
  {
    name: 'answers-lost',
    about: 'what the coordinator answers does not arrive, and then the connection is reset',
    needs: 'wire',
    strike: async ({ workers, random }) => {
      const [victim] = workers.victims(random, 1) as [Hand]
      workers.silence(victim, 'down')
      await victim.does('beg', { name: pick(random, exclusiveNames(workers.prefix)) })
      await sleep(workers.ttlMs * random())
      workers.reset(victim)
      workers.mend(victim)
      await victim.does('finish')
    },
  },
  {
    name: 'resets',
    about: 'connections are reset again and again',
    needs: 'wire',
    strike: async ({ workers, random }) => {
      for (let turn = 0; turn < 6; turn += 1) {
        for (const hand of workers.hands) if (random() < 0.5) workers.reset(hand)
        await sleep(50 + 150 * random())
      }
    },
  },
  {
    name: 'slow-network',
    about: 'each message takes a good part of a lease',
    needs: 'wire',
    strike: async ({ workers, random }) => {
      for (const hand of workers.hands)
        if (random() < 0.6) workers.slow(hand, Math.round(workers.ttlMs * (0.05 + 0.25 * random())))
      await sleep(2 * workers.ttlMs)
      for (const hand of workers.hands) workers.mend(hand)
    },
  },
]
