/**
 * Tells the trace of a waiter which holders block it. Only sampled traces run this code.
 *
 * A waiter is not notified of hand-overs ahead of it, so it reads the holders: when it is queued,
 * and again each time its wait has doubled. The number of reads is logarithmic in the wait, and a
 * holder that accounts for more than half of a long wait is always found. The waiters of one
 * client share these reads.
 */

import type { QueueSnapshot } from '../../contract.ts'
import type { TimerHandle, TimerQueue } from '../../runtime/timer-queue.ts'
import type { LockTrace } from '../request/lock-trace.ts'
import { readTraceparent } from '../request/owner-metadata.ts'

const MIN_INTERVAL_MS = 50
/** Bounds the links of a writer behind many readers. The oldest holders come first. */
const MAX_BLOCKERS_PER_SAMPLE = 8

interface SampledWaiter {
  readonly options: { readonly name: string }
  /** 0 while the waiter is in the local queue. */
  readonly fencingToken: number
  readonly waitedMs: number
}

/** Starts sampling. Cancel the returned timer when the wait ends. */
export function sampleBlockers(
  waiter: SampledWaiter,
  lookUpHolders: () => Promise<QueueSnapshot | null>,
  trace: LockTrace,
  timers: TimerQueue<'timeout'>,
): TimerHandle {
  let isStopped = false
  let timer: TimerHandle | undefined
  const sample = async (): Promise<void> => {
    // A failed read only costs a link. The waiter's own commands report the outage.
    const snapshot = await lookUpHolders().catch(() => null)
    if (isStopped) return
    const delayMs = Math.max(MIN_INTERVAL_MS, waiter.waitedMs)
    timer = timers.scheduleAfter(delayMs, () => void sample())
    const holders = snapshot?.holders.slice(0, MAX_BLOCKERS_PER_SAMPLE) ?? []
    for (const { fencingToken, metadata } of holders) {
      // The waiter may have been granted the lock already, together with readers behind it.
      const isAhead = waiter.fencingToken === 0 || fencingToken < waiter.fencingToken
      const traceparent = isAhead ? readTraceparent(metadata) : undefined
      if (traceparent) trace.onBlocked({ lockName: waiter.options.name, traceparent, fencingToken })
    }
  }
  void sample()
  return {
    cancel() {
      isStopped = true
      timer?.cancel()
    },
  }
}
