import { type BackendPolicy, LOCK_DELAY_MS } from '../../contract.ts'

/**
 * The TTL of holders and waiters. A process that misses renewals is alive but busy, and some tools
 * block their event loop for up to two minutes.
 */
const LOCAL_TTL_MS = 600_000

/**
 * The TTL on a network drive, where a pause of the server can take this long. On a local disk, it sets
 * the rate of renewals, and how long child processes keep the lock of a dead holder.
 */
export const FILE_TTL_MS = 30_000

/** The policy of a store on a local disk, which shares a kernel and a clock with its clients. */
export const LOCAL_POLICY: BackendPolicy = {
  ttlMs: LOCAL_TTL_MS,
  renewalTtlMs: FILE_TTL_MS,
  waiterTtlMs: LOCAL_TTL_MS,
  // Only sets the poll rate, because `adaptRequest` removes it from the request.
  claimTimeoutMs: 6000,
  minPollIntervalMs: 0,
  maxClockSkewMs: 0,
  detectsProcessExit: true,
  pausesDuringSuspend: true,
  // The store is never unreachable, but its disk may be full for hours.
  hasTransientOutages: false,
  timeToStopMs: LOCK_DELAY_MS,
  // The exit of a waiter is detected, so one that does not claim its lock is only busy.
  adaptRequest: ({ claimTimeoutMs: _, ...request }, renewalTtlMs) => ({
    ...request,
    waiterTtlMs: Math.min(request.waiterTtlMs, request.ttlMs),
    ...(renewalTtlMs !== undefined && { orphanGraceMs: renewalTtlMs }),
  }),
}
