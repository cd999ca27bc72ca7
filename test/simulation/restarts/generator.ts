/**
 * Generates a few occurrences of a job whose replicas and server restart: graceful shutdowns,
 * crashes and losses of data, between an operator's pauses, resumes and removals.
 */

import { MINUTE_MS } from '../../../src/util/time-units.ts'
import { generateSingleServerPlan } from '../memory/plan.ts'
import type { Plan } from '../plan.ts'
import { Random } from '../random.ts'
import { DEPLOYED_AT, MAX_RUN_MS, PERIOD_MS, type RestartPlan, type Step } from './plan.ts'

const STREAM_ID = 15_000
const OPTIONS = ['shutdowns', 'crashes', 'partitions', 'pauses', 'removals', 'flushes', 'rollbacks']
/** The calls of the operator do not overlap. */
const MIN_CALL_GAP_MS = 500

/** Generates a plan without the usual processes, so that it runs wherever a model does. */
export function generateRestartPlan(seed: number): Plan {
  const random = new Random(seed, STREAM_ID)
  const features = random.subset(OPTIONS, 0.5)
  const replicas = ['p1', 'p2', 'p3'].slice(0, random.integer(1, 3))
  const restarts: RestartPlan = {
    replicas,
    attempts: random.integer(1, 3),
    backoffMs: random.pick([1000, MINUTE_MS, MINUTE_MS]),
    failureRate: random.pick([0, 0.3, 0.8]),
    shutdownRate: features.includes('shutdowns') ? random.pick([0.3, 0.7, 1]) : 0,
    // The grace period of `close` is 5 s.
    maxStopMs: random.pick([0, 3000, 10_000]),
    maxDownMs: random.pick([100, 5000, MINUTE_MS]),
    lossEvent: random.pick(['new-server', 'resync', 'none'] as const),
    hasNotifications: random.chance(0.7),
    hasServerClock: random.chance(0.7),
    steps: generateSteps(random, features, replicas).toSorted((a, b) => a.at - b.at),
  }
  const plan = generateSingleServerPlan(seed)
  return { ...plan, processes: [], faults: [], features, restarts }
}

function generateSteps(
  random: Random,
  features: readonly string[],
  replicas: readonly string[],
): Step[] {
  const steps: Step[] = []
  const drawDelayMs = (): number =>
    random.between(0, random.pick([100, 3000, MAX_RUN_MS, 2 * MINUTE_MS, PERIOD_MS]))
  /** Draws a time shortly before or after an occurrence or another step. */
  const drawTime = (): number => {
    const isNearStep = steps.length > 0 && random.chance(0.5)
    const nearAt = isNearStep ? random.pick(steps).at : random.integer(1, 4) * PERIOD_MS
    return Math.max(DEPLOYED_AT + 1000, nearAt + random.pick([-1, 1, 1]) * drawDelayMs())
  }
  const repeat = (feature: string, generate: (at: number) => Step[]): void => {
    if (!features.includes(feature)) return
    for (let count = random.integer(1, 3); count > 0; count -= 1)
      steps.push(...generate(drawTime()))
  }

  let calledAt = Math.min(drawTime(), drawTime())
  const calls = [
    ...(features.includes('pauses') ? (['pauseJob', 'pauseJob', 'resumeJob'] as const) : []),
    ...(features.includes('removals') ? (['removeJob'] as const) : []),
  ]
  for (let count = calls.length * random.integer(1, 3); count > 0; count -= 1) {
    calledAt += MIN_CALL_GAP_MS + drawDelayMs()
    steps.push({ kind: random.pick(calls), at: calledAt })
  }
  // Only a process that is started after a loss knows nothing, and depends on the others.
  const drawReplacements = (at: number): Step[] =>
    random
      .subset(replicas, 0.3)
      .map((replica) => ({ kind: 'crash', at: at + drawDelayMs(), replica }))
  repeat('flushes', (at) => [{ kind: 'flush', at }, ...drawReplacements(at)])
  repeat('rollbacks', (at) => [
    { kind: 'snapshot', at: Math.min(drawTime(), at - 1) },
    { kind: 'rollback', at },
    ...drawReplacements(at),
  ])
  repeat('shutdowns', (at) => {
    const gapMs = drawDelayMs()
    return replicas.map((replica, index) => ({ kind: 'close', at: at + index * gapMs, replica }))
  })
  repeat('crashes', (at) => [{ kind: 'crash', at, replica: random.pick(replicas) }])
  repeat('partitions', (at) => [
    { kind: 'partition', at, replica: random.pick(replicas), forMs: drawDelayMs() },
  ])
  return steps
}
