/**
 * The nemesis: process and network faults. They do not touch the server, so they work with any
 * server, even a shared one. Server faults are in `environments/`.
 *
 * `inject` starts its fault once and then heals it, while the other workers contend for the
 * same names. The effect must be visible in the history, or the test proves nothing.
 */

import { sleep } from '../../harness/clocks/host-clock.ts'
import type { History } from '../../harness/history/history.ts'
import { pick, type Random } from '../../harness/random.ts'
import type { SectionOutcome } from './client.ts'
import {
  crashedWhileHolding,
  crashedWhileWaiting,
  outlivedAcquirer,
  wasLost,
  wasPaused,
  wasStaleWriteRejected,
} from './fault-effects.ts'
import type { WorkerPool, Worker } from './worker-pool.ts'
import { allNames, exclusiveNames } from './workloads.ts'

/** A prerequisite of a fault that not every server or machine meets. */
export type Prerequisite = 'proxy' | 'clock' | 'small disk' | 'time namespace'

/** The context of a fault. `deployment` is the running server, for server-specific faults. */
export interface FaultContext<P = unknown> {
  readonly pool: WorkerPool
  readonly random: Random
  readonly deployment: P
}

export interface Fault<P = unknown> {
  /** Such as `holder-frozen`. */
  readonly name: string
  /** A sentence about the fault. */
  readonly description: string
  /** The assumption behind mutual exclusion that this fault breaks, if any. */
  readonly breaks?: string
  readonly requires?: Prerequisite | undefined
  /** The fault is never mixed with others, because its checks assume that nothing else fails. */
  readonly isIsolated?: boolean
  readonly inject: (context: FaultContext<P>) => Promise<void>
  /**
   * Whether the history shows the fault's effect. By default, a worker must have been holding or
   * waiting when it was injected.
   */
  readonly hasEffect?: (history: History) => boolean
}

/** The number of concurrent acquisitions per worker in the `burst` fault. */
const BURST_SIZE = 20

// Shared by many faults

/** The holder that a fault hits. By default, a random worker holds a random name. */
export interface Victim {
  readonly worker?: Worker | undefined
  readonly name?: string
  readonly ttlMs?: number
}

/**
 * Lets a worker hold a lock while `action` runs, and then finish its critical section. Server faults
 * use this too.
 */
export async function whileHolding(
  { pool, random }: FaultContext,
  action: (victim: Worker) => Promise<void>,
  {
    worker: victim = pool.pickWorkers(random, 1)[0]!,
    name = pick(random, exclusiveNames(pool.prefix)),
    ttlMs,
  }: Victim = {},
): Promise<SectionOutcome | undefined> {
  try {
    await victim.call('acquire', { name, ttlMs })
  } catch {
    // The previous fault caused this error. It has been healed, so the next acquisition succeeds.
    await victim.call('finishSection')
    return undefined
  }
  await action(victim)
  return victim.isAlive ? victim.call('finishSection') : undefined
}

/** Runs `action`, which makes the server lose data, while a worker holds a lock. */
export async function loseData(
  context: FaultContext,
  description: string,
  action: () => Promise<unknown>,
): Promise<void> {
  const { pool } = context
  await whileHolding(context, async () => {
    pool.recordFault(description)
    await pool.loseData(allNames(pool.prefix), action)
    // Keep the old holder in its critical section while the next one is granted the lock.
    await sleep(pool.ttlMs / 4)
  })
}

async function pauseHolder(context: FaultContext, pauseMs: number): Promise<void> {
  await whileHolding(context, async (victim) => {
    await victim.process.pause()
    await sleep(pauseMs)
    victim.process.resume()
  })
}

/**
 * Lets a worker acquire a detached lease and `exit`. Another worker then renews and releases the
 * lease, which must still be held.
 */
async function takeOverAfterExit(
  { pool, random }: FaultContext,
  exit: (acquirer: Worker) => Promise<void>,
): Promise<void> {
  const [acquirer, successor] = pool.pickWorkers(random, 2) as [Worker, Worker]
  const name = pick(random, exclusiveNames(pool.prefix))
  // Its other acquisitions would wait for the detached lease, and delay a graceful shutdown.
  await acquirer.stopWorkloads()
  const handover = await acquirer
    // It must outlast the exit, even on a busy machine. The successor's renewal shortens it.
    .call('acquireDetached', { name, ttlMs: 8 * pool.ttlMs })
    // The previous fault may still make this acquisition fail. The worker then exits without a
    // lease.
    .catch(() => undefined)
  await exit(acquirer)
  if (handover) await successor.call('takeOver', handover)
  await pool.addWorker()
}

export const FAULTS: readonly Fault[] = [
  {
    name: 'holder-killed',
    description: 'a holder is killed in its critical section',
    inject: async (context) => {
      await whileHolding(context, (victim) => victim.process.kill())
      await context.pool.addWorker()
    },
    hasEffect: crashedWhileHolding,
  },
  {
    name: 'child-survives',
    description: 'a holder is killed in its critical section, and its child process survives',
    inject: async (context) => {
      const { pool } = context
      await whileHolding(context, async (victim) => {
        pool.recordFault(`a child of ${victim.name}`)
        await victim.call('spawn', { ms: 2 * pool.ttlMs })
        await victim.process.kill()
      })
      await pool.addWorker()
    },
    hasEffect: crashedWhileHolding,
  },
  {
    name: 'waiter-killed',
    description: 'a waiter is killed in the queue',
    inject: async (context) => {
      const { pool, random } = context
      await whileHolding(context, async (holder) => {
        const waiter = pool.workers.find((worker) => worker !== holder)!
        for (const name of exclusiveNames(pool.prefix)) void waiter.call('startAcquire', { name })
        await sleep(20 * random())
        await waiter.process.kill()
      })
      await pool.addWorker()
    },
    hasEffect: crashedWhileWaiting,
  },
  {
    name: 'acquirer-exits',
    description:
      'the acquirer of a detached lease closes its client, and that of another one is killed',
    inject: async (context) => {
      await takeOverAfterExit(context, (acquirer) => context.pool.removeWorker(acquirer))
      await takeOverAfterExit(context, (acquirer) => acquirer.process.kill())
    },
    hasEffect: outlivedAcquirer,
  },
  {
    name: 'holder-frozen-briefly',
    description: 'a holder is paused for less than its lease',
    inject: (context) => pauseHolder(context, context.pool.ttlMs * (0.2 + 0.3 * context.random())),
    hasEffect: wasPaused,
  },
  {
    name: 'holder-frozen',
    description:
      'a holder is paused for longer than its lease, and resumes in the middle of a statement',
    inject: (context) => pauseHolder(context, context.pool.getOutageMs(context.random())),
    hasEffect: (history) => wasLost(history) && wasStaleWriteRejected(history),
  },
  {
    name: 'loop-blocked',
    description: 'a holder blocks its event loop for longer than its lease',
    inject: async (context) => {
      await whileHolding(context, (victim) =>
        context.pool.block(victim, context.pool.getOutageMs(context.random())),
      )
    },
    hasEffect: wasLost,
  },
  {
    name: 'frozen-while-acquiring',
    description: 'a process is paused from its acquire until long after the reply',
    inject: async ({ pool, random }) => {
      const [victim] = pool.pickWorkers(random, 1) as [Worker]
      await victim.call('startAcquire', { name: pick(random, exclusiveNames(pool.prefix)) })
      await sleep(5 * random())
      await victim.process.pause()
      await sleep(pool.getOutageMs(random()))
      victim.process.resume()
      await victim.call('finishSection')
    },
    hasEffect: wasPaused,
  },
  {
    name: 'late-release',
    description: 'a holder releases within milliseconds of the end of its lease',
    inject: async (context) => {
      await whileHolding(context, async (victim) => {
        await context.pool.releaseAtDeadline(victim, 6 * context.random() - 3)
      })
    },
    hasEffect: wasPaused,
  },
  {
    name: 'starved',
    description: 'all processes are starved of CPU time',
    inject: async ({ pool, random }) => {
      const { workers } = pool
      for (let round = 0; round < 10; round += 1) {
        const pickWorkers = workers.filter(() => random() < 0.6)
        for (const victim of pickWorkers) await victim.process.pause()
        await sleep(50 + 50 * random())
        for (const victim of pickWorkers) victim.process.resume()
        await sleep(20)
      }
    },
    hasEffect: wasPaused,
  },
  {
    name: 'burst',
    description: 'all workers acquire one name many times concurrently while a lock is held',
    inject: async (context) => {
      const { pool, random } = context
      const name = pick(random, exclusiveNames(pool.prefix))
      const bursts: Promise<void>[] = []
      await whileHolding(context, async (holder) => {
        const others = pool.workers.filter((worker) => worker !== holder)
        pool.recordFault(`a burst of ${others.length * BURST_SIZE} callers`)
        bursts.push(...others.map((worker) => worker.call('burst', { name, count: BURST_SIZE })))
        await sleep(pool.ttlMs * 0.5 * random())
      })
      await Promise.all(bursts)
    },
  },
  {
    name: 'clock-jumps',
    description:
      'the wall clock of a holder jumps ahead by more than its lease, and back; or back, and ahead',
    requires: 'clock',
    inject: async (context) => {
      const { pool, random } = context
      await whileHolding(context, async (victim) => {
        const ms = pool.ttlMs * (2 + 2 * random()) * (random() < 0.7 ? 1 : -1)
        pool.jumpClock(victim, ms)
        await sleep(pool.ttlMs * random())
        pool.jumpClock(victim, -ms)
      })
    },
    hasEffect: wasLost,
  },
  {
    name: 'suspended',
    description:
      'a holder is paused, and its wall clock advances by more than its lease, as after a system suspend',
    requires: 'clock',
    inject: async (context) => {
      const { pool, random } = context
      const [victim] = pool.pickWorkers(random, 1) as [Worker]
      const ms = pool.ttlMs * (2 + 2 * random())
      await whileHolding(
        context,
        async () => {
          await victim.process.pause()
          await sleep(pool.ttlMs * 0.3 * random())
          pool.jumpClock(victim, ms)
          victim.process.resume()
        },
        { worker: victim },
      )
      // After a real suspend, the wall clock agrees with those of other hosts.
      pool.jumpClock(victim, -ms)
    },
    hasEffect: wasLost,
  },
  {
    name: 'partitioned',
    description: 'a holder is partitioned from the server for longer than its lease',
    requires: 'proxy',
    inject: async (context) => {
      await whileHolding(context, async (victim) => {
        context.pool.partition(victim)
        await sleep(context.pool.getOutageMs(context.random()))
        context.pool.heal(victim)
      })
    },
    hasEffect: wasLost,
  },
  {
    name: 'connections-dead',
    description:
      'the open connections of a holder drop data for longer than a lease; new ones work',
    requires: 'proxy',
    inject: async (context) => {
      await whileHolding(context, async (victim) => {
        context.pool.blackholeOpen(victim, pick(context.random, ['both', 'down', 'up'] as const))
        await sleep(context.pool.getOutageMs(context.random()))
        context.pool.heal(victim)
      })
    },
  },
  {
    name: 'requests-late',
    description: 'the commands of a holder are delayed until its lease has expired',
    requires: 'proxy',
    inject: async (context) => {
      await whileHolding(context, async (victim) => {
        context.pool.partition(victim, 'up')
        const finishing = victim.call('finishSection')
        await sleep(context.pool.getOutageMs(context.random()))
        context.pool.heal(victim)
        await finishing
      })
    },
  },
  {
    name: 'requests-after-reset',
    description: 'connections are reset, and their last commands arrive long after the retries',
    requires: 'proxy',
    inject: async ({ pool, random }) => {
      const { workers } = pool
      for (const worker of workers) pool.startResetting(worker, random)
      await sleep(pool.ttlMs * random())
      for (const worker of workers) pool.stopResetting(worker)
      // Let every worker acquire and release over new connections.
      await pool.waitForProgress()
      for (const worker of workers) pool.heal(worker)
      await sleep(pool.ttlMs / 2)
    },
  },
  {
    name: 'replies-lost',
    description: 'replies from the server are lost, and then the connection is reset',
    requires: 'proxy',
    inject: async ({ pool, random }) => {
      const [victim] = pool.pickWorkers(random, 1) as [Worker]
      pool.partition(victim, 'down')
      await victim.call('startAcquire', { name: pick(random, exclusiveNames(pool.prefix)) })
      await sleep(pool.ttlMs * random())
      pool.reset(victim)
      pool.heal(victim)
      await victim.call('finishSection')
    },
  },
  {
    name: 'resets',
    description: 'connections are reset repeatedly',
    requires: 'proxy',
    inject: async ({ pool, random }) => {
      for (let round = 0; round < 6; round += 1) {
        for (const worker of pool.workers) if (random() < 0.5) pool.reset(worker)
        await sleep(50 + 150 * random())
      }
    },
  },
  {
    name: 'slow-network',
    description: 'network latency is a large fraction of a lease',
    requires: 'proxy',
    inject: async ({ pool, random }) => {
      for (const worker of pool.workers)
        if (random() < 0.6) pool.delay(worker, Math.round(pool.ttlMs * (0.05 + 0.25 * random())))
      await sleep(2 * pool.ttlMs)
      for (const worker of pool.workers) pool.heal(worker)
    },
  },
]
