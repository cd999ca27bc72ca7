/**
 * A forced release. The server retains the holder's request, so that the holder can stop before the
 * next one starts. The holder's release ends that retention: see `core/lease/retention.ts`.
 */

import type { ClientServices } from '../core/client-services.ts'
import { endRetention, findRetained, type RetainedRef } from '../core/lease/retention.ts'
import { isDetachedOwner } from '../core/request/owner-info.ts'
import { decodeOwnerInfo } from '../core/request/owner-metadata.ts'
import { sleepDespiteFakeTimers } from '../runtime/runtime.ts'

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

/**
 * Returns whether the retention has ended within `limitMs`. Adds up its sleeps, because fake timers
 * stop every clock.
 */
async function waitForRelease(
  { dispatcher, timing: { runtime } }: ClientServices,
  ref: RetainedRef,
  limitMs: number,
): Promise<boolean> {
  for (let sleptMs = 0; sleptMs < limitMs;) {
    let sleepMs = limitMs - sleptMs
    try {
      const retained = await findRetained(dispatcher, ref)
      if (!retained) return true
      // A detached lease has no signal, so its holder would not stop.
      if (isDetachedOwner(decodeOwnerInfo(retained.metadata))) return false
      sleepMs = Math.min(sleepMs, MIN_POLL_INTERVAL_MS + sleptMs, MAX_POLL_INTERVAL_MS)
    } catch {
      // The removal was confirmed, and its retention ends by itself during an outage too.
    }
    await sleepDespiteFakeTimers(runtime, sleepMs).finally(runtime.stayAlive())
    sleptMs += sleepMs
  }
  return false
}
