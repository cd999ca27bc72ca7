/**
 * Gives a plan its time scale, so that schedules cross the real thresholds of the library:
 *
 * | time     | thresholds |
 * |----------|------------|
 * | seconds  | idle caches and streams, backoff limits, slow-acquire reports, plain keys' first TTL |
 * | a minute | Redis forgets a free lock; CAS clock estimates, release replays, long holds |
 * | minutes  | the waiter TTL, tombstones, the polls of a job and its tolerance of clock skew |
 * | an hour  | Redis deletes an expired detached lease; from 36 min, microseconds overflow an int32 |
 * | days     | Redis and CAS stores delete abandoned queues; Redis leaves its fast path |
 * | weeks    | the history of a job expires; milliseconds overflow an int32 |
 *
 * Idle time costs nothing to simulate, but a holder or waiter polls every second. So under leases
 * of more than minutes, the processes hibernate: like serverless functions, they are paused for
 * most of the time, and wake up several times per lease.
 */

import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../src/util/time-units.ts'
import { drawKnobs, TIME_KNOBS } from './knobs.ts'
import {
  DRIFT,
  type FaultPlan,
  getHealedAt,
  MAX_MESSAGE_DELAY_MS,
  type Plan,
  type ProcessPlan,
  type TaskPlan,
} from './plan.ts'
import { Random } from './random.ts'

const STREAM_ID = 11_000
/** Most races need no long times, and short schedules are the cheapest way to find them. */
const SCALE_WEIGHTS = { short: 77, shrunk: 5, idle: 6, stretched: 3, hibernating: 9 }
/** More than 2^32 ms. A renewal for several times as long is still within the library's limit. */
const MAX_SPAN_MS = 55 * DAY_MS
const MAX_STRETCHED_TTL_MS = 2 * MINUTE_MS
/** Limits the cost of a plan with long times. */
const TASKS_PER_LANE = 2
const JOB_PERIODS_MS = [10_000, MINUTE_MS, 10 * MINUTE_MS, HOUR_MS, 6 * HOUR_MS, DAY_MS]

export function withTimeScale(plan: Plan): Plan {
  // The fuzzer of the lock table has no processes, and draws a scale for each sequence.
  if (plan.processes.length === 0) return plan
  const random = new Random(plan.seed, STREAM_ID)
  return withJobClocks(withDriftInJump(applyScale(plan, random), random))
}

/** Draws a time from `minMs` to weeks. Half are above an hour, where keys start to expire. */
export function drawSpanMs(random: Random, minMs: number): number {
  return drawLogUniform(random, random.pick([minMs, minMs, HOUR_MS, DAY_MS]), MAX_SPAN_MS)
}

function drawLogUniform(random: Random, low: number, high: number): number {
  return low * (high / low) ** random.next()
}

function applyScale(plan: Plan, random: Random): Plan {
  const scale = random.weighted(SCALE_WEIGHTS)
  if (scale === 'short') return plan
  if (scale === 'shrunk')
    return { ...plan, knobs: [...(plan.knobs ?? []), ...drawKnobs(random, TIME_KNOBS, 0.7)] }
  // Bursts are timed in round trips. Only a running holder notices a data loss in time.
  const hasFixedTimes =
    plan.processes.some(({ bursts }) => bursts) || plan.faults.some(({ kind }) => kind === 'forget')
  if (scale === 'idle' || hasFixedTimes) return withLateTasks(plan, plan, random)

  const ttlMs = Math.max(...listLaneTasks(plan).map((task) => task.ttlMs))
  // A plan without faults promises that no process pauses.
  if (scale === 'stretched' || plan.faultsUntilMs === 0)
    return stretch(plan, Math.ceil(drawLogUniform(random, 2, MAX_STRETCHED_TTL_MS / ttlMs)), random)
  const factor = Math.ceil(drawSpanMs(random, MAX_STRETCHED_TTL_MS) / ttlMs)
  return withLateTasks(withHibernation(stretch(plan, factor, random), factor), plan, random)
}

/** Makes each lane repeat its first task of `original`, after the faults and an idle gap. */
function withLateTasks(plan: Plan, original: Plan, random: Random): Plan {
  const notBeforeMs = getHealedAt(plan) + drawSpanMs(random, 1000)
  const processes = plan.processes.map((process, index): ProcessPlan => {
    if (process.exit) return process
    const lanes = process.lanes.map((lane, laneIndex) => {
      const [task] = original.processes[index]!.lanes[laneIndex]!
      // A job keeps its calendar.
      return task ? [...lane, { ...task, jobPeriodMs: lane[0]!.jobPeriodMs, notBeforeMs }] : lane
    })
    return { ...process, lanes }
  })
  return { ...plan, processes }
}

/** Multiplies the times of the workload and the faults. Latency and request timeouts remain. */
function stretch(plan: Plan, factor: number, random: Random): Plan {
  const hasDefaultMargin = random.chance(0.5)
  const processes = plan.processes.map((process): ProcessPlan => ({
    ...multiply(process, factor, ['startAtMs', 'waiterTtlMs', 'claimTimeoutMs']),
    lanes: process.lanes.map((lane) =>
      lane.slice(0, TASKS_PER_LANE).map((task) => stretchTask(task, factor, hasDefaultMargin)),
    ),
  }))
  // The guarantees cover a jump of the server's clock until it deletes keys.
  const hasShortRetention =
    plan.server.kind === 'redis' && listLaneTasks(plan).some(({ tokenCalls }) => tokenCalls)
  const maxJumpMs = 0.95 * (hasShortRetention ? HOUR_MS : DAY_MS)
  return {
    ...multiply(plan, factor, ['faultsUntilMs']),
    allowance: multiply(plan.allowance, factor, ['healMs', 'claimTimeoutMs']),
    processes,
    faults: plan.faults.map((fault) => stretchFault(fault, factor, maxJumpMs)),
  }
}

function stretchTask(task: TaskPlan, factor: number, hasDefaultMargin: boolean): TaskPlan {
  const { inner, tokenCalls, jobPeriodMs } = task
  const stretched = multiply(task, factor, [
    'gapMs',
    'ttlMs',
    'marginMs',
    'waitMs',
    'abortAfterMs',
    'holdMs',
    'thinkMs',
    'maxHoldMs',
    'schedulesForMs',
  ])
  return {
    ...stretched,
    jobPeriodMs: JOB_PERIODS_MS.findLast((ms) => ms <= jobPeriodMs * factor) ?? jobPeriodMs,
    ...(hasDefaultMargin && { hasDefaultMargin, marginMs: Math.max(100, stretched.ttlMs / 10) }),
    ...(inner && { inner: stretchTask(inner, factor, hasDefaultMargin) }),
    ...(tokenCalls && {
      tokenCalls: tokenCalls.map((call) => multiply(call, factor, ['afterMs', 'ttlMs'])),
    }),
  }
}

function stretchFault(fault: FaultPlan, factor: number, maxJumpMs: number): FaultPlan {
  if (fault.kind === 'message')
    return { ...fault, ms: Math.min(fault.ms * factor, MAX_MESSAGE_DELAY_MS) }
  // The parity of the time selects the request that `evict` removes.
  const atMs = 2 * Math.floor(fault.atMs / 2) * factor + (fault.atMs % 2)
  switch (fault.kind) {
    case 'clock':
    case 'jump':
      return { ...fault, atMs, byMs: clamp(fault.byMs * factor, maxJumpMs) }
    // A frozen member delays its messages.
    case 'freeze':
      return { ...fault, atMs, forMs: Math.min(fault.forMs * factor, MAX_MESSAGE_DELAY_MS) }
    default:
      return { ...multiply(fault, factor, ['forMs', 'restartAfterMs', 'downMs', 'lagMs']), atMs }
  }
}

/** Hibernation is a fault, so the plan heals only when all of its long leases must have ended. */
function withHibernation(plan: Plan, factor: number): Plan {
  const tasks = listLaneTasks(plan)
  const workMs = tasks.reduce(
    (sum, task) => sum + task.gapMs + task.holdMs + (task.schedulesForMs ?? 0) + 8 * task.ttlMs,
    // An idle client's timer ticks until the next renewal of its last waiter would have been due.
    Math.max(...plan.processes.map(({ waiterTtlMs }) => waiterTtlMs)),
  )
  // A pause does not count toward a `wait`.
  const restoreWait = (task: TaskPlan): TaskPlan => ({
    ...task,
    waitMs: task.waitMs / factor,
    ...(task.inner && { inner: restoreWait(task.inner) }),
  })
  return {
    ...plan,
    hibernationMs: Math.min(...tasks.map(({ ttlMs }) => ttlMs)) / 2,
    allowance: { ...plan.allowance, healMs: plan.allowance.healMs + workMs },
    processes: plan.processes.map((process) => ({
      ...process,
      lanes: process.lanes.map((lane) => lane.map(restoreWait)),
    })),
  }
}

/**
 * Sets the drift that the generators leave at 0 if the server's clock jumps. A lease is then
 * measured from one wall clock to another, so they must stay within the margin until it has ended.
 */
function withDriftInJump(plan: Plan, random: Random): Plan {
  const tasks = listLaneTasks(plan).filter(({ notBeforeMs }) => notBeforeMs === undefined)
  // A detached lease has a margin of 3 %, and its renewals can be much shorter than the lease.
  const marginsMs = tasks.flatMap(({ marginMs, ttlMs, tokenCalls }) =>
    tokenCalls ? [{ ttlMs }, ...tokenCalls].map((call) => 3 * DRIFT * call.ttlMs) : marginMs,
  )
  const untilMs = plan.faultsUntilMs + 3 * Math.max(...tasks.map(({ ttlMs }) => ttlMs))
  const maxDrift = Math.min(DRIFT, (0.4 * Math.min(...marginsMs)) / untilMs)
  const withDrift = <T extends { readonly drift: number }>(clock: T): T =>
    clock.drift === 0 ? { ...clock, drift: random.pick([-maxDrift, maxDrift]) } : clock
  const server = plan.server.kind === 'etcd' ? plan.server : withDrift(plan.server)
  return { ...plan, server, processes: plan.processes.map(withDrift) }
}

/**
 * These jobs have no fixed time of day, so an occurrence may run again if the server's clock is set
 * back by five minutes. On etcd, it may if the clocks of replicas are that far apart.
 */
function withJobClocks(plan: Plan): Plan {
  const tasks = listLaneTasks(plan)
  if (tasks.every(({ jobPeriodMs }) => jobPeriodMs === 0)) return plan
  if (plan.server.kind !== 'etcd') {
    const maxSetbackMs =
      (4.9 * MINUTE_MS) / plan.faults.filter(({ kind }) => kind === 'clock').length
    const faults = plan.faults.map((fault) =>
      fault.kind === 'clock' ? { ...fault, byMs: Math.max(fault.byMs, -maxSetbackMs) } : fault,
    )
    return { ...plan, faults }
  }
  const endsAt = Math.max(getHealedAt(plan), ...tasks.map(({ notBeforeMs = 0 }) => notBeforeMs))
  const maxJumpMs = (2 * MINUTE_MS) / plan.faults.filter(({ kind }) => kind === 'jump').length
  const synchronize = <T extends { readonly drift: number }>(clock: T): T => ({
    ...clock,
    drift: clamp(clock.drift, MINUTE_MS / endsAt),
  })
  return {
    ...plan,
    server: { ...plan.server, members: plan.server.members.map(synchronize) },
    processes: plan.processes.map(synchronize),
    faults: plan.faults.map((fault) =>
      fault.kind === 'jump' ? { ...fault, byMs: clamp(fault.byMs, maxJumpMs) } : fault,
    ),
  }
}

function clamp(value: number, limit: number): number {
  return Math.max(-limit, Math.min(value, limit))
}

function listLaneTasks({ processes }: Plan): TaskPlan[] {
  return processes.flatMap(({ lanes }) => lanes.flat())
}

type KeyOfAny<T> = T extends unknown ? keyof T : never

/** Multiplies those of the fields that are set. */
function multiply<T extends object>(value: T, factor: number, keys: readonly KeyOfAny<T>[]): T {
  const products = keys.flatMap((key) => {
    const ms = value[key as keyof T]
    return typeof ms === 'number' ? [[key, ms * factor] as const] : []
  })
  return { ...value, ...Object.fromEntries(products) }
}
