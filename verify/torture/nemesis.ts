/**
 * Process and network faults. They do not touch the server, so they work with any server, even a
 * shared one. Server faults are in `environments/`.
 *
 * Each `strike` injects its fault once and then heals it, while the other workers contend for the
 * same names. The effect must be visible in the history, or the trial proves nothing.
 */
import type { History } from '../../harness/history/history.ts'
import { sleep } from '../../harness/clocks/host-clock.ts'
import type { Workers, Hand } from './workers.ts'
import {
  diedInside,
  diedWaiting,
  outlivedAcquirer,
  wasLost,
  wasPaused,
  wasRefused,
} from './felt.ts'
import type { Random } from '../../harness/random.ts'
import { pick } from '../../harness/random.ts'
import type { Came } from './player.ts'
import { allNames, exclusiveNames } from './workloads.ts'

/** A prerequisite of a fault that not every server or machine meets. `wire` is a proxy. */
export type Need = 'wire' | 'clock' | 'small disk' | 'time namespace'

/** The context of a fault. `place` is the running server, for server-specific faults. */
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
  /** The assumption behind mutual exclusion that this fault breaks, if any. */
  readonly breaks?: string
  readonly needs?: Need | undefined
  /** The fault is never mixed with others, because its checks assume that nothing else fails. */
  readonly isIsolated?: boolean
  readonly strike: (scene: Scene<P>) => Promise<void>
  /**
   * Whether the history shows the fault's effect. By default, a worker must have been holding or
   * waiting when it was injected.
   */
  readonly felt?: (history: History) => boolean
}

/** The number of concurrent acquisitions per worker in the `crowd` fault. */
const CROWD = 20

// Shared by many faults

/**
 * Lets `victim`, by default a random worker, hold a lock while `trouble` runs, and then finish its
 * critical section. Server faults use this too.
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
    // The previous fault caused this error. It has been healed, so the next acquisition succeeds.
    await victim.does('finish')
    return undefined
  }
  await trouble(victim)
  return victim.alive ? victim.does('finish') : undefined
}

/** Runs `act`, which makes the server lose data, while a worker holds a lock. */
export async function forgets(
  scene: Scene,
  what: string,
  act: () => Promise<unknown>,
): Promise<void> {
  const { workers } = scene
  await inside(scene, async () => {
    workers.note(what)
    await workers.forgets(allNames(workers.prefix), act)
    // Keep the old holder in its critical section while the next one is granted the lock.
    await sleep(workers.ttlMs / 4)
  })
}

/** Pauses a holder for a random time between `least` and `most` TTLs. */
async function freeze(scene: Scene, least: number, most: number): Promise<void> {
  const { workers, random } = scene
  await inside(scene, async (victim) => {
    await victim.worker.pause()
    await sleep(workers.ttlMs * (least + (most - least) * random()))
    victim.worker.resume()
  })
}

/**
 * Lets a worker acquire a detached lease and `exit`. Another worker then renews and releases the
 * lease, which must still be held.
 */
async function takeOverAfterExit(
  { workers, random }: Scene,
  exit: (acquirer: Hand) => Promise<void>,
): Promise<void> {
  const [acquirer, successor] = workers.victims(random, 2) as [Hand, Hand]
  const name = pick(random, exclusiveNames(workers.prefix))
  // Its other acquisitions would wait for the detached lease, and delay a graceful shutdown.
  await acquirer.does('rest')
  const handover = await acquirer
    .does('acquireDetached', { name, ttlMs: 3 * workers.ttlMs })
    // The previous fault may still make this acquisition fail. The worker then exits without a lease.
    .catch(() => undefined)
  await exit(acquirer)
  if (handover) await successor.does('takeOver', handover)
  await workers.hire()
}

export const FAULTS: readonly Fault[] = [
  {
    name: 'holder-killed',
    about: 'a holder is killed in its critical section',
    strike: async (scene) => {
      await inside(scene, (victim) => victim.worker.kill())
      await scene.workers.hire()
    },
    felt: diedInside,
  },
  {
    name: 'child-left',
    about: 'a holder is killed in its critical section, and its child process survives',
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
    name: 'acquirer-exits',
    about: 'the acquirer of a detached lease closes its client, and that of another one is killed',
    strike: async (scene) => {
      await takeOverAfterExit(scene, (acquirer) => scene.workers.dismiss(acquirer))
      await takeOverAfterExit(scene, (acquirer) => acquirer.worker.kill())
    },
    felt: outlivedAcquirer,
  },
  {
    name: 'holder-frozen-briefly',
    about: 'a holder is paused for less than its lease',
    strike: (scene) => freeze(scene, 0.2, 0.5),
    felt: wasPaused,
  },
  {
    name: 'holder-frozen',
    about: 'a holder is paused for longer than its lease, and resumes in the middle of a statement',
    strike: (scene) => freeze(scene, 1.1, 2.1),
    felt: (history) => wasLost(history) && wasRefused(history),
  },
  {
    name: 'loop-blocked',
    about: 'a holder blocks its event loop for longer than its lease',
    strike: async (scene) => {
      await inside(scene, (victim) =>
        scene.workers.block(victim, scene.workers.ttlMs * (1.1 + scene.random())),
      )
    },
    felt: wasLost,
  },
  {
    name: 'frozen-while-asking',
    about: 'a process is paused from its acquire until long after the reply',
    strike: async ({ workers, random }) => {
      const [victim] = workers.victims(random, 1) as [Hand]
      await victim.does('beg', { name: pick(random, exclusiveNames(workers.prefix)) })
      await sleep(5 * random())
      await victim.worker.pause()
      await sleep(workers.ttlMs * (1.1 + random()))
      victim.worker.resume()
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
    about: 'all processes are starved of CPU time',
    strike: async ({ workers, random }) => {
      const { hands } = workers
      for (let turn = 0; turn < 10; turn += 1) {
        const victims = hands.filter(() => random() < 0.6)
        for (const victim of victims) await victim.worker.pause()
        await sleep(50 + 50 * random())
        for (const victim of victims) victim.worker.resume()
        await sleep(20)
      }
    },
    felt: wasPaused,
  },
  {
    name: 'crowd',
    about: 'all workers acquire one name many times concurrently while a lock is held',
    strike: async (scene) => {
      const { workers, random } = scene
      const name = pick(random, exclusiveNames(workers.prefix))
      const crowds: Promise<void>[] = []
      await inside(scene, async (holder) => {
        const others = workers.hands.filter((hand) => hand !== holder)
        workers.note(`a burst of ${others.length * CROWD} callers`)
        crowds.push(...others.map((hand) => hand.does('crowd', { name, count: CROWD })))
        await sleep(workers.ttlMs * 0.5 * random())
      })
      await Promise.all(crowds)
    },
  },
  {
    name: 'clock-leaps',
    about:
      'the wall clock of a holder jumps ahead by more than its lease, and back; or back, and ahead',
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
      'a holder is paused, and its wall clock advances by more than its lease, as after a system suspend',
    needs: 'clock',
    strike: async (scene) => {
      const { workers, random } = scene
      const [victim] = workers.victims(random, 1) as [Hand]
      const ms = workers.ttlMs * (2 + 2 * random())
      await inside(
        scene,
        async () => {
          await victim.worker.pause()
          await sleep(workers.ttlMs * 0.3 * random())
          workers.leap(victim, ms)
          victim.worker.resume()
        },
        victim,
      )
      // After a real suspend, the wall clock agrees with those of other hosts.
      workers.leap(victim, -ms)
    },
    felt: wasLost,
  },
  {
    name: 'cut-off',
    about: 'a holder is partitioned from the server for longer than its lease',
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
    about: 'the open connections of a holder drop data for longer than a lease; new ones work',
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
    about: 'the commands of a holder are delayed until its lease has expired',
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
    about: 'connections are reset, and their last commands arrive long after the retries',
    needs: 'wire',
    strike: async ({ workers, random }) => {
      const { hands } = workers
      for (const hand of hands) workers.keepBack(hand, random)
      await sleep(workers.ttlMs * random())
      for (const hand of hands) workers.goesThrough(hand)
      // Let every worker acquire and release over new connections.
      await workers.goOn()
      for (const hand of hands) workers.mend(hand)
      await sleep(workers.ttlMs / 2)
    },
  },
  {
    name: 'answers-lost',
    about: 'replies from the server are lost, and then the connection is reset',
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
    about: 'connections are reset repeatedly',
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
    about: 'network latency is a large fraction of a lease',
    needs: 'wire',
    strike: async ({ workers, random }) => {
      for (const hand of workers.hands)
        if (random() < 0.6) workers.slow(hand, Math.round(workers.ttlMs * (0.05 + 0.25 * random())))
      await sleep(2 * workers.ttlMs)
      for (const hand of workers.hands) workers.mend(hand)
    },
  },
]
