/**
 * Force-releases a holder or waiter, and records who did it. Each audit record is stored as a lock
 * request in a dedicated queue and retained (kept after its release) for a minute, so backends need
 * no extra command for auditing.
 */
import { MAX_CAPACITY } from '../contract.ts'
import { addMs } from '../runtime/instant.ts'
import { inspectQueue } from '../core/inspect.ts'
import type { Client } from '../core/client.ts'
import type { OwnerInfo } from '../core/request/owner-info.ts'
import { decodeOwnerInfo } from '../core/request/owner-info.ts'

const AUDIT_QUEUE = 'force-release:'
const AUDIT_RETENTION_MS = 60_000

/** Removes the request with this fencing token, and returns whether it existed. */
export function forceRelease(
  client: Client,
  name: string,
  queue: string,
  fencingToken: bigint,
): Promise<boolean> {
  const { dispatcher, releaser, retrier, timing, shutdown } = client
  if (shutdown.isClosed) return shutdown.rejectClosed(name)
  const sharedRequest = {
    weight: 1,
    capacity: MAX_CAPACITY,
    // It never has to wait, but a try would be held back behind the release of an earlier record.
    blocking: true,
    ttlMs: AUDIT_RETENTION_MS,
    waiterTtlMs: AUDIT_RETENTION_MS,
  }
  const metadata = client.metadataEncoder.encode(
    { label: undefined, ttlMs: AUDIT_RETENTION_MS, renewalTtlMs: undefined },
    { forceReleaseTarget: `${fencingToken} ${queue}` },
  )
  return retrier.run({ queueName: queue, lockName: name }, (attempt) => {
    // Each attempt has its own record, because an owner token must not be used after its release.
    const ref = { name: AUDIT_QUEUE, ownerToken: timing.runtime.token() }
    // Send three commands in one batch: the `acquire` that writes the audit record, the `release`
    // that retains it, and `forceRelease`. They have the same priority, so they stay in order. Only
    // the last is awaited, so the force release proceeds even if the audit write fails or waits for
    // an unavailable replica.
    const options = { ...attempt, priority: 'urgent', lockName: name } as const
    dispatcher
      .send({ op: 'acquire', request: { ...ref, ...sharedRequest, metadata } }, options)
      .catch(() => {})
    // Release the audit record with `retainMs`, which keeps it in its queue for that long even if
    // this process exits.
    void releaser.release(
      { op: 'release', ref, retainMs: AUDIT_RETENTION_MS },
      addMs(timing.clock.now(), AUDIT_RETENTION_MS),
    )
    return dispatcher.send(
      { op: 'forceRelease', name: queue, fencingToken: Number(fencingToken) },
      options,
    )
  })
}

/** Returns the audit records of the force releases in the last minute. */
export async function listForceReleases(
  client: Client,
): Promise<{ owner: Partial<OwnerInfo>; fencingToken: string; queue: string }[]> {
  const snapshot = await inspectQueue(client, AUDIT_QUEUE, AUDIT_QUEUE)
  return (snapshot?.holders ?? []).map(({ metadata }) => {
    const { forceReleaseTarget, ...owner } = decodeOwnerInfo(metadata)
    const [, fencingToken = '', queue = ''] = /^(\d+) (.*)$/.exec(String(forceReleaseTarget)) ?? []
    return { owner, fencingToken, queue }
  })
}
