/** Generates swarm plans for Redis. */

import { generateSingleServerPlan } from '../memory/plan.ts'
import {
  DRIFT,
  type FaultPlan,
  type Plan,
  type ProcessPlan,
  type TaskPlan,
  type TimeAllowance,
  type TimedFault,
} from '../plan.ts'
import { Random } from '../random.ts'
import { generateSwarmPlan } from '../swarm/plan.ts'
import { drawMs, hasJobs, type Swarm, type SwarmServer } from '../swarm/swarm.ts'
import { generateTask } from '../swarm/tasks.ts'

/** The backend's timeout of WAIT. */
const WAIT_TIMEOUT_MS = 1000
/** How long waiters leave a plain key to other libraries, plus a poll. */
const PLAIN_KEY_GAP_MS = 400
/** How long waiters back off after a data loss. */
const GRACE_PERIOD_MS = 2000
const RETRY_STREAM_ID = 8130
const TAKEOVER_STREAM_ID = 8131

const SWARM_REDIS: SwarmServer = {
  generateBasePlan: generateSingleServerPlan,
  messageKinds: ['acquire', 'renew', 'release', 'read'],
  options: ['replicas', 'plain-keys'],
  listFaultKinds,
  generateFault,
  adaptPlan,
}

export function generateRedisPlan(seed: number): Plan {
  return generateSwarmPlan(SWARM_REDIS, seed)
}

function listFaultKinds(features: ReadonlySet<string>): string[] {
  // A plain key expires by the server's clock alone.
  const frequent = [features.has('plain-keys') ? 'foreign' : 'clock']
  if (features.has('replicas')) frequent.push('replica-stall')
  // A job may run again if a failover loses its record.
  if (features.has('replicas') || !hasJobs(features)) frequent.push('failover')
  return ['reset', ...frequent, ...frequent, ...frequent]
}

function generateFault(kind: string, swarm: Swarm): TimedFault {
  const { random, names, faultsUntilMs } = swarm
  switch (kind) {
    case 'foreign':
      return { kind, atMs: 0, name: random.pick(names), forMs: 1 + drawMs(swarm) }
    case 'replica-stall':
      return { kind, atMs: 0, forMs: drawMs(swarm) + random.pick([0, WAIT_TIMEOUT_MS]) }
    case 'failover': {
      const lagMs = random.chance(0.3) ? faultsUntilMs : drawMs(swarm)
      return { kind, atMs: 0, lagMs, downMs: random.pick([0, drawMs(swarm)]) }
    }
    default:
      return { kind: 'reset', atMs: 0 }
  }
}

function adaptPlan(base: Plan, swarm: Swarm): Plan {
  const { features, random } = swarm
  const jumping = features.has('clock') && random.chance(0.4) ? withJumpInLease(base, swarm) : base
  const plan = withRestartsAndNewClient(jumping, swarm)
  return {
    ...plan,
    server: {
      kind: 'redis',
      drift: features.has('clock') ? 0 : random.pick([-DRIFT, DRIFT]),
      replicas: features.has('replicas') ? 1 : 0,
      hasPlainKeys: features.has('plain-keys'),
    },
    allowance: computeAllowance(swarm),
    faults: [...generateFailoverAfterRetry(plan, swarm), ...plan.faults],
    processes: plan.processes.map((process) => ({
      ...process,
      lanes: process.lanes.map((lane) => lane.map((task) => adaptTask(task, swarm))),
    })),
  }
}

function adaptTask(task: TaskPlan, { features }: Swarm): TaskPlan {
  // With `plainKeys`, a read lock is a configuration error.
  if (features.has('plain-keys') && task.primitive === 'read')
    return { ...task, primitive: 'write' }
  return task
}

/**
 * Adds a long detached lease with short renewals, and makes the server's clock skip a part of it.
 * The two clocks of the lease then disagree although it has expired by neither, which a random jump
 * rarely achieves.
 */
function withJumpInLease(plan: Plan, swarm: Swarm): Plan {
  const { random } = swarm
  const ttlMs = 4 * swarm.ttlMs
  const tokenCalls = [0.3, 0.6, 0.95].map((maxAge) => ({
    afterMs: ttlMs * random.between(maxAge - 0.1, maxAge),
    op: 'renew' as const,
    ttlMs: ttlMs / 8,
    caller: random.integer(0, 2),
  }))
  const template = generateTask({ ...swarm, ttlMs, features: new Set(['detached']) })
  const lane = [{ ...template, gapMs: 0, tokenCalls }]
  const atMs = random.between(0, swarm.ttlMs)
  const jump = { kind: 'clock', atMs, byMs: ttlMs * random.between(0.2, 0.8) } as const
  return {
    ...plan,
    processes: plan.processes.map((process, index) =>
      index === 0 ? { ...process, lanes: [...process.lanes, lane] } : process,
    ),
    faults: plan.faults.map((fault) => (fault.kind === 'clock' ? jump : fault)),
  }
}

/** Turns some failovers into restarts without data, and adds a new client. */
function withRestartsAndNewClient(plan: Plan, swarm: Swarm): Plan {
  const { features } = swarm
  if (!features.has('failover')) return plan
  const random = new Random(plan.seed, TAKEOVER_STREAM_ID)
  // A job may run again if a restart loses its record.
  const restartRate = hasJobs(features) ? 0 : random.pick([0, 0, 0.5, 1])
  const faults = plan.faults.map((fault): FaultPlan => {
    if (fault.kind !== 'failover' || !random.chance(restartRate)) return fault
    const { lagMs: _, ...crash } = fault
    return { ...crash, kind: 'restart' }
  })
  return withNewClient({ ...plan, faults }, { ...swarm, random })
}

/**
 * Starts another client right after a restart or a failover. It has never seen the old server, and
 * races the holders to the new one. Often it wants the lock of a long lease, whose holder renews
 * and retries rarely.
 */
function withNewClient(plan: Plan, swarm: Swarm): Plan {
  const { random, roundTripMs, ttlMs } = swarm
  const takeover = plan.faults.find((fault) => 'downMs' in fault && !fault.aim)
  if (!takeover || !('downMs' in takeover)) return plan
  const upAt = Math.min(takeover.atMs + takeover.downMs, plan.faultsUntilMs)
  const createProcess = (offset: number, startAtMs: number, task: TaskPlan): ProcessPlan => {
    const stream = plan.processes.length + offset
    const lanes = [[{ ...task, gapMs: 0 }]]
    return { ...plan.processes[0]!, name: `p${stream}`, stream, startAtMs, lanes }
  }
  const hasLongLease = random.chance(0.5)
  const task = generateTask(hasLongLease ? { ...swarm, features: new Set(['mutex']) } : swarm)
  const startAtMs = upAt + random.between(0, random.pick([roundTripMs, ttlMs]))
  const longLease = { ...task, ttlMs: 10_000, marginMs: 1000, holdMs: upAt + GRACE_PERIOD_MS }
  const added = [
    createProcess(1, startAtMs, task),
    ...(hasLongLease ? [createProcess(2, 0, longLease)] : []),
  ]
  return { ...plan, processes: [...plan.processes, ...added] }
}

/**
 * Loses a command and its immediate resend, and fails over soon after the retry. Independent faults
 * rarely hit a client that has just recovered.
 */
function generateFailoverAfterRetry({ seed, processes }: Plan, swarm: Swarm): FaultPlan[] {
  const random = new Random(seed, RETRY_STREAM_ID)
  if (!swarm.features.has('failover') || !random.chance(0.3)) return []
  const op = random.weighted({ acquire: 1, renew: 1, release: 4 })
  const losses = processes.flatMap(({ name: process }) =>
    [1, 2].map((messageNumber): FaultPlan => {
      const effect = random.weighted({ 'lose-request': 2, 'lose-reply': 1 })
      return { kind: 'message', process, op, messageNumber, effect, ms: 0 }
    }),
  )
  const aim = { target: op, messageNumber: 3, offsetMs: random.between(0, swarm.ttlMs / 3) }
  const failover = generateFault('failover', { ...swarm, random })
  return [...losses, { ...failover, atMs: swarm.faultsUntilMs, aim }]
}

function computeAllowance({ features, roundTripMs, ttlMs }: Swarm): TimeAllowance {
  const hasPlainKeys = features.has('plain-keys')
  // An abandoned plain key blocks the holder of the queue for up to the longest lease.
  const healMs = GRACE_PERIOD_MS + (hasPlainKeys ? 6 * ttlMs : 0)
  return {
    healMs: features.has('calm') ? 0 : healMs,
    claimTimeoutMs: GRACE_PERIOD_MS,
    noticeMs: 2 * roundTripMs + (hasPlainKeys ? PLAIN_KEY_GAP_MS : 0),
    // The handshake, INFO, and two scripts that each may wait for a WAIT and get a NOSCRIPT.
    requestRoundTrips: 8,
    releaseRoundTrips: 8,
    releaseMs: 0,
    // A waiter polls for a plain key.
    wakeupMs: hasPlainKeys ? undefined : 8 * roundTripMs,
  }
}
