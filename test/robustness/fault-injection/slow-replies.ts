/**
 * The `slow-replies` fault: the server answers every request of every worker, but late. Its delays
 * are relative to the request timeout, whereas those of `slow-network` are a fraction of a lease.
 */

import { REQUEST_TIMEOUT_MS } from '../../../src/contract.ts'
import { sleep } from '../../harness/clocks/host-clock.ts'
import type { History } from '../../harness/history/history.ts'
import { pick } from '../../harness/random.ts'
import { type Fault, type FaultContext, whileHolding } from './nemesis.ts'

/** After this much silence, a client suspects that its connection is dead. */
const SILENCE_THRESHOLD_MS = REQUEST_TIMEOUT_MS / 4

type Range = readonly [min: number, max: number]

// The delays, as fractions of the request timeout.
const BELOW_THRESHOLD: Range = [0.05, 0.24]
const ABOVE_THRESHOLD: readonly Range[] = [
  // Two round trips fit into the timeout.
  [0.28, 0.4],
  // The reply arrives in time, but the set-up of a new connection may not.
  [0.4, 0.8],
  // The reply races the timeout.
  [0.9, 1.1],
]

/** The workloads' leases expire before a slow reply arrives. These can be granted and renewed. */
const LONG_TTL_MS = 2 * REQUEST_TIMEOUT_MS
/** No workload uses this lock, so only slow replies can delay its acquisition. */
const FREE_NAME = 'slow'

export interface SlowPhase {
  readonly delayMs: number
  readonly durationMs: number
  /** Must be called once, as soon as the replies are slow. */
  readonly onSlow?: () => void
}

/**
 * Creates the fault. Each injection has one phase below the client's threshold and one above it.
 *
 * @param runPhase - Delays the replies to all workers, and heals that at the end of the phase.
 */
export function createSlowReplies<P>(
  runPhase: (context: FaultContext<P>, phase: SlowPhase) => Promise<void>,
): Fault<P> {
  return {
    name: 'slow-replies',
    description:
      'all replies are slow, first below and then above a quarter of the request timeout',
    inject: async (context) => {
      const { pool, random } = context
      const drawDelayMs = ([min, max]: Range): number =>
        Math.round(REQUEST_TIMEOUT_MS * (min + (max - min) * random()))
      const [holder, ...contenders] = pool.pickWorkers(random, pool.workers.length)
      let sections: Promise<unknown> | undefined
      const contend = (): void => {
        // The test reports a worker that has crashed when it next waits for progress.
        sections = Promise.allSettled(
          contenders.map(async (worker) => {
            await worker.call('startAcquire', { name: pool.prefix + FREE_NAME, ttlMs: LONG_TTL_MS })
            await worker.call('finishSection')
          }),
        )
      }
      const runPhases = async (): Promise<void> => {
        const shortDelayMs = drawDelayMs(BELOW_THRESHOLD)
        await runPhase(context, { delayMs: shortDelayMs, durationMs: 2 * shortDelayMs })
        const delayMs = drawDelayMs(pick(random, ABOVE_THRESHOLD))
        await runPhase(context, { delayMs, durationMs: 1.1 * REQUEST_TIMEOUT_MS, onSlow: contend })
      }
      await whileHolding(context, runPhases, { worker: holder, ttlMs: LONG_TTL_MS })
      await sections
    },
    hasEffect: wasFreeLockSlow,
  }
}

export const SLOW_REPLIES: Fault = {
  ...createSlowReplies(async ({ pool }, { delayMs, durationMs, onSlow }) => {
    for (const worker of pool.workers) pool.delayReplies(worker, delayMs)
    onSlow?.()
    await sleep(durationMs)
    for (const worker of pool.workers) pool.heal(worker)
  }),
  requires: 'proxy',
}

function wasFreeLockSlow({ holds }: History): boolean {
  return [...holds.values()].some(({ invoked, granted, failed }) => {
    const outcome = granted ?? failed
    if (invoked?.name !== FREE_NAME || !outcome) return false
    return outcome.at - invoked.at > SILENCE_THRESHOLD_MS
  })
}
