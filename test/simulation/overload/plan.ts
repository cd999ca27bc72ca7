/**
 * Generates plans in which calls for one lock arrive faster than it can serve them, for many waits
 * in a row. The overload then ends, and the clients go on. Servers and faults are those of the swarm
 * plans.
 */

import { DRIFT, type FaultPlan, type Plan, type ProcessPlan, type TaskPlan } from '../plan.ts'
import { Random } from '../random.ts'
import { chooseFaultKinds, generateFaults } from '../swarm/faults.ts'
import { CALM_START_MS, RELIABLE } from '../swarm/plan.ts'
import { SWARM_CAS, SWARM_ETCD, SWARM_MEMORY } from '../swarm/servers.ts'
import type { Swarm, SwarmServer } from '../swarm/swarm.ts'

const STREAM_ID = 14_000
const SERVERS = [SWARM_MEMORY, SWARM_CAS, SWARM_ETCD]
const NAME = 'a'
/** No write conflict or backlog uses up a lease of this length. See outcomes.ts. */
const LEASE_ROUND_TRIPS = 100
/** The load of each rare kind of caller, as a share of the lock's capacity. */
const RARE_LOAD = 0.1

type Patience = Pick<TaskPlan, 'waitMs' | 'abortAfterMs' | 'omitsWait' | 'omitsSignal'>
type CallerKind = (patienceMs: number, random: Random) => Patience

const toWait = (waitMs: number): Patience => ({
  waitMs,
  abortAfterMs: undefined,
  omitsSignal: true,
})
const toSignal = (abortAfterMs?: number): Patience => ({
  waitMs: Infinity,
  abortAfterMs,
  omitsWait: true,
})

/** These callers cause the overload. */
const COMMON_CALLERS = {
  wait: toWait,
  signal: toSignal,
  'wait-and-signal': (ms, random) => ({ waitMs: ms, abortAfterMs: ms * random.pick([0.8, 1.2]) }),
} satisfies Record<string, CallerKind>

/** These must stay rare, or those that outlast the others would use up the lock's capacity. */
const RARE_CALLERS = {
  patient: () => ({ ...toSignal(), omitsSignal: true }),
  'long-wait': (ms, random) => toWait(ms * random.between(2, 10)),
  'idle-signal': () => toSignal(),
  'wait-and-idle-signal': (ms, random) => ({
    waitMs: ms * random.pick([1, 5]),
    abortAfterMs: undefined,
  }),
  'late-signal': (ms, random) => toSignal(ms * random.between(2, 10)),
  'early-signal': (ms, random) => toSignal(ms * random.next()),
} satisfies Record<string, CallerKind>

interface Load {
  readonly lock: 'mutex' | 'semaphore' | 'read-write' | 'multi-lock'
  readonly commonCallers: readonly (keyof typeof COMMON_CALLERS)[]
  readonly rareCallers: readonly (keyof typeof RARE_CALLERS)[]
  /** About how long the lock needs for one call. */
  readonly serviceMs: number
  /** When a common caller gives up. */
  readonly patienceMs: number
  readonly timesCapacity: number
  readonly durationMs: number
  /** Whether the last callers release at once, so that the queue drains while skipped ones wait. */
  readonly endsAbruptly: boolean
}

export function generateOverloadPlan(seed: number): Plan {
  const server = SERVERS[seed % SERVERS.length]!
  // The base plans also choose by the remainder of their seed.
  const base = server.generateBasePlan(Math.floor(seed / SERVERS.length))
  const random = new Random(seed, STREAM_ID)
  const roundTripMs = 2 * (base.network.delayMs + base.network.jitterMs)
  const load = generateLoad(seed, random, roundTripMs)
  const features = new Set(chooseFaults(random, server, base))
  const isCalm = features.has('calm')
  const swarm: Swarm = {
    random,
    features,
    base,
    names: [NAME],
    ttlMs: Math.max(base.processes[0]!.lanes[0]![0]!.ttlMs, LEASE_ROUND_TRIPS * roundTripMs),
    roundTripMs,
    faultsUntilMs: isCalm ? 0 : load.durationMs,
  }
  const processes = generateProcesses(swarm, load)
  // That bound only holds under the faults of the base plan.
  const { removalNoticeMs: _, ...allowance } = base.allowance
  const healMs = Math.max(allowance.healMs, processes[0]!.requestTimeoutMs)
  return {
    seed,
    features: [load.lock, ...load.commonCallers, ...load.rareCallers, ...features],
    crowd: `${load.timesCapacity} times the capacity`,
    hasLoad: true,
    faultsUntilMs: swarm.faultsUntilMs,
    server: base.server,
    allowance: { ...allowance, healMs: isCalm ? 0 : healMs },
    network: features.has('lossy') ? base.network : { ...base.network, ...RELIABLE },
    processes,
    faults: isCalm ? [] : spreadFaults(swarm, server, processes),
  }
}

function generateLoad(seed: number, random: Random, roundTripMs: number): Load {
  // With the longest holds, a skipped caller can outlast the client's own timeouts.
  const serviceMs = roundTripMs * random.pick([4, 4, 10, 50])
  const patienceMs = serviceMs * random.between(8, 16)
  return {
    lock: random.pick(['mutex', 'mutex', 'semaphore', 'read-write', 'multi-lock']),
    commonCallers: random.pick([
      ['wait'],
      ['signal'],
      ['signal'],
      ['wait', 'signal', 'wait-and-signal'],
    ]),
    rareCallers: random.subset(Object.keys(RARE_CALLERS) as Load['rareCallers'], 0.6),
    serviceMs,
    patienceMs,
    timesCapacity: random.pick([2, 3, 4, 6]),
    durationMs: patienceMs * random.between(5, 8),
    endsAbruptly: new Random(seed, STREAM_ID, 1).chance(0.5),
  }
}

function chooseFaults(random: Random, server: SwarmServer, base: Plan): string[] {
  // Only calls without faults are checked for their order.
  if (random.chance(0.5)) return ['calm']
  if (server === SWARM_MEMORY && random.chance(0.25)) return ['forget']
  // After a jump of the server's clock, the clients' clocks must not drift for this long.
  const serverKinds = server.listFaultKinds(new Set(), base).filter((kind) => kind !== 'clock')
  return chooseFaultKinds(random, new Set(), serverKinds)
}

/** Spreads the faults over the whole overload. Those of a swarm plan come early. */
function spreadFaults(
  swarm: Swarm,
  server: SwarmServer,
  processes: readonly ProcessPlan[],
): FaultPlan[] {
  const { random, features, faultsUntilMs } = swarm
  // Holders notice a data loss within the grace period only if no other fault delays them.
  if (features.has('forget'))
    return [{ kind: 'forget', node: 0, atMs: random.between(0, faultsUntilMs) }]
  return generateFaults(swarm, server, processes).map((fault) =>
    fault.kind === 'message'
      ? { ...fault, messageNumber: fault.messageNumber * random.integer(1, 10) }
      : { ...fault, atMs: random.between(0, faultsUntilMs) },
  )
}

function generateProcesses(swarm: Swarm, load: Load): ProcessPlan[] {
  const { random, features, base, ttlMs } = swarm
  const clientCount = random.pick([2, 2, 3, random.integer(4, 10)])
  // The first clients get most of the calls.
  const callsByClient = Map.groupBy(generateArrivals(random, load), () =>
    Math.floor(clientCount * random.next() ** 2),
  )
  return Array.from({ length: clientCount }, (_, index): ProcessPlan => {
    const name = `p${index + 1}`
    const createTask = (gapMs: number): TaskPlan => generateTask(swarm, load, name, gapMs)
    return {
      name,
      stream: index + 1,
      startAtMs: features.has('calm') ? CALM_START_MS : 0,
      drift: random.pick([-DRIFT, DRIFT]),
      claimTimeoutMs: ttlMs * random.pick([0.5, 1]),
      waiterTtlMs: ttlMs,
      // As with the defaults, a waiter polls more often than this, so only an outage is silent.
      requestTimeoutMs: Math.max(base.processes[0]!.requestTimeoutMs, ttlMs),
      waiterSlotsPerName: random.pick([1, 2, 4, 4, 8, 8, 32]),
      bursts: [{ afterMs: 0, tasks: (callsByClient.get(index) ?? []).map(createTask) }],
      lanes: [[createTask(load.durationMs + load.patienceMs * random.between(0, 4))]],
      sendsBatches: random.chance(0.5),
    }
  })
}

/** Returns the times of the calls: a Poisson process, which stops or falls below the capacity. */
function generateArrivals(random: Random, load: Load): number[] {
  const { serviceMs, patienceMs, timesCapacity, durationMs } = load
  const untilMs = durationMs + patienceMs * random.pick([0, 3])
  const times: number[] = []
  for (let atMs = 0; atMs < untilMs;) {
    times.push(atMs)
    const meanGapMs = serviceMs / (atMs < durationMs ? timesCapacity : 0.5)
    atMs -= meanGapMs * Math.log(1 - random.next())
  }
  return times
}

function generateTask(swarm: Swarm, load: Load, process: string, gapMs: number): TaskPlan {
  const { random, ttlMs } = swarm
  const isRare = random.chance((load.rareCallers.length * RARE_LOAD) / load.timesCapacity)
  const createPatience: CallerKind = isRare
    ? RARE_CALLERS[random.pick(load.rareCallers)]
    : COMMON_CALLERS[random.pick(load.commonCallers)]
  const isQuick = load.endsAbruptly && gapMs > load.durationMs - load.patienceMs
  const task: TaskPlan = {
    ...createPatience(load.patienceMs, random),
    gapMs,
    primitive: 'mutex',
    name: NAME,
    permits: 1,
    ttlMs,
    marginMs: 0.03 * ttlMs,
    holdMs: (isQuick ? 0 : load.serviceMs) * random.between(0.5, 1.2),
    accesses: 0,
    thinkMs: 0,
    assertsHeld: true,
    api: random.pick(['run', 'acquire']),
    renewalFraction: 0,
    jobPeriodMs: 0,
    maxHoldMs: undefined,
  }
  switch (load.lock) {
    case 'mutex':
      return task
    // About two callers hold a semaphore at a time.
    case 'semaphore':
      return {
        ...task,
        primitive: 'semaphore',
        permits: random.pick([1, 1, 2]),
        holdMs: 2 * task.holdMs,
      }
    case 'read-write':
      return { ...task, primitive: random.pick(['read', 'write', 'write']) }
    // The overloaded name is the first one, or follows a name that is mostly free.
    case 'multi-lock': {
      const names = random.pick([
        undefined,
        [NAME, `z-${process}`],
        [`0-${process}-${random.integer(1, 20)}`, NAME],
      ])
      return names ? { ...task, names } : task
    }
  }
}
