/** Runs the operation of a feature, and counts its costs. */

import { RoundTripMeter } from '../proxies/round-trip-meter.ts'
import type { Feature, Operation } from './feature.ts'
import { Stage, type StageOptions } from './stage.ts'

/** The costs of one operation. A cost that could not be measured is absent. */
export interface Costs {
  /** Those that follow one another, until the caller has the result. */
  readonly roundTrips?: number
  /** As the server counts them, including those that follow in the background. */
  readonly requests?: number
  readonly cpuMs?: number
}

/**
 * Yields the costs of one operation after another. The first ones also open connections and fill
 * caches, and a busy machine adds polls, so use the least of each cost.
 */
export async function* sampleCosts(
  { kind, prepare }: Pick<Feature, 'kind' | 'prepare'>,
  options: StageOptions,
): AsyncGenerator<Costs, never> {
  const { server } = options.testbed
  await using stack = new AsyncDisposableStack()
  const meter = stack.adopt(await RoundTripMeter.start(server.url), (each) => each.end())
  // No caller waits for the work of a period. Without the meter, its CPU time is the client's alone.
  const stage = stack.use(new Stage(options, kind === 'period' ? server.url : meter.url))
  const operation = await prepare(stage)
  for (;;) {
    await operation.before?.()
    await meter.waitUntilIdle()
    let costs: Costs = {}
    const requests = await server.countRequests(async () => {
      const before = { roundTrips: meter.roundTrips, childCpuMs: stage.childCpuMs }
      const cpuMs = await measureCpuMs(operation)
      const roundTrips = meter.roundTrips - before.roundTrips
      if (kind === 'period') costs = { cpuMs }
      else if (kind === 'process')
        costs = { roundTrips, cpuMs: stage.childCpuMs - before.childCpuMs }
      else costs = { roundTrips }
      if (kind !== 'period') await meter.waitUntilIdle()
    })
    yield { ...costs, requests }
  }
}

/** Runs an operation, and returns the CPU time of this thread. */
export async function measureCpuMs(operation: Operation): Promise<number> {
  const before = process.threadCpuUsage()
  await operation.run()
  const { user, system } = process.threadCpuUsage(before)
  return (user + system) / 1000
}

/** Returns the least of each cost. */
export function getLeastCosts(samples: readonly Costs[]): Costs {
  const least = (['roundTrips', 'requests', 'cpuMs'] as const).flatMap((unit) => {
    const values = samples.flatMap((sample) => sample[unit] ?? [])
    return values.length > 0 ? [[unit, Math.min(...values)]] : []
  })
  return Object.fromEntries(least) as Costs
}
