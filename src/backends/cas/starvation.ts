/**
 * Prevents starvation under write contention. Other clients cannot see a failed compare-and-swap,
 * so a client that keeps losing writes a marker that asks them to back off.
 *
 * The marker is a separate document with an empty queue, valid until its `endsAt`. It affects only
 * fairness, not safety.
 */
import { LockTable } from '../engine/lock-table.ts'
import type { Store } from './store.ts'
import type { StoredQueue } from './codec.ts'
import { FORMAT_VERSION, encodeQueue } from './codec.ts'

const MARKER_TTL_MS = 60_000

type StarvationMarker = StoredQueue & { readonly backoffMs: number }

/**
 * Returns the key of a lock's starvation marker. The lock name is truncated to fit the store's key
 * limit. Locks whose truncated names are equal share a marker, which affects only fairness.
 */
const toMarkerName = (name: string): string => `starving:${name.slice(0, 200)}`

/** Returns the backoff in milliseconds that a starving client has requested, or 0 if none. */
export async function readRequestedBackoff(
  store: Store,
  name: string,
  maxMs: number,
): Promise<number> {
  const { version, value, nowMs } = await store.read(toMarkerName(name))
  const marker = version === '' ? undefined : (JSON.parse(value) as StarvationMarker)
  return marker && marker.endsAt > nowMs ? Math.min(marker.backoffMs, maxMs) : 0
}

/**
 * Writes a document that asks other clients of this lock to back off for `backoffMs`. A write
 * conflict is harmless: another client has just written one.
 */
export async function writeStarvationMarker(
  store: Store,
  name: string,
  version: string,
  backoffMs: number,
): Promise<void> {
  const { version: expectedVersion, nowMs } = await store.read(toMarkerName(name))
  const marker: StarvationMarker = {
    format: FORMAT_VERSION,
    endsAt: nowMs + MARKER_TTL_MS,
    backoffMs,
    table: new LockTable().dump(),
  }
  await store.compareAndSet({
    name: toMarkerName(name),
    expectedVersion,
    version,
    value: encodeQueue(marker),
    summary: '[]',
    ttlMs: MARKER_TTL_MS,
  })
}
