/** The default policy, which suits a remote server. */

import { type BackendPolicy, DEFAULT_TTL_MS, LOCK_DELAY_MS } from '../../contract.ts'

const WAITER_TTL_MS = 120_000
/**
 * How long a waiter may be silent, and so about how long crashed waiters block a lock. At 1 s, a live
 * client with event loop stalls of 1 s and a round trip of 150 ms lost its place in 4 of 25 calls.
 */
export const CLAIM_TIMEOUT_MS = 1500

/** A waiter polls this often per claim timeout, so that it claims a lock even without an event. */
export const POLLS_PER_CLAIM_TIMEOUT = 3

const DEFAULT_POLICY: BackendPolicy = {
  ttlMs: DEFAULT_TTL_MS,
  renewalTtlMs: undefined,
  waiterTtlMs: WAITER_TTL_MS,
  claimTimeoutMs: CLAIM_TIMEOUT_MS,
  minPollIntervalMs: 0,
  maxClockSkewMs: 0,
  detectsProcessExit: false,
  pausesDuringSuspend: false,
  hasTransientOutages: true,
  timeToStopMs: LOCK_DELAY_MS,
  adaptRequest: (request) => request,
}

/** Completes the policy of a backend with the defaults. */
export function resolvePolicy(policy?: Partial<BackendPolicy>): BackendPolicy {
  const resolved: BackendPolicy = { ...DEFAULT_POLICY, ...policy }
  const pollsMs = POLLS_PER_CLAIM_TIMEOUT * resolved.minPollIntervalMs
  return { ...resolved, waiterTtlMs: Math.max(resolved.waiterTtlMs, pollsMs) }
}
