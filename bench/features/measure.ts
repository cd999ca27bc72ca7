/** Measures one feature on one server: holdfast, its first release and a peer, in turns. */

import { type Feature, getSizes, type Prepare } from '../../test/harness/costs/feature.ts'
import { type FeatureName, FEATURES } from '../../test/harness/costs/features.ts'
import {
  type Costs,
  getLeastCosts,
  measureCpuMs,
  sampleCosts,
} from '../../test/harness/costs/sample-costs.ts'
import type { MeteredServer } from '../../test/harness/costs/servers.ts'
import {
  type Build,
  CURRENT_BUILD,
  Stage,
  type StageOptions,
} from '../../test/harness/costs/stage.ts'
import { Testbed } from '../../test/harness/costs/testbed.ts'
import { bounded } from '../lib/rounds.ts'
import type { Peer } from './peers.ts'
import type { FeatureResult } from './results.ts'

interface Setup {
  readonly server: MeteredServer
  readonly release: Build
  readonly peer: Peer | undefined
  /** The time in which the JIT compiler works on a call, before its first size. */
  readonly warmUpMs: number
  readonly isQuick: boolean
}

/** One contestant's turn, on clients of its own. */
type Turn = (
  feature: Pick<Feature, 'kind' | 'prepare'>,
  options: StageOptions,
) => Promise<readonly Costs[]>

const TURN_MS = 40
/** An operation with more requests is slow, and its counts vary little, so two samples suffice. */
const MANY_REQUESTS = 200

/**
 * The CPU time of a call needs turns without the meter, which runs in this process too. The larger
 * sizes get only the first two turns.
 */
const TURNS: Readonly<Record<NonNullable<Feature['kind']> | 'call', readonly Turn[]>> = {
  call: [count(4), time(TURN_MS), time(TURN_MS), time(TURN_MS)],
  process: [count(1), count(1), count(1)],
  period: [averagePeriods],
}

export async function measureFeature(name: FeatureName, setup: Setup): Promise<FeatureResult> {
  const { server, release, peer, warmUpMs, isQuick } = setup
  const feature = FEATURES[name]
  const { kind = 'call', prepare } = feature
  const contestants: { name: string; prepare: Prepare; build: Build; costs: Costs[] }[] = [
    { name: 'holdfast', prepare, build: CURRENT_BUILD, costs: [] },
    { name: 'release', prepare, build: release, costs: [] },
  ]
  if (peer)
    contestants.push({ name: peer.title, prepare: peer.prepare, build: CURRENT_BUILD, costs: [] })
  const sizes = isQuick ? [feature.usualSize] : getSizes(feature)
  for (const size of sizes) {
    const warmUp = kind === 'call' ? [time(warmUpMs)] : []
    const isThorough = size === feature.usualSize && !isQuick
    const turns = isThorough ? [...warmUp, ...TURNS[kind]] : TURNS[kind].slice(0, 2)
    const samples = contestants.map((): Costs[] => [])
    const testbed = new Testbed(server)
    try {
      await feature.fill?.(testbed, size)
      for (const turn of turns)
        for (const [index, { prepare, build }] of contestants.entries())
          samples[index]!.push(
            ...(await bounded(turn({ ...feature, prepare }, { testbed, size, build }))),
          )
    } finally {
      await testbed.end()
    }
    for (const [index, { costs }] of contestants.entries())
      costs.push(round(getLeastCosts(samples[index]!)))
  }
  return {
    feature: name,
    sizes,
    contestants: contestants.map(({ name, costs }) => ({ name, costs })),
  }
}

/** Counts the costs of up to `limit` operations. */
function count(limit: number): Turn {
  return async (feature, options) => {
    const samples: Costs[] = []
    for await (const costs of sampleCosts(feature, options)) {
      samples.push(costs)
      const isSlow = (costs.requests ?? 0) > MANY_REQUESTS
      if (samples.length === limit || (isSlow && samples.length === 2)) break
    }
    return samples
  }
}

/** Returns the mean of several periods, because their costs depend on which replica wins a race. */
async function averagePeriods(...[feature, options]: Parameters<Turn>): ReturnType<Turn> {
  // Many jobs even each other out, but their first period may include the start of the replicas.
  if (options.size > 1) return count(2)(feature, options)
  const samples = await count(4)(feature, options)
  const getMean = (unit: keyof Costs): number =>
    samples.reduce((sum, costs) => sum + (costs[unit] ?? 0), 0) / samples.length
  return [{ requests: Math.round(getMean('requests')), cpuMs: getMean('cpuMs') }]
}

/** Repeats the operation on a direct connection, and returns its mean CPU time. */
function time(ms: number): Turn {
  return async ({ prepare }, options) => {
    await using stage = new Stage(options, options.testbed.server.url)
    const operation = await prepare(stage)
    const runOnce = async (): Promise<number> => {
      await operation.before?.()
      return measureCpuMs(operation)
    }
    // The first operation also connects.
    await runOnce()
    let [totalMs, runCount] = [0, 0]
    for (const endAt = performance.now() + ms; performance.now() < endAt; runCount += 1)
      totalMs += await runOnce()
    return [{ cpuMs: totalMs / runCount }]
  }
}

function round(costs: Costs): Costs {
  return costs.cpuMs === undefined ? costs : { ...costs, cpuMs: Number(costs.cpuMs.toPrecision(3)) }
}
