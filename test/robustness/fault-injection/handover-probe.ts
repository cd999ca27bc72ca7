/**
 * Times handovers to each worker between faults, for `checkers/handover.ts`.
 *
 * Each worker has a lock of its own for this, outside the workloads and the history. Another worker
 * holds it, and releases it just after the owner has queued, when the next poll is furthest away.
 */

import { hostNow, sleep } from '../../harness/clocks/host-clock.ts'
import { classifyHandovers } from '../../harness/history/checkers/handover.ts'
import type { TimedHandover } from '../../harness/history/history.ts'
import { WorkerExitedError } from '../../harness/processes/worker-process.ts'
import type { Worker, WorkerPool } from './worker-pool.ts'

/** A new waiter reads its queue once more after it has subscribed, which is no notification. */
const SUBSCRIBE_MS = 30
/** The limit for a worker whose handovers keep failing. Other checkers report the failures. */
const TIMEOUT_MS = 60_000

/**
 * Records handovers until each worker has recovered, or has run out of time.
 *
 * @param injections - The number of faults so far.
 * @returns Whether the handovers to some worker stayed slow.
 */
export async function probeHandovers(pool: WorkerPool, faultCount: number): Promise<boolean> {
  const { workers } = pool
  const results = await Promise.all(
    workers.map(async (waiter, index) => {
      const holder = workers[(index + 1) % workers.length]!
      // Outside the prefix, because the test would wait for those of killed workers to expire.
      const name = `handover/${pool.prefix}${waiter.name}`
      const handovers: TimedHandover[] = []
      const timeoutAt = hostNow() + TIMEOUT_MS
      await waiter.call('unpark')
      while (classifyHandovers(handovers) === 'undecided' && hostNow() < timeoutAt) {
        const times = await timeHandover(name, holder, waiter)
        if (!times) continue
        handovers.push({
          kind: 'handover',
          process: waiter.name,
          at: hostNow(),
          faultCount,
          ...times,
        })
      }
      await waiter.call('park', { name })
      pool.record(handovers)
      return classifyHandovers(handovers)
    }),
  )
  return results.includes('slow')
}

async function timeHandover(
  name: string,
  holder: Worker,
  waiter: Worker,
): Promise<Pick<TimedHandover, 'latencyMs' | 'roundTripMs'> | undefined> {
  try {
    await holder.call('probeEnqueue', { name })
    await holder.call('probeAwaitGrant', { name })
    await waiter.call('probeEnqueue', { name })
    await sleep(SUBSCRIBE_MS)
    await holder.call('probeRelease', { name })
    const releasedAt = hostNow()
    await waiter.call('probeAwaitGrant', { name })
    const grantedAt = hostNow()
    await waiter.call('probeRelease', { name })
    return { latencyMs: grantedAt - releasedAt, roundTripMs: hostNow() - grantedAt }
  } catch (error) {
    if (error instanceof WorkerExitedError) throw error
    // The last fault can still fail an acquisition. That is no sample, and the caller tries again.
    for (const worker of [holder, waiter]) await worker.call('probeRelease', { name })
    await sleep(100)
    return undefined
  }
}
