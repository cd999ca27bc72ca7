/**
 * Cooperative release: asks the holders of a lock to release it when their work allows.
 *
 * Release requests are stored in a second queue, `release-request:<queue>`, so backends need no
 * extra command. Holders that listen for release requests watch that queue, and poll it in case a
 * notification is lost. Each release request lists the fencing tokens that it targets, so that later
 * holders ignore it.
 */

import { createSharedRequest } from '../command.ts'
import type { RequestSnapshot, QueueSnapshot } from '../contract.ts'
import type { ClientServices } from '../core/client-services.ts'
import type { Call } from '../core/dispatch/call.ts'
import { inspectQueue, pollQueueSnapshots } from '../core/inspect.ts'
import type { LeaseHandle } from '../core/lease/lease-handle.ts'
import { formatOwner } from '../core/request/format-owner.ts'
import { isDetachedOwner } from '../core/request/owner-info.ts'
import { decodeOwnerInfo } from '../core/request/owner-metadata.ts'
import { ClosedError } from '../errors/errors.ts'
import { addMs, type LeaseInstant, nextMultiple } from '../runtime/instant.ts'

const HOLDER_POLL_INTERVAL_MS = 1000
/** Every job and every command of the CLI listens. The shortest ones need no subscription. */
const WATCH_DELAY_MS = 50

const getReleaseRequestQueueName = (queue: string): string => `release-request:${queue}`

/** Emits each release request that targets a lease once, until the lease ends. */
export function watchReleaseRequests(
  { dispatcher, timing }: ClientServices,
  lease: LeaseHandle,
): void {
  const lock = lease.heldLock
  const name = getReleaseRequestQueueName(lock.ref.name)
  const seenRequests = new Set<number>()
  const emitNewRequests = (snapshot: QueueSnapshot | null): void => {
    for (const { fencingToken, metadata } of snapshot?.holders ?? []) {
      const { releaseTargets, ...owner } = decodeOwnerInfo(metadata)
      const isTargeted = String(releaseTargets).split(' ').includes(String(lock.ref.fencingToken))
      // The listener for an earlier request may have released the lease.
      if (!isTargeted || seenRequests.has(fencingToken) || !lock.isActive) continue
      seenRequests.add(fencingToken)
      lease.addInternalListener('release-completed', () => dispatcher.announce(lock.ref.name))
      lease.dispatchEvent('release-requested', formatOwner(owner))
    }
  }
  let lastRead: Call | undefined
  const read = (): void => {
    if (!lock.isActive || lastRead?.isQueued) return
    // A failed read is ignored, because the renewals report an outage to the holder.
    lastRead = dispatcher.submit(
      { op: 'inspect', name, maxWaiters: 0 },
      { priority: 'background', onResult: emitNewRequests, onError() {}, onTimeout() {} },
    )
  }
  const scheduleWhileHeld = (at: LeaseInstant, action: () => void): void =>
    void timing.leaseTimers.scheduleAt(at, () => lock.isActive && action())
  const poll = (): void => {
    // Poll at multiples of the interval, so that the polls of all leases share a batch.
    scheduleWhileHeld(nextMultiple(timing.clock.now(), HOLDER_POLL_INTERVAL_MS), poll)
    read()
  }
  scheduleWhileHeld(addMs(timing.clock.now(), WATCH_DELAY_MS), () => {
    // Through a timer, so that a simulated process does not react while it is paused or killed.
    const unwatch = dispatcher.watch(name, () => void timing.runtime.after(0, read))
    if (unwatch) {
      lease.addInternalListener('released', unwatch)
      lease.addInternalListener('lost', unwatch)
    }
    poll()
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
 * @returns `false` if a holder did not release in time, is retained or is detached, or if no holder
 *   has the given fencing token.
 */
export async function requestRelease(
  client: ClientServices,
  params: ReleaseRequestParams,
): Promise<boolean> {
  const timeout = new AbortController()
  const timer = client.timing.timeouts.scheduleAfter(params.waitMs, () => timeout.abort())
  return publishAndWait(client, params, timeout.signal).finally(() => timer.cancel())
}

async function publishAndWait(
  client: ClientServices,
  { name, queue, waitMs, fencingToken, label }: ReleaseRequestParams,
  signal: AbortSignal,
): Promise<boolean> {
  const isTargeted = (holder: RequestSnapshot): boolean =>
    fencingToken === undefined || BigInt(holder.fencingToken) === fencingToken
  const inspectConsistently = (): Promise<QueueSnapshot | undefined> =>
    inspectQueue(client, name, queue, 0, { linearizable: true, retry: { signal } })
  const fencingTokens =
    (await inspectConsistently())?.holders
      .filter(isTargeted)
      .map((holder) => holder.fencingToken) ?? []
  if (fencingTokens.length === 0) return fencingToken === undefined
  if (client.shutdown.isClosed) throw new ClosedError(name)
  const { clock, runtime } = client.timing
  const ttlMs = waitMs + client.limits.requestTimeoutMs
  const ref = { name: getReleaseRequestQueueName(queue), ownerToken: runtime.token() }
  // A release request is stored as a shared lock on the `release-request:` queue, so concurrent
  // release requests never block each other.
  const request = {
    ...createSharedRequest(ref, ttlMs),
    metadata: client.metadataEncoder.encode(
      { label, ttlMs, renewalTtlMs: undefined },
      { releaseTargets: fencingTokens.join(' ') },
    ),
  }
  // With `plainKeys`, a holder of the queue is shown as a waiter while another client has its key.
  const selectRemaining = (snapshot: QueueSnapshot | undefined): RequestSnapshot[] =>
    snapshot?.holders
      .concat(snapshot.waiters)
      .filter((each) => fencingTokens.includes(each.fencingToken)) ?? []
  try {
    await client.retrier.send({ op: 'acquire', request }, { lockName: name }, { signal })
    client.dispatcher.announce(ref.name)
    for await (const snapshot of pollQueueSnapshots(client, name, queue, {
      signal,
      isWatching: true,
    })) {
      if (selectRemaining(snapshot).some(canReceiveRequests)) continue
      // A poll may lag, and predate the grant.
      const remaining = selectRemaining(await inspectConsistently())
      if (!remaining.some(canReceiveRequests)) return remaining.length === 0
    }
    return false
  } finally {
    // Keep the release request stored for two more polling intervals. A holder that only polls
    // could otherwise miss it if `waitMs` is short.
    void client.releaser.release(
      { op: 'release', ref, retainMs: 2 * HOLDER_POLL_INTERVAL_MS },
      addMs(clock.now(), ttlMs),
    )
  }
}

/** No process listens on behalf of a retained or detached holder, so waiting for one is useless. */
function canReceiveRequests({ retained, metadata }: RequestSnapshot): boolean {
  return !retained && !isDetachedOwner(decodeOwnerInfo(metadata))
}
