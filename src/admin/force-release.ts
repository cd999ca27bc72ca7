/**
 * Force-releases a request, and records who did it. The audit records are retained requests in a
 * dedicated queue, so backends need no extra command for them.
 */
import { MAX_CAPACITY } from '../contract.ts'
import { inspectQueue } from './inspect.ts'
import type { ClientContext } from '../core/client-context.ts'
import type { OwnerInfo } from '../core/owner-info.ts'
import { decodeOwnerInfo } from '../core/owner-info.ts'

const AUDIT_QUEUE = 'force-release:'
const AUDIT_RETENTION_MS = 60_000

/** Removes the request with this fencing token, and returns whether it existed. */
export function forceRelease(
  context: ClientContext,
  name: string,
  queue: string,
  fencingToken: bigint,
): Promise<boolean> {
  const { dispatcher, runtime } = context
  const ref = { name: AUDIT_QUEUE, ownerToken: runtime.token() }
  const sharedRequest = {
    weight: 1,
    capacity: MAX_CAPACITY,
    blocking: false,
    ttlMs: AUDIT_RETENTION_MS,
    waiterTtlMs: AUDIT_RETENTION_MS,
  }
  const metadata = context.encodeMetadata(
    { label: undefined, ttlMs: AUDIT_RETENTION_MS, renewalTtlMs: undefined },
    { forceReleaseTarget: `${fencingToken} ${queue}` },
  )
  // The three commands are sent in one batch, the audit record first. The force release proceeds
  // even if the record fails, or waits for an unavailable replica.
  context
    .send(name, () =>
      dispatcher.send({ op: 'acquire', request: { ...ref, ...sharedRequest, metadata } }),
    )
    .catch(() => {})
  // Retain the record, so that it outlives this process.
  void context.release({ op: 'release', ref, retainMs: AUDIT_RETENTION_MS }, AUDIT_RETENTION_MS)
  return context.send(name, () =>
    dispatcher.send({ op: 'forceRelease', name: queue, fencingToken: Number(fencingToken) }),
  )
}

/** Returns the audit records of the force releases in the last minute. */
export async function listForceReleases(
  context: ClientContext,
): Promise<{ owner: Partial<OwnerInfo>; fencingToken: string; queue: string }[]> {
  const snapshot = await inspectQueue(context, AUDIT_QUEUE, AUDIT_QUEUE)
  return (snapshot?.holders ?? []).map(({ metadata }) => {
    const { forceReleaseTarget, ...owner } = decodeOwnerInfo(metadata)
    const [, fencingToken = '', queue = ''] = /^(\d+) (.*)$/.exec(String(forceReleaseTarget)) ?? []
    return { owner, fencingToken, queue }
  })
}
