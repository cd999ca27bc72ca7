/** Lets the replicas of a started job, and its operator, remove that job. */

import type { Plan, TaskPlan } from '../plan.ts'
import { Random } from '../random.ts'

const STREAM_ID = 8100
const RATE = 0.5

/** Adds a lane of removals to some processes, so that they race with runs and with each other. */
export function withRemovals(plan: Plan, roundTripMs: number): Plan {
  const job = plan.processes
    .flatMap(({ lanes }) => lanes.flat())
    .find((task) => task.schedulesForMs)
  const random = new Random(plan.seed, STREAM_ID)
  if (!job || !random.chance(RATE)) return plan
  const { jobPeriodMs } = job
  const drawGapMs = (): number =>
    random.chance(0.5)
      ? random.between(0, 2 * jobPeriodMs)
      : jobPeriodMs + random.between(-5, 10) * roundTripMs
  const gapsMs = Array.from({ length: random.integer(1, 3) }, drawGapMs)
  const toRemoval = (gapMs: number): TaskPlan => ({
    ...job,
    gapMs: Math.max(0, gapMs + random.between(0, random.pick([roundTripMs, jobPeriodMs]))),
    operation: 'remove-job',
  })
  const processes = plan.processes.map((process) =>
    random.chance(0.6) ? { ...process, lanes: [...process.lanes, gapsMs.map(toRemoval)] } : process,
  )
  return { ...plan, features: [...(plan.features ?? []), 'remove-job'], processes }
}
