/**
 * Clients share one lock delay through a marker on the server, which that server's clock dates. The
 * clock may jump or stand still, so each backend with a marker follows two rules:
 *
 * - A client that has waited out the delay records its end. After that, no client reads the date.
 * - Until then, a client that finds an impossible date waits the whole delay, and dates the marker
 *   anew. Otherwise, clients that exit early would be delayed until the clock has caught up.
 */

import { LOCK_DELAY_MS } from '../contract.ts'

/**
 * Whether a marker can be as old as the server's clock says. An age within the delay always can,
 * because an old primary may serve a client for a moment after its successor was marked.
 *
 * @param sinceUnmarkedMs - The time, on the client's own clock, since it last saw a primary without
 *   this marker. `Infinity` for a new client.
 */
export function isPossibleMarkerAge(ageMs: number, sinceUnmarkedMs: number): boolean {
  return ageMs >= 0 && ageMs <= Math.max(sinceUnmarkedMs, LOCK_DELAY_MS)
}
