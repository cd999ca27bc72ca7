/**
 * Cooperative release: asks the holders of a lock to release it when their work allows.
 *
 * Release requests are stored in a second queue, `release-request:<queue>`, so backends need no
 * extra command. Holders that listen for release requests poll that queue. Each release request
 * lists the fencing tokens that it targets, so that later holders ignore it.
 */
import type { RequestSnapshot, QueueSnapshot } from '../contract.ts'
import { MAX_CAPACITY } from '../contract.ts'
import { inspectQueue, pollQueueSnapshots } from './inspect.ts'
import type { ClientContext } from '../core/client-context.ts'
import { HOLDER_POLL_INTERVAL_MS } from '../core/client-context.ts'
import { decodeOwnerInfo, formatOwner } from '../core/owner-info.ts'

export const getReleaseRequestQueueName = (queue: string): string => `release-request:${queue}`

/**
 * Returns the release requests that target a holder. Each is identified by its own fencing token,
 * and comes with a description of the requester, if known.
 */
export function findReleaseRequests(
  snapshot: QueueSnapshot | null,
  fencingToken: number,
): (readonly [requestId: number, requester: string | undefined])[] {
  return (snapshot?.holders ?? []).flatMap((request) => {
    const { releaseTargets, ...owner } = decodeOwnerInfo(request.metadata)
    return String(releaseTargets).split(' ').includes(String(fencingToken))
      ? [[request.fencingToken, formatOwner(owner)]]
      : []
  })
}

export interface ReleaseRequestParams {
  readonly name: string
  readonly queue: string
  /** The maximum time to wait for the holders to release. */
  readonly waitMs: number
  /** Targets only the holder with this fencing token. If not set, all holders are targeted. */
  readonly fencingToken: bigint | undefined
  readonly label: string | undefined
}

/**
 * Publishes a release request, and waits for the targeted holders to release.
 *
 * @returns `false` if a holder did not release in time or is retained, or if no holder has the
 *   given fencing token.
 */
export async function requestRelease(
  context: ClientContext,
  { name, queue, waitMs, fencingToken, label }: ReleaseRequestParams,
): Promise<boolean> {
  const isTargeted = (holder: RequestSnapshot): boolean =>
    fencingToken === undefined || BigInt(holder.fencingToken) === fencingToken
  const fencingTokens =
    (await inspectQueue(context, name, queue))?.holders
      .filter(isTargeted)
      .map((holder) => holder.fencingToken) ?? []
  if (fencingTokens.length === 0) return fencingToken === undefined
  const { dispatcher, options, timeouts, runtime } = context
  const ttlMs = waitMs + options.requestTimeoutMs
  const ref = { name: getReleaseRequestQueueName(queue), ownerToken: runtime.token() }
  // A release request is stored as a shared lock on the `release-request:` queue, so concurrent
  // release requests never block each other.
  const sharedRequest = {
    weight: 1,
    capacity: MAX_CAPACITY,
    blocking: false,
    ttlMs,
    waiterTtlMs: ttlMs,
  }
  const request = {
    ...ref,
    ...sharedRequest,
    metadata: context.encodeMetadata(
      { label, ttlMs, renewalTtlMs: undefined },
      { releaseTargets: fencingTokens.join(' ') },
    ),
  }
  const timeout = new AbortController()
  const timer = timeouts.scheduleAfter(waitMs, () => timeout.abort())
  try {
    await context.send(name, () => dispatcher.send({ op: 'acquire', request }))
    for await (const snapshot of pollQueueSnapshots(context, name, queue, timeout.signal)) {
      const remaining =
        snapshot?.holders.filter((holder) => fencingTokens.includes(holder.fencingToken)) ?? []
      // A retained holder has no owner that could release it, so stop waiting.
      if (remaining.every(({ retained }) => retained)) return remaining.length === 0
    }
    return false
  } finally {
    timer.cancel()
    // Keep the release request stored for two more polling intervals. Holders find it by polling,
    // and could otherwise miss it if `waitMs` is short.
    void context.release({ op: 'release', ref, retainMs: 2 * HOLDER_POLL_INTERVAL_MS }, ttlMs)
  }
}
