/**
 * The key layout in etcd. As in etcd's own lock recipe, each request is a key with a lease, and a
 * lock's queue is ordered by create revision.
 *
 * A request is stored at `holdfast/lock/NAME/HEX`. `HEX` is derived from the owner token, so keys
 * are never reused and the owner can compute its key. Values are JSON, readable with `etcdctl`.
 */
import type { RequestRef } from '../../contract.ts'
import { versionError } from '../shared/errors.ts'
import type { Message, MessageInit } from './rpc.ts'
import { COMPARE_RESULT, COMPARE_TARGET } from './rpc.ts'

export interface KeyRange {
  readonly key: Buffer
  /** The first key after the range. */
  readonly rangeEnd: Buffer
}

/** The character after `/` in ASCII: the exclusive end of the key range under a directory. */
const CHAR_AFTER_SLASH = '0'

/** Returns the key at which a request is stored. */
export function getRequestKey({ name, ownerToken }: RequestRef): Buffer {
  return Buffer.from(`${getLockPrefix(name)}/${toKeySuffix(ownerToken)}`)
}

/**
 * Returns the key that marks an owner token as cancelled. Its value is `force-released` if an
 * operator removed the request.
 */
export function getTombstoneKey(ownerToken: string): Buffer {
  return Buffer.from(`holdfast/tombstone/${toKeySuffix(ownerToken)}`)
}

/** Returns the range that contains all requests for one lock. */
export function getQueueRange(name: string): KeyRange {
  const start = getLockPrefix(name)
  return { key: Buffer.from(`${start}/`), rangeEnd: Buffer.from(start + CHAR_AFTER_SLASH) }
}

/** Returns the range that contains the requests of all locks whose name starts with `prefix`. */
export function getPrefixRange(prefix: string): KeyRange {
  const key = Buffer.from(getLockPrefix(prefix))
  const rangeEnd = Buffer.from(key)
  rangeEnd[rangeEnd.length - 1]! += 1
  return { key, rangeEnd }
}

/** Extracts the lock name from a request key. Returns `undefined` for any other key. */
export function parseLockName(key: Buffer): string | undefined {
  const [, name] = /^(.*)\/[\da-f]+$/s.exec(key.toString().slice(getLockPrefix('').length)) ?? []
  return name?.replaceAll('%2F', '/').replaceAll('%25', '%')
}

/** Returns a lock's key prefix. Slashes are escaped, so that no lock's range contains another's. */
function getLockPrefix(name: string): string {
  return `holdfast/lock/${name.replaceAll('%', '%25').replaceAll('/', '%2F')}`
}

/**
 * Encodes the first half of an owner token as hexadecimal, like the key suffix in etcd's recipe.
 */
function toKeySuffix(ownerToken: string): string {
  return Buffer.from(ownerToken).toString('hex', 0, 11)
}

const RECORD_FORMAT_VERSION = 1

/** The JSON value of a request key. Timestamps are Unix milliseconds on the writer's clock. */
export interface RequestRecord {
  readonly ownerToken: string
  readonly weight: number
  readonly capacity: number
  /** How long the request lives without a renewal. */
  readonly leaseTtlMs: number
  readonly enqueuedAt: number
  /** When the lock was granted to the owner. Absent for waiters. */
  readonly heldAt?: number | undefined
  /** Set if the request was released with `retainMs`: it has no owner, and expires at this time. */
  readonly retainedUntil?: number | undefined
  readonly metadata?: string | undefined
}

/** A request as read from etcd. Its fencing token is the key's create revision. */
export interface StoredRequest extends Pick<Message<'KeyValue'>, 'key' | 'modRevision' | 'lease'> {
  readonly fencingToken: number
  readonly record: RequestRecord
}

export function encodeRecord(record: RequestRecord): Buffer {
  return Buffer.from(JSON.stringify({ holdfast: RECORD_FORMAT_VERSION, ...record }))
}

/**
 * Decodes a request from its key-value pair.
 *
 * @throws BackendError `INCOMPATIBLE_VERSION` if the value has an unsupported format version.
 */
export function parseStoredRequest({
  key,
  modRevision,
  lease,
  createRevision: fencingToken,
  value,
}: Message<'KeyValue'>): StoredRequest {
  return { key, modRevision, lease, fencingToken, record: decodeRecord(value.toString()) }
}

function decodeRecord(json: string): RequestRecord {
  const { holdfast, ...record } = JSON.parse(json) as RequestRecord & { readonly holdfast: number }
  if (holdfast === RECORD_FORMAT_VERSION) return record
  throw versionError('etcd: a request for this lock', holdfast, RECORD_FORMAT_VERSION)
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

/**
 * Returns an etcd transaction condition that holds if no key in the queue of `name` is older than
 * the request with this fencing token.
 */
export function createFirstInQueueCondition({
  name,
  fencingToken,
}: {
  readonly name: string
  readonly fencingToken: number
}): MessageInit<'Compare'> {
  return {
    ...getQueueRange(name),
    target: COMPARE_TARGET.create,
    result: COMPARE_RESULT.greater,
    createRevision: fencingToken - 1,
  }
}

/** Returns an etcd transaction condition that holds if the key is unchanged since it was read. */
export function createUnchangedCondition({
  key,
  modRevision,
}: Pick<StoredRequest, 'key' | 'modRevision'>): MessageInit<'Compare'> {
  return { key, target: COMPARE_TARGET.mod, result: COMPARE_RESULT.equal, modRevision }
}
