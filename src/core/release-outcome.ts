/**
 * The result of releasing a lease.
 *
 * - `'released'`: the lease was held until the release, and the server has confirmed it.
 * - `'lost'`: the lease had already ended, so the work may have overlapped with another holder.
 * - `'unconfirmed'`: the lease was valid by the local clock, but the server did not confirm the
 *   release. At the latest, the lock becomes free when its TTL expires.
 */
export type ReleaseOutcome = 'released' | 'lost' | 'unconfirmed'
