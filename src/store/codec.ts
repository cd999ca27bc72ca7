/** Encodes a lock queue as JSON. Fields added by later versions are preserved. */

import { versionError } from '../backend-kit/errors.ts'
import { BackendError } from '../errors/errors.ts'
import type { QueueEntry } from '../queue/entry.ts'
import { LockTable, type TableState } from '../queue/lock-table.ts'
import type { AttachedDocument } from './pooled-store.ts'
import type { ReadResult } from './store.ts'

/** The version of the stored format. A client rejects documents with an unknown format. */
export const FORMAT_VERSION = 1
/**
 * A document in an unknown format is treated as absent this long after it has expired. The margin
 * allows for a correction of the store's clock.
 */
const UNKNOWN_FORMAT_GRACE_MS = 3_600_000

/** What clients share to prevent starvation (`starvation.ts`). Times are on the store's clock. */
export interface WriteSchedule {
  readonly writtenAt: number
  /** The last writer's round-trip time. */
  readonly roundTripMs: number
  /** When a writer last checked for a starvation marker, or had no need to. */
  readonly checkedAt: number
  /** Only starving clients may write before this time. Earlier markers have been served. */
  readonly reservedUntil: number
}

export interface StoredQueue {
  readonly format: number
  /** When all requests have expired, by the store's clock. Every format must have this field. */
  readonly endsAt: number
  readonly schedule?: WriteSchedule
  /** The concatenated receipts of recent releases (`resent-writes.ts`). */
  readonly receipts?: string
  readonly table: TableState
}

/** One version of a lock's document. */
export interface VersionedQueue {
  readonly version: string
  readonly stored: StoredQueue
}

/** Stands for a document that does not exist. */
export const EMPTY_QUEUE: StoredQueue = {
  format: FORMAT_VERSION,
  endsAt: 0,
  table: new LockTable().dump(),
}

/** The types of the scalar fields of a stored object, as `typeof` reports them. */
type FieldTypes<T> = { readonly [Field in keyof T]-?: 'number' | 'string' | 'boolean' }

const SCHEDULE_FIELDS: FieldTypes<WriteSchedule> = {
  writtenAt: 'number',
  roundTripMs: 'number',
  checkedAt: 'number',
  reservedUntil: 'number',
}
const ENTRY_FIELDS: FieldTypes<QueueEntry> = {
  name: 'string',
  ownerToken: 'string',
  fencingToken: 'number',
  weight: 'number',
  waiterTtlMs: 'number',
  claimTimeoutMs: 'number',
  orphanGraceMs: 'number',
  detached: 'boolean',
  metadata: 'string',
  owner: 'string',
  hasChildren: 'boolean',
  isOrphaned: 'boolean',
  expiresAt: 'number',
  leaseMs: 'number',
  clientLeaseStartAt: 'number',
  wallUntil: 'number',
  enqueuedAt: 'number',
  heldAt: 'number',
  retained: 'boolean',
}

/**
 * Serializes a queue deterministically. Every handover rewrites the whole queue, and adjacent
 * requests are similar, so each stores only the fields that differ from its predecessor. `null`
 * marks a field that it lacks.
 */
export function encodeQueue(stored: StoredQueue): string {
  const queues = stored.table.queues.map((queue) => ({
    ...queue,
    entries: encodeDeltas(queue.entries),
  }))
  return escapeNonAscii(JSON.stringify({ ...stored, table: { ...stored.table, queues } }))
}

/**
 * Escapes non-ASCII characters, because a server may ignore or override the client's charset. If it
 * stored `José` as `JosÃ©`, the next client would not find that queue and would grant the lock a
 * second time.
 */
function escapeNonAscii(json: string): string {
  return json.replaceAll(
    /[^ -~]/g,
    (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`,
  )
}

function encodeDeltas(requests: readonly QueueEntry[]): object[] {
  const keys = Object.keys(
    requests.reduce((all, request) => Object.assign(all, request), {}),
  ).sort() as (keyof QueueEntry)[]
  return requests.map((request, index) => {
    const delta: Record<string, unknown> = {}
    for (const key of keys)
      if (request[key] !== requests[index - 1]?.[key]) delta[key] = request[key] ?? null
    return delta
  })
}

/** Returns a store's reply to a read, or throws if it is not a `ReadResult`. */
export function checkReadResult(result: ReadResult): ReadResult {
  if (typeof result.version === 'string' && Number.isFinite(result.nowMs)) return result
  throw new TypeError(
    'the reply to a read needs a string as version, and a number as nowMs; if that is from a Date header, check whether a proxy removes it',
  )
}

/**
 * Parses the output of {@link encodeQueue}, and checks the type of each known field. The client
 * computes with them in timers, where an exception would end the process.
 *
 * @param description - Identifies the document in error messages.
 * @returns The queue, or `undefined` if it has an unknown format and expired long ago.
 * @throws BackendError `INCOMPATIBLE_VERSION` or `STORE_CORRUPT`.
 */
export function decodeQueue(
  json: string,
  nowMs: number,
  description: string,
): StoredQueue | undefined {
  let stored: Partial<StoredQueue> | undefined
  try {
    stored = JSON.parse(json) as Partial<StoredQueue>
    // Expand the delta-encoded requests only if the document has the current format version. Other
    // versions may encode their requests differently.
    if (stored.format === FORMAT_VERSION) {
      assertValidQueue(stored as StoredQueue)
      for (const { entries: requests } of stored.table!.queues) expandDeltas(requests as object[])
      return stored as StoredQueue
    }
  } catch {
    stored = undefined
  }
  if (typeof stored?.endsAt === 'number' && stored.endsAt + UNKNOWN_FORMAT_GRACE_MS < nowMs)
    return undefined
  throw typeof stored?.format === 'number'
    ? versionError(description, stored.format, FORMAT_VERSION)
    : new BackendError(
        'STORE_CORRUPT',
        `${description} was not written by holdfast; delete it while the lock is not in use`,
      )
}

/** Parses the document that came with a summary. Returns `undefined` if there is no valid one. */
export function decodeAttachment(document?: AttachedDocument): VersionedQueue | undefined {
  if (typeof document?.version !== 'string') return undefined
  try {
    const stored = decodeQueue(document.value, -Infinity, 'the attached document')
    return stored && { version: document.version, stored }
  } catch {
    // The caller reads the document instead, which reports the error.
    return undefined
  }
}

function assertValidQueue(stored: StoredQueue): void {
  const { schedule = {}, table } = stored
  assertFieldTypes(stored, { endsAt: 'number', receipts: 'string' })
  assertFieldTypes(schedule, SCHEDULE_FIELDS)
  assertFieldTypes(table, { lastFencingToken: 'number' })
  for (const tombstone of table.tombstones)
    assertFieldTypes(tombstone, { ownerToken: 'string', expiresAt: 'number' })
  for (const queue of table.queues) {
    assertFieldTypes(queue, { name: 'string', capacity: 'number' })
    for (const delta of queue.entries) assertFieldTypes(delta, ENTRY_FIELDS)
  }
}

/**
 * Checks the fields of a parsed object. Accepts `null`, and fields that a later version has added.
 *
 * @throws TypeError if a field has another type than the given one.
 */
export function assertFieldTypes(parsed: object, types: Readonly<Record<string, string>>): void {
  for (const [field, value] of Object.entries(parsed)) {
    const isValid = value === null || !Object.hasOwn(types, field) || typeof value === types[field]
    if (!isValid) throw new TypeError(`the field ${field} has the wrong type`)
  }
}

function expandDeltas(requests: object[]): void {
  for (const [index, delta] of requests.entries()) {
    const request: Record<string, unknown> = { ...requests[index - 1], ...delta }
    for (const [key, value] of Object.entries(delta)) if (value === null) request[key] = undefined
    requests[index] = request
  }
}
