/**
 * Adds load to a plan: bursts of concurrent callers, and limits so small that these callers fill
 * the client's own queues.
 */

import { type BurstPlan, getHealedAt, type Plan, type ProcessPlan, type TaskPlan } from './plan.ts'
import { Random } from './random.ts'

/** Separates the random streams of the load from those of the plan. */
const STREAM_ID = 4000
/** The share of plans with load. The others keep the tighter time bounds of an idle client. */
const LOADED_SHARE = 1 / 3

export function withLoad(plan: Plan): Plan {
  if (!new Random(plan.seed, STREAM_ID).chance(LOADED_SHARE)) return plan
  const processes = plan.processes.map((process): ProcessPlan => {
    const random = new Random(plan.seed, STREAM_ID, process.stream)
    return {
      ...process,
      maxInFlight: random.pick([1, 1, 2, 4, undefined]),
      waiterSlotsPerName: random.pick([1, 1, 2, 4, undefined]),
      bursts: Array.from({ length: random.integer(0, 2) }, (_, index) =>
        createBurst(random, plan, process, `${process.name}-${index}`),
      ),
    }
  })
  const loaded = withChurn({ ...plan, processes, hasLoad: true })
  return plan.server.kind === 'etcd' ? withSharedBursts(loaded) : loaded
}

/**
 * Sometimes makes one process release and acquire in quick succession, first the permits of one
 * semaphore and then private names. A try must wait for a release in flight, and a blocking acquire
 * behind it must not overtake it.
 */
function withChurn(plan: Plan): Plan {
  const random = new Random(plan.seed, STREAM_ID, 0, 1)
  if (plan.server.kind === 'etcd' || random.chance(0.75)) return plan
  const [process, ...others] = plan.processes as [ProcessPlan, ...ProcessPlan[]]
  const tasks = Array.from({ length: 12 }, (): TaskPlan => ({
    ...random.pick(process.lanes.flat()),
    name: 'churn',
    primitive: 'semaphore',
    permits: random.integer(1, 2),
    gapMs: random.between(0, 30 * plan.network.delayMs),
    waitMs: random.pick([0, Infinity]),
    repeatWaitMs: random.pick([0, Infinity]),
    abortAfterMs: undefined,
    holdMs: 0,
    accesses: 0,
    renewalFraction: 0,
  }))
  // With a small window, some of these tries are not sent in the batch of their release.
  const tries = tasks.map((_, index): TaskPlan => ({
    ...random.pick(process.lanes.flat()),
    name: `churn-${index}`,
    primitive: 'mutex',
    api: 'acquire',
    gapMs: random.between(0, 30 * (plan.network.delayMs + plan.network.jitterMs)),
    waitMs: Infinity,
    abortAfterMs: undefined,
    holdMs: random.between(0, 10),
    maxHoldMs: undefined,
    triesAfterRelease: true,
  }))
  const afterMs = 1.02 * getHealedAt(plan)
  const bursts = [
    ...(process.bursts ?? []),
    { afterMs, tasks },
    { afterMs: afterMs + 1000, tasks: tries },
  ]
  return { ...plan, processes: [{ ...process, bursts, maxInFlight: 2 }, ...others] }
}

/**
 * Makes all processes ask for one name at the same moment, mostly as readers or for permits. The
 * etcd backend appends such requests in groups, and a writer may arrive in the middle of one.
 */
function withSharedBursts(plan: Plan): Plan {
  const random = new Random(plan.seed, STREAM_ID, 0)
  if (random.chance(0.5)) return plan
  const latestStartMs = Math.max(...plan.processes.map(({ startAtMs }) => startAtMs))
  const atMs = random.chance(0.5)
    ? random.between(latestStartMs, plan.faultsUntilMs)
    : 1.05 * getHealedAt(plan)
  const isSemaphore = random.chance(0.4)
  const processes = plan.processes.map((process): ProcessPlan => {
    const primitive = isSemaphore ? 'semaphore' : random.weighted({ read: 3, write: 2 })
    const tasks = Array.from(
      { length: primitive === 'write' ? 1 : random.integer(2, 6) },
      (): TaskPlan => ({
        ...random.pick(process.lanes.flat()),
        name: 'group',
        primitive,
        gapMs: 0,
        waitMs: random.chance(0.85) ? Infinity : 0,
        abortAfterMs: random.chance(0.1) ? random.between(0, 20) : undefined,
        holdMs: random.between(0, 30),
        accesses: random.integer(0, 1),
        thinkMs: 10,
        jobPeriodMs: 0,
      }),
    )
    const burst = { afterMs: (atMs - process.startAtMs) * (1 + process.drift), tasks }
    const bursts = [...(process.bursts ?? []), burst]
    return { ...process, maxInFlight: undefined, waiterSlotsPerName: undefined, bursts }
  })
  return { ...plan, processes }
}

/** @param id - Unique within the plan. */
function createBurst(random: Random, plan: Plan, process: ProcessPlan, id: string): BurstPlan {
  // The order of callers is only promised without faults, so half of the bursts come after them.
  const afterMs = random.chance(0.5)
    ? random.between(0, plan.faultsUntilMs)
    : 1.02 * getHealedAt(plan) + random.between(0, 200)
  const spread = random.weighted({ 'one name': 3, 'many names': 2, both: 2 })
  const spacingMs = random.pick([0, 0, 5, 50])
  const templates = process.lanes.flat()
  const sharedName = random.pick(templates).name
  const tasks = Array.from({ length: random.integer(3, 16) }, (_, index): TaskPlan => {
    const template = random.pick(templates)
    const isShared = spread === 'one name' || (spread === 'both' && random.chance(0.5))
    const waitMs = { forever: Infinity, limited: random.between(20, template.ttlMs), try: 0 }[
      random.weighted({ forever: 6, limited: 2, try: 2 })
    ]
    const task: TaskPlan = {
      ...template,
      gapMs: random.chance(0.5) ? 0 : index * spacingMs,
      name: isShared ? sharedName : `${id}-${index}`,
      waitMs,
      abortAfterMs: random.chance(0.2) ? random.between(0, random.pick([10, 300])) : undefined,
      holdMs: random.chance(0.9) ? random.between(0, 30) : template.holdMs,
      accesses: random.integer(0, 1),
      thinkMs: 10,
    }
    if (isShared)
      return random.chance(0.3) ? { ...task, repeatWaitMs: random.pick([0, Infinity]) } : task
    if (random.chance(0.5)) return task
    return { ...task, primitive: 'mutex', api: 'acquire', jobPeriodMs: 0, triesAfterRelease: true }
  })
  return { afterMs, tasks }
}
