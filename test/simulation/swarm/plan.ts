/**
 * Generates short plans in which most features are off and the others are frequent. Features
 * suppress each other, so a plan with all of them misses bugs: a busy queue is never empty, and a
 * crashed process sends no late message. See Groce et al., "Swarm Testing" (ISSTA 2012).
 */

import { DRIFT, type Plan, type ProcessPlan } from '../plan.ts'
import { Random } from '../random.ts'
import { chooseFaultKinds, generateFaults } from './faults.ts'
import { withRemovals } from './removals.ts'
import { type Swarm, type SwarmServer, uses } from './swarm.ts'
import {
  chooseWorkloads,
  generateOperations,
  generateTask,
  LOCK_OPERATIONS,
  TASK_OPTIONS,
} from './tasks.ts'

const STREAM_ID = 8000
/** The share of plans that have each of these features. */
const FEATURE_RATES = {
  /** No faults, so that every error and every lost lease is a violation. */
  calm: 0.08,
  /** Faults are aimed at messages in flight. See aim.ts. */
  aimed: 0.55,
  /** One process, because some bugs need an empty queue. */
  solo: 0.12,
  /** Concurrent callers share a client. */
  lanes: 0.35,
  /** Only one caller of a client waits on the server for each name. */
  'local-queue': 0.15,
  telemetry: 0.15,
  'two-names': 0.35,
  'default-timeouts': 0.15,
}
/**
 * Features that find bugs only in combination, which chance alone would rarely produce. Some plans
 * get one of these in addition to their own.
 */
const COMBINATIONS = [
  // Waits end in the middle of contended requests, and no fault excuses an error.
  ['calm', 'short-wait', 'together', 'lanes'],
  // A late copy of a request finds an empty queue, while its owner still relies on the original.
  ['late-copy', 'solo', 'long-hold'],
  // A fault hits one call of a client, whose other calls go on.
  ['aimed', 'lanes', 'two-names'],
]
const COMBINATION_RATE = 0.3
const OPTION_RATE = 0.35
const OPERATION_RATE = 0.12
const DEFAULT_TIMEOUTS = { claimTimeoutMs: 1500, waiterTtlMs: 120_000, requestTimeoutMs: 5000 }
export const RELIABLE = {
  tailRate: 0,
  tailMs: 0,
  lossRate: 0,
  duplicateRate: 0,
  wakeLossRate: 0,
} as const
/** Even without faults, `getHealedAt` counts the first 100 ms as faulty. */
export const CALM_START_MS = 101

export function generateSwarmPlan(server: SwarmServer, seed: number): Plan {
  const swarm = createSwarm(server, seed)
  const { random, features, base, faultsUntilMs } = swarm
  const processes = Array.from(
    { length: features.has('solo') ? 1 : random.integer(2, 3) },
    (_, index) => generateProcess(swarm, index + 1),
  )
  const operations = generateOperations(
    swarm,
    processes.flatMap(({ lanes }) => lanes.flat()),
  )
  if (operations.length > 0)
    processes.push({ ...generateProcess(swarm, processes.length + 1), lanes: [operations] })
  // That bound only holds under the faults of the base plan.
  const { removalNoticeMs: _, ...allowance } = base.allowance
  const plan: Plan = {
    seed,
    features: [...features],
    faultsUntilMs,
    server: base.server.kind === 'etcd' ? base.server : { ...base.server, drift: drawDrift(swarm) },
    allowance: features.has('calm') ? { ...allowance, healMs: 0 } : allowance,
    network: features.has('lossy') ? base.network : { ...base.network, ...RELIABLE },
    processes,
    faults: features.has('calm') ? [] : generateFaults(swarm, server, processes),
  }
  return withRemovals(server.adaptPlan?.(plan, swarm) ?? plan, swarm.roundTripMs)
}

function createSwarm(server: SwarmServer, seed: number): Swarm {
  const base = server.generateBasePlan(seed)
  const random = new Random(seed, STREAM_ID)
  const features = new Set([
    ...chooseWorkloads(random),
    ...random.subset([...TASK_OPTIONS, ...(server.options ?? [])], OPTION_RATE),
    ...random.subset(LOCK_OPERATIONS, OPERATION_RATE),
    ...(random.chance(COMBINATION_RATE) ? random.pick(COMBINATIONS) : []),
  ])
  for (const [feature, rate] of Object.entries(FEATURE_RATES))
    if (random.chance(rate)) features.add(feature)
  if (!features.has('calm'))
    for (const kind of chooseFaultKinds(random, features, server.listFaultKinds(features, base)))
      features.add(kind)

  const roundTripMs = 2 * (base.network.delayMs + base.network.jitterMs)
  const baseTtlMs = base.processes[0]!.lanes[0]![0]!.ttlMs
  const ttlMs = features.has('default-timeouts') ? 5000 : Math.max(baseTtlMs, 20 * roundTripMs)
  const faultsUntilMs = features.has('calm') ? 0 : ttlMs * random.between(1.5, 3)
  const names = features.has('two-names') ? ['a', 'b'] : ['a']
  return { random, features, base, names, ttlMs, roundTripMs, faultsUntilMs }
}

function generateProcess(swarm: Swarm, stream: number): ProcessPlan {
  const { random, features, base, ttlMs, roundTripMs } = swarm
  const spreadMs = features.has('together') ? 0 : 1000
  const shortTimeouts = {
    claimTimeoutMs: ttlMs * random.pick([0.5, 1]),
    waiterTtlMs: 3 * ttlMs,
    requestTimeoutMs: Math.max(base.processes[0]!.requestTimeoutMs, 10 * roundTripMs),
  }
  return {
    name: `p${stream}`,
    stream,
    startAtMs: features.has('calm') ? CALM_START_MS + random.between(0, spreadMs) : 0,
    drift: drawDrift(swarm),
    ...(features.has('default-timeouts') ? DEFAULT_TIMEOUTS : shortTimeouts),
    lanes: Array.from({ length: uses(swarm, 'lanes') ? random.integer(2, 3) : 1 }, () =>
      Array.from({ length: random.integer(1, 2) }, () => generateTask(swarm)),
    ),
    waiterSlotsPerName: features.has('local-queue') ? 1 : undefined,
    sendsBatches: random.chance(0.5),
  }
}

/** After a jump of the server's clock, leases depend on wall clocks, whose drift time-scale.ts sets. */
function drawDrift({ random, features }: Swarm): number {
  return features.has('clock') ? 0 : random.pick([-DRIFT, DRIFT])
}
