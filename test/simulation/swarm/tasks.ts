/** Generates the tasks of a swarm plan. */
import { toDetached } from '../detached.ts'
import type { TaskPlan } from '../plan.ts'
import { CAPACITY } from '../plan.ts'
import type { Random } from '../random.ts'
import type { Swarm } from './swarm.ts'
import { drawMs, uses } from './swarm.ts'

/** Each workload turns a task for a mutex into one of its own. */
const WORKLOADS: Readonly<Record<string, (task: TaskPlan, swarm: Swarm) => TaskPlan>> = {
  mutex: (task) => task,
  'read-write': (task, { random }) => ({
    ...task,
    primitive: random.weighted({ read: 3, write: 2 }),
  }),
  semaphore: (task) => ({ ...task, primitive: 'semaphore' }),
  detached: (task, { random }) => toDetached(random, task),
  'multi-lock': (task, { random }) => ({
    ...task,
    names: [task.name, 'c', ...random.subset(['d', 'e'], 0.5)],
  }),
  job: (task, { random }) => ({
    ...task,
    name: 'a',
    jobPeriodMs: 1000,
    throws: random.chance(0.4),
  }),
  campaign: (task) => ({ ...task, accesses: 0, isCandidate: true }),
}

export const TASK_OPTIONS: readonly string[] = [
  'try',
  'short-wait',
  'abort',
  'max-hold',
  'renew',
  'mixed-ttl',
  'long-hold',
  'together',
]

export function chooseWorkloads(random: Random): string[] {
  const choices = ['mutex', ...Object.keys(WORKLOADS)]
  return Array.from({ length: random.integer(1, 2) }, () => random.pick(choices))
}

export function generateTask(swarm: Swarm): TaskPlan {
  const { random, features, names } = swarm
  const ttlMs = swarm.ttlMs * (uses(swarm, 'mixed-ttl') ? random.pick([0.5, 2]) : 1)
  const task: TaskPlan = {
    gapMs: features.has('together') ? 0 : drawMs(swarm) / 2,
    primitive: 'mutex',
    name: random.pick(names),
    permits: random.pick([1, random.integer(1, CAPACITY)]),
    ttlMs,
    // The margin must cover the drift during the longest renewal.
    marginMs: Math.max(8, ttlMs * (features.has('renew') ? 0.08 : 0.03)),
    waitMs: drawWaitMs(swarm),
    abortAfterMs: uses(swarm, 'abort') ? drawMs(swarm) : undefined,
    holdMs: uses(swarm, 'long-hold') ? ttlMs * random.between(0.8, 2) : drawMs(swarm) / 2,
    accesses: random.integer(0, 1),
    thinkMs: drawMs(swarm) / 4,
    assertsHeld: random.chance(0.5),
    api: random.pick(['run', 'acquire']),
    renewalFraction: uses(swarm, 'renew') ? random.pick([0.3, 1, 3]) : 0,
    jobPeriodMs: 0,
    maxHoldMs: uses(swarm, 'max-hold') ? 10 + drawMs(swarm) : undefined,
  }
  const [, adapt] = random.pick(Object.entries(WORKLOADS).filter(([name]) => features.has(name)))
  return adapt(task, swarm)
}

function drawWaitMs(swarm: Swarm): number {
  if (uses(swarm, 'short-wait')) return swarm.roundTripMs * swarm.random.between(1, 8)
  return uses(swarm, 'try') ? 0 : Infinity
}
