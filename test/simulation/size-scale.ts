/**
 * Gives a plan its size, in three ways:
 *
 * - A crowd of callers crosses the real thresholds of the library. That is expensive, so it is rare.
 * - Knobs shrink the thresholds, so that a few callers cross them too.
 * - Messages arrive in batches, as they do in a busy process.
 */

import { COUNT_KNOBS, drawKnobs } from './knobs.ts'
import { CAPACITY, getHealedAt, type Plan, type ProcessPlan, type TaskPlan } from './plan.ts'
import { Random } from './random.ts'

const STREAM_ID = 12_000
/** The smaller seeds are the fixed ones of tests and mutants, which must stay quick. */
export const FIRST_SIZED_SEED = 100_000
const KNOB_RATE = 0.4
const BATCH_RATE = 0.3
const LARGE_CROWDS = { rate: 0.04, min: 17, max: 160 }
/** Most plans have too few concurrent callers to fill even a shrunk batch. */
const SMALL_CROWDS = { rate: 0.2, min: 5, max: 16 }
/** So few callers of one client never fill the dispatcher's window. */
const MAX_UNLOADED_CALLERS = 4

interface Crowd {
  readonly random: Random
  readonly size: number
  readonly roundTripMs: number
  /** The primitive that admits several holders. */
  readonly shared: 'read' | 'semaphore'
  /** The primitive that forms a queue. */
  readonly contended: 'mutex' | 'write' | 'semaphore'
}

/** Each shape turns a short hold of a mutex into the task of one caller. */
const SHAPES = {
  'long-queue': toContended,
  // Callers give up faster than the lock can serve them, and some try again.
  overload: (task, crowd) => {
    const { random, roundTripMs } = crowd
    const waitMs = roundTripMs * random.between(6, 12)
    return {
      ...toContended(task, crowd),
      waitMs,
      ...(random.chance(0.3) && { repeatWaitMs: waitMs }),
    }
  },
  // The last few callers have to wait for the others.
  'many-holders': (task, { random, size, shared, roundTripMs }, index) => {
    if (shared === 'read' && index >= size - 3)
      return {
        ...task,
        primitive: random.pick(['write', 'read']),
        gapMs: task.gapMs + 6 * roundTripMs,
      }
    return {
      ...task,
      primitive: shared,
      name: shared === 'read' ? task.name : 'pool',
      limit: size - 3,
      permits: random.chance(0.1) ? 2 : 1,
      holdMs: task.ttlMs * random.between(0.3, 0.8),
    }
  },
  'many-names': (task, { random, size }) => ({
    ...task,
    name: `n${random.integer(1, size)}`,
    holdMs: task.ttlMs * random.between(0, 0.5),
  }),
  // Each multi-lock stands for several callers.
  'wide-multi-locks': (task, { random, size, roundTripMs }, index) => {
    if (index % 10 > 0) return []
    const names = Array.from({ length: random.integer(2, 20) }, () => `n${random.integer(1, size)}`)
    // A shorter lease can expire on a healthy store, and the multi-lock would start over each time.
    const ttlMs = Math.max(task.ttlMs, Math.ceil(30 * roundTripMs))
    return {
      ...task,
      ttlMs,
      marginMs: (task.marginMs * ttlMs) / task.ttlMs,
      names: [...new Set(names), `own${index}`],
    }
  },
} satisfies Record<string, (task: TaskPlan, crowd: Crowd, index: number) => TaskPlan | []>

export function withSizeScale(base: Plan): Plan {
  if (base.seed < FIRST_SIZED_SEED || base.processes.length === 0) return base
  const random = new Random(base.seed, STREAM_ID)
  const [hasBatches, hasKnobs] = [random.chance(BATCH_RATE), random.chance(KNOB_RATE)]
  let plan = base
  if (hasBatches)
    plan = { ...plan, network: { ...plan.network, readIntervalMs: 0.8 * plan.network.jitterMs } }
  // An overload plan brings its own crowd.
  if (plan.crowd) return plan
  // A large crowd would wait too long for tiny batches, and needs no knobs.
  if (random.chance(LARGE_CROWDS.rate)) return withCrowd(plan, random, LARGE_CROWDS)
  if ((hasBatches || hasKnobs) && random.chance(SMALL_CROWDS.rate))
    plan = withCrowd(plan, random, SMALL_CROWDS)
  return hasKnobs ? { ...plan, knobs: drawKnobs(random, COUNT_KNOBS, 0.5) } : plan
}

/** Spreads a crowd over some of the plan's processes, which suffer faults, and over new ones. */
function withCrowd(plan: Plan, random: Random, { min, max }: typeof LARGE_CROWDS): Plan {
  const { network, server } = plan
  const shape = random.pick(Object.keys(SHAPES) as (keyof typeof SHAPES)[])
  // With `plainKeys`, a read lock is a configuration error.
  const hasReaders = server.kind !== 'redis' || !server.hasPlainKeys
  const crowd: Crowd = {
    random,
    size: Math.round(min * (max / min) ** random.next()),
    roundTripMs: 2 * (network.delayMs + network.jitterMs),
    shared: hasReaders && random.chance(0.5) ? 'read' : 'semaphore',
    contended: random.pick(['mutex', 'semaphore', hasReaders ? 'write' : 'mutex']),
  }
  const tasks = generateTasks(plan, crowd).flatMap((task, index) =>
    SHAPES[shape](task, crowd, index),
  )

  const isCas = server.kind === 'memory' && server.isDocumentStore
  const clients = [...plan.processes, ...createClients(plan, isCas ? 0 : random.pick([0, 0, 3, 8]))]
  const callers = random.chance(0.25) ? [random.pick(clients)] : clients
  const tasksByClient = Map.groupBy(tasks, () => random.pick(callers))
  const atMs = random.chance(0.6) ? random.between(0, plan.faultsUntilMs) : 1.05 * getHealedAt(plan)
  const processes = clients.map((client): ProcessPlan => {
    const afterMs = Math.max(0, atMs - client.startAtMs) * (1 + client.drift)
    const bursts = [{ afterMs, tasks: tasksByClient.get(client) ?? [] }]
    return { ...client, bursts, maxInFlight: undefined, waiterSlotsPerName: undefined }
  })
  const maxCalls = Math.max(
    0,
    ...[...tasksByClient.values()].map(
      (own) => own.flatMap(({ name, names }) => names ?? name).length,
    ),
  )
  const hasLoad = maxCalls > MAX_UNLOADED_CALLERS
  let { allowance } = plan
  // Behind a proxy, watches start one per round trip, so that of a waiter may follow all others.
  if (server.kind === 'etcd' && server.isProxied && allowance.wakeupMs !== undefined)
    allowance = { ...allowance, wakeupMs: allowance.wakeupMs + maxCalls * crowd.roundTripMs }
  return { ...plan, allowance, processes, hasLoad, crowd: `${shape} of ${crowd.size}` }
}

function generateTasks({ processes }: Plan, { random, size, roundTripMs }: Crowd): TaskPlan[] {
  const ttlsMs = processes.flatMap(({ lanes }) => lanes.flat().map((task) => task.ttlMs))
  const ttlMs = Math.max(...ttlsMs)
  const spreadMs = roundTripMs * random.pick([0, 0, 1, 10])
  // Faults and other tasks are aimed at the first name.
  const name = random.pick(['a', 'crowd'])
  return Array.from({ length: size }, () => ({
    gapMs: random.between(0, spreadMs),
    primitive: 'mutex',
    name,
    permits: 1,
    ttlMs,
    marginMs: Math.max(8, 0.03 * ttlMs),
    waitMs: random.chance(0.9) ? Infinity : 0,
    abortAfterMs: random.chance(0.1) ? random.between(0, 20 * roundTripMs) : undefined,
    holdMs: random.between(0, roundTripMs),
    accesses: 0,
    thinkMs: 0,
    assertsHeld: true,
    api: random.pick(['run', 'acquire']),
    renewalFraction: 0,
    jobPeriodMs: 0,
    maxHoldMs: undefined,
  }))
}

function toContended(task: TaskPlan, { random, contended }: Crowd): TaskPlan {
  const primitive = contended === 'write' && random.chance(0.6) ? 'read' : contended
  return { ...task, primitive, permits: random.pick([1, random.integer(1, CAPACITY)]) }
}

function createClients({ processes }: Plan, count: number): ProcessPlan[] {
  const lastStream = Math.max(...processes.map(({ stream }) => stream))
  return Array.from({ length: count }, (_, index) => ({
    ...processes[index % processes.length]!,
    name: `c${index + 1}`,
    stream: lastStream + index + 1,
    lanes: [],
  }))
}
