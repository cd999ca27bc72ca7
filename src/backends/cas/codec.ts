/** Encodes a lock queue as JSON. Fields added by later versions are preserved. */
import { BackendError } from '../../errors.ts'
import { versionError } from '../shared/errors.ts'
import type { QueueEntry, TableState } from '../engine/lock-table.ts'
import { LockTable } from '../engine/lock-table.ts'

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
  readonly table: TableState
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

/**
 * Parses the output of {@link encodeQueue}.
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
      for (const { entries: requests } of stored.table!.queues) expandDeltas(requests as object[])
      return stored as StoredQueue
    }
  } catch {
    stored = undefined
  }
  if (stored?.endsAt !== undefined && stored.endsAt + UNKNOWN_FORMAT_GRACE_MS < nowMs)
    return undefined
  throw typeof stored?.format === 'number'
    ? versionError(description, stored.format, FORMAT_VERSION)
    : new BackendError(
        'STORE_CORRUPT',
        `${description} was not written by holdfast; delete it while the lock is not in use`,
      )
}

function expandDeltas(requests: object[]): void {
  for (const [index, delta] of requests.entries()) {
    const request: Record<string, unknown> = { ...requests[index - 1], ...delta }
    for (const [key, value] of Object.entries(delta)) if (value === null) request[key] = undefined
    requests[index] = request
  }
}

/**
 * Returns the `table` part of a serialized document, for detecting changes to the queue. The fields
 * before it are left out, because they can change even if the queue does not.
 */
export function extractTableJson(json: string): string {
  return json.slice(json.indexOf('"table":'))
}

export const EMPTY_TABLE_JSON: string = extractTableJson(
  encodeQueue({ format: 0, endsAt: 0, table: new LockTable().dump() }),
)
