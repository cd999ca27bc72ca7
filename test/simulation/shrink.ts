/**
 * Shrinks a plan for as long as it still fails: fewer faults, processes and tasks, and a more
 * reliable network.
 */

import type { Event } from '../harness/history/history.ts'
import type { Library } from './library.ts'
import type { Plan, ProcessPlan } from './plan.ts'
import { runPlan, type RunResult } from './run.ts'

/** The time limit for shrinking. The smallest schedule found by then is small enough to read. */
const SHRINK_TIMEOUT_MS = 60_000

export async function shrink(plan: Plan, library: Library): Promise<RunResult> {
  const until = performance.now() + SHRINK_TIMEOUT_MS
  const failedChecker = (await runPlan(plan, library)).violations[0]?.checker
  const fails = async (candidate: Plan): Promise<boolean> =>
    (await runPlan(candidate, library)).violations.some(({ checker }) => checker === failedChecker)
  let smallest = plan
  for (let changed = true; changed;) {
    changed = false
    for (const candidate of generateSmallerPlans(smallest)) {
      if (performance.now() > until) break
      if (!(await fails(candidate))) continue
      smallest = candidate
      changed = true
      break
    }
  }
  return runPlan(smallest, library, { trace: true })
}

function* generateSmallerPlans(plan: Plan): Generator<Plan> {
  const { processes, faults, network, knobs = [], daily, restarts } = plan
  if (daily) {
    for (const steps of without(daily.steps)) yield { ...plan, daily: { ...daily, steps } }
    return
  }
  if (restarts) {
    for (const steps of without(restarts.steps)) yield { ...plan, restarts: { ...restarts, steps } }
    return
  }
  if (processes.length > 1)
    for (const remaining of without(processes)) yield { ...plan, processes: remaining }
  for (const remaining of without(faults)) yield { ...plan, faults: remaining }
  for (const fewer of [...halve(knobs), ...without(knobs)]) yield { ...plan, knobs: fewer }
  for (const key of [
    'lossRate',
    'duplicateRate',
    'tailRate',
    'wakeLossRate',
    'wakeLateRate',
    'wakeMisdeliveryRate',
  ] as const) {
    if (network[key] > 0) yield { ...plan, network: { ...network, [key]: 0 } }
  }
  for (const [index, process] of processes.entries()) {
    for (const smallerProcess of withFewerTasks(process))
      yield { ...plan, processes: processes.with(index, smallerProcess) }
  }
}

function* withFewerTasks(process: ProcessPlan): Generator<ProcessPlan> {
  const { bursts = [] } = process
  for (const remaining of without(bursts)) yield { ...process, bursts: remaining }
  for (const [index, burst] of bursts.entries())
    for (const tasks of [...halve(burst.tasks), ...without(burst.tasks)])
      yield { ...process, bursts: bursts.with(index, { ...burst, tasks }) }
  for (const [index, lane] of process.lanes.entries()) {
    // Remove tasks from the end, so that the others run as before. Try half of them first.
    for (const count of new Set([Math.floor(lane.length / 2), lane.length - 1]))
      if (count > 0) yield { ...process, lanes: process.lanes.with(index, lane.slice(0, count)) }
    for (const remaining of without(lane))
      yield { ...process, lanes: process.lanes.with(index, remaining) }
  }
}

function halve<T>(items: readonly T[]): T[][] {
  const middle = Math.floor(items.length / 2)
  return middle < 2 ? [] : [items.slice(0, middle), items.slice(middle)]
}

function* without<T>(items: readonly T[]): Generator<T[]> {
  for (const index of items.keys()) yield items.filter((_, otherIndex) => otherIndex !== index)
}

/** Formats all events in chronological order, one per line. */
export function formatReport({ plan, events, traceLines, violations }: RunResult): string {
  const allLines = [...events.map(formatEvent), ...traceLines]
  const sorted = allLines.toSorted((a, b) => Number.parseFloat(a) - Number.parseFloat(b))
  const jobPlan = plan.daily ?? plan.restarts
  return [
    `seed ${plan.seed}, shrunk to ${plan.processes.length} processes and ${plan.faults.length} faults:`,
    ...(plan.features ? [`  features: ${plan.features.join(', ')}`] : []),
    ...plan.processes.flatMap(({ name, maxInFlight, waiterSlotsPerName }) =>
      plan.hasLoad ? `  ${JSON.stringify({ name, maxInFlight, waiterSlotsPerName })}` : [],
    ),
    ...(jobPlan ? [`  ${JSON.stringify({ ...jobPlan, steps: undefined })}`] : []),
    ...(plan.crowd ? [`  crowd: ${plan.crowd}`] : []),
    ...(plan.knobs ?? []).map(({ file, name, value }) => `  ${file}: ${name} = ${value}`),
    ...plan.faults.map((fault) => `  ${JSON.stringify(fault)}`),
    ...sorted,
    ...violations.map(({ checker, text }) => `${checker}: ${text}`),
  ].join('\n')
}

function formatEvent({ at, process, kind, ...rest }: Event): string {
  const parts = Object.entries(rest).map(
    ([key, value]) => `${key} ${typeof value === 'number' ? +value.toFixed(2) : value}`,
  )
  return `${at.toFixed(2)} ${process}: ${kind.toUpperCase()} ${parts.join(', ')}`
}
