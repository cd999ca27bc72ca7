/**
 * Adds load to a plan: bursts of concurrent callers, and limits so small that these callers fill
 * the client's own queues.
 */
import type { BurstPlan, Plan, ProcessPlan, TaskPlan } from './plan.ts'
import { getHealedAt } from './plan.ts'
import { Random } from './random.ts'

/** Separates the random streams of the load from those of the plan. */
const FAMILY = 4000
/** The share of plans with load. The others keep the tighter time bounds of an idle client. */
const LOADED_SHARE = 1 / 3

export function withLoad(plan: Plan): Plan {
  if (!new Random(plan.seed, FAMILY).chance(LOADED_SHARE)) return plan
  const processes = plan.processes.map((process): ProcessPlan => {
    const random = new Random(plan.seed, FAMILY, process.stream)
    return {
      ...process,
      maxInFlight: random.pick([1, 1, 2, 4, undefined]),
      maxWaitersPerName: random.pick([1, 1, 2, 4, undefined]),
      bursts: Array.from({ length: random.whole(0, 2) }, (_, index) =>
        createBurst(random, plan, process, `${process.name}-${index}`),
      ),
    }
  })
  return { ...plan, processes, hasLoad: true }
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
  const tasks = Array.from({ length: random.whole(3, 16) }, (_, index): TaskPlan => {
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
      accesses: random.whole(0, 1),
      thinkMs: 10,
    }
    if (isShared)
      return random.chance(0.3) ? { ...task, repeatWaitMs: random.pick([0, Infinity]) } : task
    if (random.chance(0.5)) return task
    return { ...task, shape: 'mutex', through: 'acquire', everyMs: 0, triesAfterRelease: true }
  })
  return { afterMs, tasks }
}
