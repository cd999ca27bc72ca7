/**
 * A pool of etcd leases. Each request has its own lease, so it expires exactly when the lease does.
 *
 * After a release, the lease is reused if no call that refers to it is in flight. Otherwise it is
 * left to expire.
 *
 * A lease that can enter the pool is never revoked. If a bug gave it to two requests, a keep-alive
 * for one would only delay the expiry of the other, whereas a revocation would free its lock.
 */

import { addMs, latest, type LeaseInstant, msBetween } from '../../../runtime/instant.ts'
import type { LeaseClock } from '../../../runtime/lease-clock.ts'
import type { EtcdClient } from '../grpc/client.ts'
import { hasGrpcStatus } from '../grpc/errors.ts'
import type { StoredRequest } from './records.ts'

/** A pooled lease with less than this fraction of its TTL left is kept alive before reuse. */
const MIN_REUSE_TTL_FRACTION = 0.9
/**
 * The maximum number of keep-alives in one call. Short leases get smaller batches (at most 3 for a
 * TTL of 3 s), so that they do not expire while they wait: etcd processes keep-alives serially, and
 * may forward each to a distant leader.
 */
const MAX_KEEP_ALIVE_BATCH_SIZE = 6

interface KeepAliveBatch {
  readonly requests: { readonly id: bigint }[]
  readonly responses: Promise<readonly { readonly ttl: number }[]>
}

export interface EtcdLease {
  readonly id: bigint
  /**
   * The requested TTL in seconds. 0 if the lease was found on an existing key (see `adopt`) instead
   * of being granted here; such a lease must not be pooled.
   */
  readonly requestedTtlSeconds: number
  /** The TTL that etcd granted, which may be longer than requested. */
  readonly ttlMs: number
  /**
   * A lower bound for the lease's expiry. Measured from when the last acknowledged grant or
   * keep-alive was sent.
   */
  validUntil: LeaseInstant
  /** Set by `grantUnpooled`. */
  readonly isUnpooled?: true
}

/**
 * The result of a keep-alive. `unsupported`: the server is `etcd grpc-proxy`, and the caller has to
 * move its key to a new lease instead.
 *
 * The proxy cancels a keep-alive stream that the client has half-closed, whereas a member replies.
 * Keeping the stream open would be no fix, because the proxy does not forward the request. It runs
 * its own keep-alive loop, every 500 ms and without the client's token, and passes on that loop's
 * next reply. That reply may predate the request, so it does not tell when the lease expires.
 */
export type KeepAliveResult = 'renewed' | 'expired' | 'unsupported'

export class EtcdLeases {
  readonly #client: EtcdClient
  readonly #clock: LeaseClock
  /** Leases with no key attached, by requested TTL in seconds. */
  readonly #pool = new Map<number, EtcdLease[]>()
  /** The keep-alive batches that have not been sent yet, by granted TTL. */
  readonly #keepAliveBatches = new Map<number, KeepAliveBatch>()
  /** Set while `etcd grpc-proxy` cancels keep-alives. See {@link KeepAliveResult}. */
  #isBehindProxy = false

  constructor(client: EtcdClient, clock: LeaseClock) {
    this.#client = client
    this.#clock = clock
  }

  /**
   * Returns a lease for a new key, from the pool if possible.
   *
   * @throws EtcdError
   */
  async takePooledOrGrant(ttlMs: number): Promise<EtcdLease> {
    const pooled = this.#pool.get(toSeconds(ttlMs))
    for (let lease = pooled?.pop(); lease; lease = pooled?.pop()) {
      const remainingMs = msBetween(this.#clock.now(), lease.validUntil)
      if (remainingMs >= MIN_REUSE_TTL_FRACTION * lease.ttlMs) return lease
      if (this.#isBehindProxy) break
      if (remainingMs > 0 && (await this.keepAlive(lease)) === 'renewed') return lease
    }
    return this.grant(ttlMs)
  }

  /** Creates a lease. Unlike one from `takePooledOrGrant`, it has its full TTL left. */
  async grant(ttlMs: number): Promise<EtcdLease> {
    const seconds = toSeconds(ttlMs)
    const sentAt = this.#clock.now()
    const { id, ttl } = await this.#client.call('LeaseGrant', { ttl: seconds })
    const validUntil = addMs(sentAt, ttl * 1000)
    return { id, requestedTtlSeconds: seconds, ttlMs: ttl * 1000, validUntil }
  }

  /**
   * Creates a lease for a detached holder, or for the rest of a long renewal. When it is no longer
   * used, it is revoked instead of pooled, because its TTL may be months.
   */
  async grantUnpooled(ttlMs: number): Promise<EtcdLease> {
    return { ...(await this.grant(ttlMs)), isUnpooled: true }
  }

  /**
   * Frees the lease of a detached holder whose key has been deleted or moved. Such a lease always
   * comes from `grantUnpooled`. Does nothing for any other request.
   */
  async revokeIfDetached({ lease, record }: StoredRequest): Promise<void> {
    if (record.detached && record.heldAt !== undefined) await this.#revoke(lease)
  }

  /** Frees a lease from `grantUnpooled`, with its key if it has one. Ignores any other lease. */
  async revokeIfUnpooled(lease: EtcdLease | undefined): Promise<void> {
    if (lease?.isUnpooled) await this.#revoke(lease.id)
  }

  /**
   * Puts a lease in the pool ahead of its use. Errors are ignored, because `takePooledOrGrant`
   * grants a lease on demand if the pool is empty.
   */
  prefetch(ttlMs: number): void {
    this.takePooledOrGrant(ttlMs).then(
      (lease) => this.returnToPool(lease),
      () => {},
    )
  }

  /**
   * Builds the local state for the lease that a stored request is attached to. Needed if another
   * backend instance attached that lease, or if the write that attached it got no reply.
   */
  async adopt(stored: StoredRequest): Promise<EtcdLease> {
    const now = this.#clock.now()
    return {
      id: stored.lease,
      requestedTtlSeconds: 0,
      ttlMs: stored.record.leaseTtlMs,
      validUntil: addMs(now, await this.readRemainingMs(stored)),
    }
  }

  /** Reads the remaining TTL of a request's lease. etcd reports it in whole seconds. */
  async readRemainingMs({ lease, record }: StoredRequest): Promise<number> {
    if (lease === 0n) return record.leaseTtlMs
    return Math.max(0, 1000 * (await this.#client.call('LeaseTimeToLive', { id: lease })).ttl)
  }

  /** Pools a lease for reuse. It must have no key, and no in-flight write may attach one. */
  returnToPool(lease: EtcdLease): void {
    if (lease.isUnpooled) return void this.#revoke(lease.id)
    if (lease.requestedTtlSeconds === 0) return
    const pooled = this.#pool.get(lease.requestedTtlSeconds) ?? []
    this.#pool.set(lease.requestedTtlSeconds, pooled)
    while (pooled[0] && pooled[0].validUntil <= this.#clock.now()) pooled.shift()
    pooled.push(lease)
  }

  /** A failure is harmless, because the lease expires by itself. */
  async #revoke(id: bigint): Promise<void> {
    await this.#client.call('LeaseRevoke', { id }).catch(() => {})
  }

  /**
   * Refreshes a lease's TTL. Concurrent keep-alives are batched.
   *
   * @throws EtcdError `unavailable` if the outcome is unknown.
   */
  async keepAlive(lease: EtcdLease): Promise<KeepAliveResult> {
    const sentAt = this.#clock.now()
    let batch = this.#keepAliveBatches.get(lease.ttlMs)
    if (
      !batch ||
      batch.requests.length >= Math.min(lease.ttlMs / 1000, MAX_KEEP_ALIVE_BATCH_SIZE)
    ) {
      const requests: KeepAliveBatch['requests'] = []
      const responses = Promise.resolve().then(() => {
        this.#keepAliveBatches.clear()
        return this.#client.callStreaming('LeaseKeepAlive', requests)
      })
      batch = { requests, responses }
      this.#keepAliveBatches.set(lease.ttlMs, batch)
    }
    const index = batch.requests.push({ id: lease.id }) - 1
    try {
      const { ttl } = (await batch.responses)[index]!
      this.#isBehindProxy = false
      if (ttl <= 0) return 'expired'
      lease.validUntil = latest(lease.validUntil, addMs(sentAt, ttl * 1000))
      return 'renewed'
    } catch (error) {
      if (!hasGrpcStatus(error, 'canceled')) throw error
      this.#isBehindProxy = true
      return 'unsupported'
    }
  }
}

/** Rounds a TTL up to whole seconds, as etcd requires. */
export function toSeconds(ttlMs: number): number {
  return Math.max(1, Math.ceil(ttlMs / 1000))
}
