/** The public interfaces of a lease. `lease-handle.ts` implements them. */

import type { Duration } from '../../validation/duration.ts'
import type { Mode } from '../request/lock-types.ts'
import type { LeaseState, ReleaseOutcome } from './held-lock.ts'

/** The members that leases on one name and on several names have in common. */
export interface BaseLease extends AsyncDisposable {
  /** The `prefix` of the client, or `''`. A guard needs it to identify the lock. */
  readonly prefix: string
  /**
   * Aborts with a `LeaseLostError` when the lease is lost. For an expiry, that happens before the
   * server can grant the lock to another client. `aborted`, `reason` and `throwIfAborted()` read the
   * clock, so they also report an expiry right after an event loop stall, before any listener runs.
   *
   * Also aborts with the code `CLOSED` if the client is closed during a critical section. The lease
   * is then still held, so that the function can save its work.
   *
   * Aborts with the code `STOPPED` if the function of `run` or of a job throws, before the lock is
   * released. The error is the reason's `cause`. Everything that still uses the signal then fails,
   * so read the body of a `fetch` response before you throw. A stream or a child process needs no
   * `error` listener for this abort, except the response of `http.get`, which reports it as
   * `ECONNRESET`.
   *
   * A normal return or a call of `release` does not abort it, so that a returned response stays
   * readable. Only the signal of an election's term aborts whenever the term ends, with the code
   * `STOPPED` if the leader ends it.
   */
  readonly signal: AbortSignal
  /** The milliseconds for which the lease stays valid without a renewal, or 0 if it has ended. */
  readonly remainingMs: number
  /** The milliseconds from the start of the acquisition until the lock was granted. */
  readonly waitedMs: number
  /**
   * Whether the caller had to wait for another holder, in which case data read before the grant may
   * be stale. Always `true` for several names, which are not granted in one atomic step.
   */
  readonly waited: boolean
  /**
   * Checks by the local clock that the lease is still valid. It is synchronous and does no I/O, so
   * call it immediately before each side effect.
   *
   * @throws `LeaseLostError` if the lease was lost or released.
   */
  assertHeld(): void
  /**
   * Renews the lease now. Renewal is automatic, so this is mainly useful before blocking the event
   * loop for a long time. It never shortens the lease, and never extends it beyond `maxHold`.
   *
   * @param ttl - The lifetime from now on. Numbers are milliseconds. Defaults to the lease's TTL.
   * @throws `LeaseLostError` if the lease was lost or released.
   * @throws `UNAVAILABLE` if the server did not respond in time, or the server's own error, such as
   *   `PERMISSION_DENIED`. The lease then expires unless a later renewal succeeds.
   */
  renew(ttl?: Duration): Promise<void>
  /**
   * Releases the lock. `await using` calls it automatically. It is idempotent, takes a bounded
   * time, ignores abort signals, and does not reject if the lease was lost or the server is
   * unavailable. If a lease from `acquire` was lost, the warning `HOLDFAST_LEASE_LOST` has been
   * logged when this call resolves.
   *
   * @returns `'released'`, `'lost'` or `'unconfirmed'`. See {@link ReleaseOutcome}.
   */
  release(): Promise<ReleaseOutcome>
}

/**
 * A held lock on one name. It is renewed automatically until it is released or lost.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast'
 *
 * const locks = connect()
 * const lease = await locks.acquire('orders:42', { ttl: '30s', wait: '10s' })
 * try {
 *   lease.assertHeld()
 *   console.log(`writing with fencing token ${lease.fencingToken}`)
 * } finally {
 *   await lease.release()
 * }
 * ```
 */
export interface Lease extends BaseLease {
  /** The lock name, without the client's prefix. */
  readonly name: string
  /**
   * The fencing token, which is greater than that of every earlier exclusive holder. Send it with
   * each write, so that the resource can reject a holder whose lease has expired.
   */
  readonly fencingToken: bigint
  /** How the lock is held: `'exclusive'`, `'shared'`, `'semaphore'` or `'leader'`. */
  readonly mode: Mode
  /** The current state of the lease. */
  readonly state: LeaseState
  /**
   * Calls `listener` whenever the lease enters the given state. The listener runs in the async
   * context of this call.
   *
   * @returns A function that removes the listener.
   */
  on(event: LeaseState, listener: () => void): () => void
  /**
   * Calls `listener` when another client requests a release, with `locks.admin.requestRelease()` or
   * `holdfast release NAME --request`. The holder decides whether and when to release.
   *
   * The request arrives at once on Redis, etcd, PostgreSQL and local files. It takes up to a second
   * on other backends, and behind a proxy without notifications. A lease that listens costs a
   * subscription and one read per second.
   *
   * @param listener - Receives a description of the requesting process, if known.
   * @returns A function that removes the listener.
   */
  on(event: 'release-requested', listener: (requester?: string) => void): () => void
}

/** Exclusive locks on several names, which are held, lost and released together. */
export interface MultiLease extends BaseLease {
  /** The lock names, sorted. */
  readonly names: readonly string[]
  /** The fencing token for each name. */
  readonly fencingTokens: ReadonlyMap<string, bigint>
}
