/**
 * Keeps an election visible while its leaders keep failing, and back off outside its queue. Like the
 * record of a job, that of a failed term is a shared, detached request in a queue of its own, so
 * backends need no extra command. It is never removed, and expires within 20 s.
 */

import { createSharedRequest } from '../command.ts'
import type { QueueSnapshot } from '../contract.ts'
import type { ClientServices } from '../core/client-services.ts'
import type { ResolvedOptions } from '../core/request/options.ts'
import type { OwnerInfo } from '../core/request/owner-info.ts'
import { decodeOwnerInfo } from '../core/request/owner-metadata.ts'
import { toStoredError } from '../core/request/stored-error.ts'

/** A leader that has lasted this long has recovered from earlier failures. */
export const STABLE_TERM_MS = 10_000
/** Takes the place of `election:` in the name of the queue that has an election's records. */
export const FAILURE_QUEUE_PREFIX = 'failure:'

/** A term of an election in which `onStartedLeading` threw. */
export interface FailedTerm {
  /** The process that was the leader. Its log has the error's message. */
  readonly owner: Partial<OwnerInfo>
  /** The milliseconds since that leader resigned. */
  readonly ageMs: number
  /** The `name` and `code` of the error. Its message is not stored, because it may have secrets. */
  readonly error: { readonly name: string; readonly code?: string }
}

/**
 * Writes a record that lasts until the term after the backoff can have failed too. It is sent once,
 * in the background, because the next failure replaces a record that is lost.
 */
export function recordFailedTerm(
  { dispatcher, metadataEncoder, timing }: ClientServices,
  { prefix, name, label }: ResolvedOptions,
  { thrown, backoffMs }: { readonly thrown: unknown; readonly backoffMs: number },
): void {
  const ttlMs = backoffMs + STABLE_TERM_MS
  const fields = { error: toStoredError(thrown, false) }
  const ref = { name: FAILURE_QUEUE_PREFIX + prefix + name, ownerToken: timing.runtime.token() }
  const request = {
    ...createSharedRequest(ref, ttlMs),
    detached: true,
    shortRetention: true,
    metadata: metadataEncoder.encode({ label, ttlMs, renewalTtlMs: undefined }, fields),
  } as const
  void dispatcher.sendInBackground({ op: 'acquire', request })
}

/** Whether an election's records are obsolete, so that there is no need to read them. */
export function hasStableLeader(election: QueueSnapshot | undefined): boolean {
  return (election?.holders[0]?.heldMs ?? 0) >= STABLE_TERM_MS
}

/** Returns the latest of an election's records. */
export function readFailedTerm(records: QueueSnapshot | undefined): FailedTerm | undefined {
  const last = records?.holders.at(-1)
  if (!last) return undefined
  const owner = decodeOwnerInfo(last.metadata)
  const error = toStoredError(Reflect.get(owner, 'error'), false)
  // These fields describe the record, and not the leader.
  for (const key of ['error', 'ttlMs']) Reflect.deleteProperty(owner, key)
  return { owner, ageMs: last.ageMs, error }
}
