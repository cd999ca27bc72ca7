/**
 * A forced release. The server retains the holder's request, so that the holder can stop before the
 * next one starts. The holder's release ends that retention: see `core/lease/retention.ts`.
 */

import type { ClientServices } from '../core/client-services.ts'
import { endRetention, findRetained, type RetainedRef } from '../core/lease/retention.ts'
import { isDetachedOwner } from '../core/request/owner-info.ts'
import { decodeOwnerInfo } from '../core/request/owner-metadata.ts'
import { afterDespiteFakeTimers, sleepDespiteFakeTimers } from '../runtime/runtime.ts'

const MIN_POLL_INTERVAL_MS = 10
const MAX_POLL_INTERVAL_MS = 250

/** Removes a request, and waits until it no longer blocks the queue. Returns whether it existed. */
export async function forceRelease(
  client: ClientServices,
  lockName: string,
  ref: RetainedRef,
): Promise<boolean> {
  const retainMs = client.backend.policy.timeToStopMs
  const command = { op: 'forceRelease', ...ref, retainMs } as const
  if (!(await client.retrier.send(command, { priority: 'urgent', lockName }))) return false
  // The server expires the retention too, but its clock may be faked or padded for clock skew.
  if (retainMs > 0 && !(await waitForRelease(client, ref, retainMs)))
    await endRetention(client.dispatcher, ref)
  return true
}

/** Returns whether the retention has ended within `limitMs`. */
async function waitForRelease(
  { dispatcher, timing: { runtime } }: ClientServices,
  ref: RetainedRef,
  limitMs: number,
): Promise<boolean> {
  const { promise, resolve } = Promise.withResolvers<boolean>()
  let isWaiting = true
  const poll = async (): Promise<void> => {
    for (let sleepMs = MIN_POLL_INTERVAL_MS; isWaiting; sleepMs *= 2) {
      try {
        const retained = await findRetained(dispatcher, ref)
        if (!retained) return resolve(true)
        // A detached lease has no signal, so its holder would not stop.
        if (isDetachedOwner(decodeOwnerInfo(retained.metadata))) return resolve(false)
      } catch {
        // The removal was confirmed, and its retention ends by itself during an outage too.
      }
      await sleepDespiteFakeTimers(runtime, Math.min(sleepMs, MAX_POLL_INTERVAL_MS))
    }
  }
  const limit = afterDespiteFakeTimers(runtime, limitMs, () => resolve(false))
  void poll()
  const hasEnded = await promise.finally(runtime.stayAlive())
  isWaiting = false
  limit.cancel()
  return hasEnded
}
