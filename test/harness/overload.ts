/** Offers one name more calls than it can serve, from several replicas, in simulated time. */

import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { Backend, Command } from '../../src/contract.ts'
import type { AcquireOptions } from '../../src/core/request/options.ts'
import { getErrorCode } from '../../src/errors/error-info.ts'
import type { Locks } from '../../src/locks.ts'
import {
  type SimulatedRuntime,
  type SimulatedTime,
  simulatedTime,
} from '../../src/testing/simulated.ts'
import { connect, type TestOptions } from './connect.ts'

export const WAIT_MS = 2000
const ONE_WAY_MS = 2.5
const WORK_MS = 20
const EQUAL_TURNS = [0, 1, 2]
/** The first timeouts are a transient, so the measurement starts after them. */
const WARM_UP_MS = WAIT_MS + 500
const MEASURED_MS = 3000

/** Runs `work` under a lock. `index` numbers the calls. */
export type LockCall = (
  locks: Locks,
  options: AcquireOptions,
  work: () => Promise<void>,
  index: number,
) => Promise<void>

export interface OverloadResult {
  /** The served calls, as a share of those that the lock serves if no caller gives up. */
  readonly goodputShare: number
  /** The served calls of each replica. */
  readonly servedCounts: readonly number[]
  /** The calls that were served after a later call of their replica had already finished. */
  readonly overtakenCount: number
  /** How long each of the failed calls took. */
  readonly failedAfterMs: readonly number[]
  /** For each replica. */
  readonly inspectsPerSecond: number
}

interface Load {
  readonly timesCapacity: number
  readonly givesUpBy: 'wait' | 'signal'
  /** When the callers give up. Defaults to `WAIT_MS`. */
  readonly waitMs?: number
  readonly options?: AcquireOptions
  /** The replicas that get the calls, in turns. One that is listed twice gets twice the calls. */
  readonly turns?: readonly number[]
  readonly warmUpMs?: number
  readonly measuredMs?: number
}

export interface Replicas {
  readonly time: SimulatedTime
  readonly runtime: SimulatedRuntime
  readonly replicas: readonly Locks[]
  /** The commands of all replicas. */
  readonly commands: Command[]
  /** The work of one call under the lock. */
  readonly work: () => Promise<void>
  /** `AbortSignal.timeout`, in simulated time. Its reason is `'timeout'`. */
  readonly timeout: (ms: number) => AbortSignal
}

export async function overload(call: LockCall, load: Load): Promise<OverloadResult> {
  const callsPerMs = await measureCapacity(call)
  const { waitMs = WAIT_MS } = load
  const { turns = EQUAL_TURNS, warmUpMs = WARM_UP_MS, measuredMs = MEASURED_MS } = load
  const { time, runtime, replicas, work, commands, timeout } = createReplicas(new Set(turns).size)
  const lastFinished = replicas.map(() => -1)
  const servedCounts = replicas.map(() => 0)
  let overtakenCount = 0
  const failedAfterMs: number[] = []
  const createDeadline = (): AcquireOptions =>
    load.givesUpBy === 'wait' ? { wait: waitMs } : { signal: timeout(waitMs) }
  const arrive = (index: number): void => {
    const startedAt = runtime.monotonicMs()
    // Calls are spread in turns, as by a load balancer. Random spreading would act like jitter.
    const replica = turns[index % turns.length]!
    const serve = async (): Promise<void> => {
      servedCounts[replica]! += 1
      if (lastFinished[replica]! > index) overtakenCount += 1
      await work()
      lastFinished[replica] = index
    }
    const options = { ...createDeadline(), ...load.options }
    void call(replicas[replica]!, options, serve, index).catch((error: unknown) => {
      if (error !== 'timeout' && getErrorCode(error) !== 'LOCK_BUSY') throw error
      failedAfterMs.push(runtime.monotonicMs() - startedAt)
    })
    const gapMs = -Math.log(1 - runtime.random()) / (callsPerMs * load.timesCapacity)
    runtime.after(gapMs, () => arrive(index + 1))
  }
  arrive(0)
  await time.advance(warmUpMs)
  servedCounts.fill(0)
  commands.length = 0
  await time.advance(measuredMs)
  const inspectCount = commands.filter(({ op }) => op === 'inspect').length
  return {
    goodputShare: servedCounts.reduce((sum, count) => sum + count) / measuredMs / callsPerMs,
    servedCounts,
    overtakenCount,
    failedAfterMs,
    inspectsPerSecond: (1000 * inspectCount) / measuredMs / replicas.length,
  }
}

/** Returns the calls per millisecond that the lock serves if no caller gives up. */
async function measureCapacity(call: LockCall): Promise<number> {
  const { time, runtime, replicas, work } = createReplicas(EQUAL_TURNS.length)
  const startedAt = runtime.monotonicMs()
  const calls: Promise<void>[] = []
  for (let index = 0; index < 240; index += 1) {
    calls.push(call(replicas[index % replicas.length]!, {}, work, index))
    await time.advance(1)
  }
  await time.runUntilSettled(Promise.all(calls))
  return calls.length / (runtime.monotonicMs() - startedAt)
}

/** Connects replicas to one backend in memory, with a round trip of 5 ms. */
export function createReplicas(count: number, options: TestOptions = {}): Replicas {
  const time = simulatedTime()
  const backend = memoryBackend({ clocks: time.runtime() })
  const runtime = time.runtime()
  const sleep = (ms: number): Promise<void> =>
    new Promise((resolve) => void runtime.after(ms, resolve))
  const commands: Command[] = []
  /** Delays commands, replies and events. A handover waits for all three. */
  const createLink = (): Backend => ({
    kind: backend.kind,
    execute(batch) {
      commands.push(...batch)
      const replies = sleep(ONE_WAY_MS)
        .then(() => Promise.all(backend.execute(batch)))
        .then((results) => sleep(ONE_WAY_MS).then(() => results))
      return batch.map(async (_, index) => (await replies)[index]!)
    },
    subscribe: (listener) =>
      backend.subscribe((event) => void runtime.after(ONE_WAY_MS, () => listener(event))),
    list: (prefixes, maxWaiters) => backend.list(prefixes, maxWaiters),
    diagnose: () => backend.diagnose(),
    close: () => backend.close(),
  })
  // Long waits are the purpose here, so their warnings say nothing.
  const logger = { warn(): void {}, debug(): void {} }
  const replicas = Array.from({ length: count }, () =>
    connect(createLink(), { runtime: time.runtime(), logger, ...options }),
  )
  const timeout = (ms: number): AbortSignal => {
    const controller = new AbortController()
    runtime.after(ms, () => controller.abort('timeout'))
    return controller.signal
  }
  return { time, runtime, replicas, commands, timeout, work: () => sleep(WORK_MS) }
}
