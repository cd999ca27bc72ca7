/**
 * Times handovers to each worker between faults, for `checkers/handover.ts`.
 *
 * Each worker has a lock of its own for this, outside the workloads and the history. Another worker
 * holds it, and releases it just after the owner has queued, when the next poll is furthest away.
 */
import { classifyHandovers } from '../../harness/history/checkers/handover.ts'
import type { TimedHandover } from '../../harness/history/history.ts'
import { hostNow, sleep } from '../../harness/clocks/host-clock.ts'
import { WorkerExitedError } from '../../harness/processes/worker-process.ts'
import type { Hand, Workers } from './workers.ts'

/** A new waiter reads its queue once more after it has subscribed, which is no notification. */
const SUBSCRIBE_MS = 30
/** The limit for a worker whose handovers keep failing. Other checkers report the failures. */
const TIMEOUT_MS = 60_000

/**
 * Records handovers until each worker has recovered, or has run out of time.
 *
 * @param strikes - The number of faults so far.
 * @returns Whether the handovers to some worker stayed slow.
 */
export async function probeHandovers(workers: Workers, faultCount: number): Promise<boolean> {
  const { hands } = workers
  const results = await Promise.all(
    hands.map(async (waiter, index) => {
      const holder = hands[(index + 1) % hands.length]!
      // Outside the prefix, because the trial would wait for those of killed workers to expire.
      const name = `handover/${workers.prefix}${waiter.name}`
      const handovers: TimedHandover[] = []
      const timeoutAt = hostNow() + TIMEOUT_MS
      await waiter.does('unpark')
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
      await waiter.does('park', { name })
      workers.record(handovers)
      return classifyHandovers(handovers)
    }),
  )
  return results.includes('slow')
}

async function timeHandover(
  name: string,
  holder: Hand,
  waiter: Hand,
): Promise<Pick<TimedHandover, 'latencyMs' | 'roundTripMs'> | undefined> {
  try {
    await holder.does('probeEnqueue', { name })
    await holder.does('probeAwaitGrant', { name })
    await waiter.does('probeEnqueue', { name })
    await sleep(SUBSCRIBE_MS)
    await holder.does('probeRelease', { name })
    const releasedAt = hostNow()
    await waiter.does('probeAwaitGrant', { name })
    const grantedAt = hostNow()
    await waiter.does('probeRelease', { name })
    return { latencyMs: grantedAt - releasedAt, roundTripMs: hostNow() - grantedAt }
  } catch (error) {
    if (error instanceof WorkerExitedError) throw error
    // The last fault can still fail an acquisition. That is no sample, and the caller tries again.
    for (const hand of [holder, waiter]) await hand.does('probeRelease', { name })
    await sleep(100)
    return undefined
  }
}
