/** Generates the tasks of a swarm plan. */

import { toDetached } from '../detached.ts'
import { STARTED_JOB } from '../occurrences.ts'
import { CAPACITY, type Operation, type TaskPlan } from '../plan.ts'
import type { Random } from '../random.ts'
import { drawMs, type Swarm, uses } from './swarm.ts'

/** Each workload turns a task for a mutex into one of its own. */
const WORKLOADS: Readonly<Record<string, (task: TaskPlan, swarm: Swarm) => TaskPlan>> = {
  mutex: (task) => task,
  'read-write': (task, { random }) => ({
    ...task,
    primitive: random.weighted({ read: 3, write: 2 }),
  }),
  semaphore: (task, swarm) => ({
    ...task,
    primitive: 'semaphore',
    limit: CAPACITY + (uses(swarm, 'mixed-limit') ? 1 : 0),
  }),
  nested: toNested,
  scheduler: toScheduler,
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
  'mixed-limit',
  'transactions',
]

export const LOCK_OPERATIONS: readonly Operation[] = ['force-release', 'request-release', 'monitor']
const JOB_OPERATIONS: readonly Operation[] = ['pause-job', 'resume-job', 'trigger-job']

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
    usesTransactions: uses(swarm, 'transactions'),
    maxHoldMs: uses(swarm, 'max-hold') ? 10 + drawMs(swarm) : undefined,
  }
  const [, adapt] = random.pick(Object.entries(WORKLOADS).filter(([name]) => features.has(name)))
  return adapt(task, swarm)
}

/** Generates the calls of an operator, who acts on the locks and the job of these tasks. */
export function generateOperations(swarm: Swarm, tasks: readonly TaskPlan[]): TaskPlan[] {
  const { random, features } = swarm
  const lockOperations = LOCK_OPERATIONS.filter((operation) => features.has(operation))
  return Array.from({ length: random.integer(1, 6) }, () => random.pick(tasks)).flatMap((task) => {
    const choices = [...lockOperations, ...(task.schedulesForMs ? JOB_OPERATIONS : [])]
    if (choices.length === 0) return []
    const gapMs = task.schedulesForMs ? random.between(0, task.jobPeriodMs) : drawMs(swarm) / 2
    return { ...task, gapMs, operation: random.pick(choices) }
  })
}

/** Nests a lock that always comes last, or the same lock again, whose wait must then be limited. */
function toNested(task: TaskPlan, swarm: Swarm): TaskPlan {
  const inner = swarm.random.chance(0.7)
    ? { ...task, name: 'inner' }
    : { ...task, waitMs: Math.min(task.waitMs, swarm.ttlMs) }
  return { ...task, api: 'run', inner }
}

function toScheduler(task: TaskPlan, { random, roundTripMs, faultsUntilMs }: Swarm): TaskPlan {
  // An attempt takes several round trips before and after its function.
  const jobPeriodMs = roundTripMs > 20 ? 4000 : 2000
  return {
    ...task,
    name: STARTED_JOB,
    jobPeriodMs,
    schedulesForMs: random.pick([0, faultsUntilMs]) + jobPeriodMs * random.between(0.5, 4),
    throws: random.chance(0.4),
    // `maxHold` counts from the grant, and must let the function start.
    maxHoldMs: task.maxHoldMs && task.maxHoldMs + 20 * roundTripMs,
  }
}

function drawWaitMs(swarm: Swarm): number {
  if (uses(swarm, 'short-wait')) return swarm.roundTripMs * swarm.random.between(1, 6)
  return uses(swarm, 'try') ? 0 : Infinity
}
