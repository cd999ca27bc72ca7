/** The values of request keys. They are JSON, and can be read with `etcdctl`. */

import { createHash } from 'node:crypto'
import { versionError } from '../../../backend-kit/errors.ts'
import { MAX_CAPACITY } from '../../../contract.ts'
import { MAX_LABEL_LENGTH } from '../../../util/format.ts'
import type { KeyRange, Message } from '../grpc/rpc.ts'
import { toFencingToken } from '../key-space.ts'
import { isRequestKey } from './keys.ts'

/** A new format also needs a new key marker, because permits of one kind are counted, not read. */
const RECORD_FORMAT_VERSION = 1
/** How often a waiter polls at least, behind a foreign key whose TTL is unknown. */
const FOREIGN_TTL_MS = 60_000
/** Keeps a waiter from polling in a tight loop if a leader change has extended a detached lease. */
const MIN_ESTIMATE_MS = 500

/** The JSON value of a request key. Timestamps are Unix milliseconds on the writer's clock. */
export interface RequestRecord {
  /** The `label` of a candidate, for the observers of an election in other languages. */
  readonly label?: string | undefined
  /** See {@link toOwnerId}. Absent if holdfast did not write the key. */
  readonly ownerId?: string | undefined
  readonly weight: number
  readonly capacity: number
  /** The position among the requests that one transaction appended to a private queue. */
  readonly index?: number | undefined
  /** How long the request lives without a renewal. */
  readonly leaseTtlMs: number
  /** Absent if holdfast did not write the key. */
  readonly enqueuedAt?: number | undefined
  /** When the lock was granted to the owner. Absent for waiters. */
  readonly heldAt?: number | undefined
  /** See `LockRequest.detached`. */
  readonly detached?: true | undefined
  /** When a detached holder was last renewed. Only used to estimate its expiry. */
  readonly renewedAt?: number | undefined
  /** Set if the request was released with `retainMs`: it has no owner, and expires at this time. */
  readonly retainedUntil?: number | undefined
  readonly metadata?: string | undefined
}

/** A request as it is stored in etcd. */
export interface StoredRequest extends Pick<
  Message<'KeyValue'>,
  'key' | 'createRevision' | 'modRevision' | 'lease'
> {
  readonly fencingToken: number
  readonly record: RequestRecord
}

/** The requests for one name in queue order, as of `revision`. */
export interface EtcdQueue {
  readonly revision: number
  readonly requests: readonly StoredRequest[]
}

/** Where a request stands in its queue. */
export interface Position {
  readonly stored: StoredRequest
  /** Whether the request holds the lock, or may claim it. */
  readonly isGranted: boolean
  /** The number of requests ahead. In a long queue, this is an upper bound. */
  readonly ahead: number
  /** The holders, if the request is known to be the first waiter. Otherwise empty. */
  readonly holders: readonly StoredRequest[]
  /** See `../requests/positions.ts`. */
  readonly blocker?: StoredRequest | undefined
}

/**
 * Returns a public identifier for an owner token: 128 bits of its SHA-256 hash. The token itself is
 * never stored, because tools such as `etcdctl elect --listen` print keys and values.
 */
export function toOwnerId(ownerToken: string): string {
  return createHash('sha256').update(ownerToken).digest('hex').slice(0, 32)
}

export function encodeRecord({ ownerId, ...rest }: RequestRecord): Buffer {
  return Buffer.from(JSON.stringify({ holdfast: RECORD_FORMAT_VERSION, ownerId, ...rest }))
}

/** Returns the text with which every encoded record of this owner starts. */
export function getRecordPrefix(ownerId: string): string {
  return JSON.stringify({ holdfast: RECORD_FORMAT_VERSION, ownerId }).slice(0, -1)
}

/**
 * Decodes a request from its key-value pair. A key that holdfast did not write is an exclusive
 * request, as it is in etcd's recipe.
 *
 * @throws BackendError `INCOMPATIBLE_VERSION` if the value has an unsupported format version.
 */
export function parseStoredRequest(
  kv: Message<'KeyValue'>,
  name: string,
  queueRange: KeyRange,
): StoredRequest {
  const { key, createRevision, modRevision, lease } = kv
  const ownRecord = isRequestKey(key, queueRange) ? decodeRecord(kv.value.toString()) : undefined
  const record = ownRecord ?? describeForeignKey(kv, name)
  const fencingToken = toFencingToken(name, createRevision, record.index)
  return { key, createRevision, modRevision, lease, fencingToken, record }
}

/**
 * Like {@link parseStoredRequest}, but returns `undefined` for an unsupported format. The next read
 * of this queue reports that, and the other names on the watch stream must not be affected.
 */
export function parseWatchedRequest(
  ...args: Parameters<typeof parseStoredRequest>
): StoredRequest | undefined {
  try {
    return parseStoredRequest(...args)
  } catch {
    return undefined
  }
}

function decodeRecord(value: string): RequestRecord | undefined {
  const { holdfast, ...record } = parseObject(value) as Partial<RequestRecord> & {
    readonly holdfast?: unknown
  }
  if (typeof holdfast !== 'number') return undefined
  if (holdfast !== RECORD_FORMAT_VERSION)
    throw versionError('etcd: a request for this lock', holdfast, RECORD_FORMAT_VERSION)
  const { ownerId, weight = 0, capacity = 0, leaseTtlMs = 0 } = record
  const isComplete =
    typeof ownerId === 'string' && weight > 0 && capacity >= weight && leaseTtlMs > 0
  return isComplete ? (record as RequestRecord) : undefined
}

/** Only the value of a candidate is shown. Any other value may be secret application data. */
function describeForeignKey({ key, value }: Message<'KeyValue'>, name: string): RequestRecord {
  const foreignKey = key.toString('utf8', 0, MAX_LABEL_LENGTH)
  const proposal = name.startsWith('election:') ? value.toString('utf8', 0, MAX_LABEL_LENGTH) : ''
  const label = proposal || `etcd key ${foreignKey}`
  return {
    weight: MAX_CAPACITY,
    capacity: MAX_CAPACITY,
    leaseTtlMs: FOREIGN_TTL_MS,
    metadata: JSON.stringify({ label, foreignKey }),
  }
}

/** Extracts the `label` from a request's metadata. */
export function parseLabel(metadata = ''): string | undefined {
  const { label } = parseObject(metadata)
  return typeof label === 'string' ? label : undefined
}

function parseObject(json: string): Readonly<Record<string, unknown>> {
  try {
    return Object(JSON.parse(json)) as Record<string, unknown>
  } catch {
    // Text that is not JSON has no fields.
    return {}
  }
}

/** Whether another client of etcd, such as a Go program, wrote the key. */
export function isForeign({ record }: StoredRequest): boolean {
  return record.ownerId === undefined
}

/** Whether the owner knows that it holds the lock. A foreign key never shows that. */
export function hasClaimed({ record }: StoredRequest): boolean {
  return record.heldAt !== undefined
}

/** Returns the holders: the longest prefix of the queue that fits the first request's capacity. */
export function selectHolders(requests: readonly StoredRequest[]): readonly StoredRequest[] {
  let freeCapacity = requests[0]?.record.capacity ?? 0
  for (const [index, { record }] of requests.entries()) {
    freeCapacity -= record.weight
    if (freeCapacity < 0) return requests.slice(0, index)
  }
  return requests
}

export function getTotalWeight(requests: readonly StoredRequest[]): number {
  return requests.reduce((sum, { record }) => sum + record.weight, 0)
}

/** Estimates the time until the earliest holder expires, unless it renews. */
export function getMsUntilEarliestExpiry(
  holders: readonly StoredRequest[],
  wallMs: number,
): number {
  const remainingMs = holders.map(({ record }) => estimateRemainingMs(record, wallMs))
  return Math.max(0, Math.min(...remainingMs))
}

function estimateRemainingMs(record: RequestRecord, wallMs: number): number {
  const { leaseTtlMs, retainedUntil, detached, heldAt = wallMs, renewedAt = heldAt } = record
  if (retainedUntil !== undefined) return retainedUntil - wallMs
  // A keep-alive does not change the record, so assume that there has just been one.
  if (!detached) return leaseTtlMs
  return Math.min(leaseTtlMs, Math.max(MIN_ESTIMATE_MS, renewedAt + leaseTtlMs - wallMs))
}

/**
 * Finds the request of an owner. Retained requests have no owner, and never match.
 *
 * If the owner knows its `createRevision`, a key with another one does not count. A late copy of the
 * append can create the key again after it was deleted, and others may have held the lock in between.
 */
export function findOwnedRequest(
  owner: { readonly ownerId: string; readonly createRevision?: number },
  requests: readonly StoredRequest[],
): StoredRequest | undefined {
  return requests.find(
    ({ record, createRevision }) =>
      record.ownerId === owner.ownerId &&
      record.retainedUntil === undefined &&
      (!owner.createRevision || createRevision === owner.createRevision),
  )
}
