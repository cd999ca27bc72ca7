/**
 * The keys in etcd. Each entry is a key with a lease, and the queue of a name is the order of the create revisions, as in etcd's own recipe.
 *
 * `holdfast/lock/NAME/HEX` is an entry. The last part comes from its owner token, so a key is never used twice, and whoever has the token
 * finds the key. The value is JSON, which people can read with `etcdctl`.
 */
import type { RequestRef } from '../../contract.ts'
import { wrongFormat } from '../shared/errors.ts'
import type { Message, Sent } from './rpc.ts'
import { IS, OF } from './rpc.ts'

export interface KeyRange {
  readonly key: Buffer
  /** The first key after the range. */
  readonly rangeEnd: Buffer
}

/** The character after `/`. The range of a folder's keys ends with it. */
const BEHIND_SLASH = '0'

/** The key of an entry. */
export function keyOf({ name, ownerToken }: RequestRef): Buffer {
  return Buffer.from(`${folder(name)}/${shortened(ownerToken)}`)
}

/** This key exists if the entry with this owner token has left for good. Its value is `evicted` if an operator has removed it. */
export function goneKeyOf(id: string): Buffer {
  return Buffer.from(`holdfast/gone/${shortened(id)}`)
}

/** All keys of a name. */
export function keysOf(name: string): KeyRange {
  const start = folder(name)
  return { key: Buffer.from(`${start}/`), rangeEnd: Buffer.from(start + BEHIND_SLASH) }
}

/** All keys of the names that start with `prefix`. */
export function keysFrom(prefix: string): KeyRange {
  const key = Buffer.from(folder(prefix))
  const rangeEnd = Buffer.from(key)
  rangeEnd[rangeEnd.length - 1]! += 1
  return { key, rangeEnd }
}

/** The name to which a key belongs; `undefined`: it is not the key of an entry. */
export function nameOf(key: Buffer): string | undefined {
  const [, name] = /^(.*)\/[\da-f]+$/s.exec(key.toString().slice(folder('').length)) ?? []
  return name?.replaceAll('%2F', '/').replaceAll('%25', '%')
}

/** Slashes are escaped, because a folder ends at the first one. */
function folder(name: string): string {
  return `holdfast/lock/${name.replaceAll('%', '%25').replaceAll('/', '%2F')}`
}

/** Half of an owner token. It is hexadecimal, as the last part of a key in etcd's own recipe. */
function shortened(id: string): string {
  return Buffer.from(id).toString('hex', 0, 11)
}

const VERSION = 1

/** The value of a key. Points in time are milliseconds since 1970, by the clock of the process that wrote them. */
export interface EntryRecord {
  /** The owner token. */
  readonly ownerToken: string
  readonly weight: number
  readonly capacity: number
  /** How long the entry is kept without renewal, in milliseconds. */
  readonly keptMs: number
  readonly joinedAt: number
  /** When its owner was told that it holds. */
  readonly heldAt?: number | undefined
  /** The entry no longer has an owner, and ends at this time. */
  readonly retainedUntil?: number | undefined
  readonly metadata?: string | undefined
}

/** An entry as it is in etcd. */
export interface EtcdPlace extends Pick<Message<'KeyValue'>, 'key' | 'modRevision' | 'lease'> {
  readonly fencingToken: number
  readonly record: EntryRecord
}

export function encode(record: EntryRecord): Buffer {
  return Buffer.from(JSON.stringify({ holdfast: VERSION, ...record }))
}

/** @throws BackendError `INCOMPATIBLE_VERSION` if it comes from a version of holdfast that we do not understand */
export function placeOf({
  key,
  modRevision,
  lease,
  createRevision: fencingToken,
  value,
}: Message<'KeyValue'>): EtcdPlace {
  return { key, modRevision, lease, fencingToken, record: decode(value.toString()) }
}

function decode(text: string): EntryRecord {
  const { holdfast, ...record } = JSON.parse(text) as EntryRecord & { readonly holdfast: number }
  if (holdfast === VERSION) return record
  throw wrongFormat('etcd: an entry of this lock', holdfast, VERSION)
}

/** The places that hold: as many from the front as fit into the capacity of the first one. */
export function holdersOf(places: readonly EtcdPlace[]): readonly EtcdPlace[] {
  let left = places[0]?.record.capacity ?? 0
  const first = places.findIndex(({ record }) => (left -= record.weight) < 0)
  return first === -1 ? places : places.slice(0, first)
}

/** Condition: no key in the queue of `name` is older than the request with this fencing token. */
export function firstInQueue({
  name,
  fencingToken,
}: {
  readonly name: string
  readonly fencingToken: number
}): Sent<'Compare'> {
  return { ...keysOf(name), of: OF.create, is: IS.greater, createRevision: fencingToken - 1 }
}

/** Condition: the key has not changed since it was read. */
export function unchanged({
  key,
  modRevision,
}: Pick<EtcdPlace, 'key' | 'modRevision'>): Sent<'Compare'> {
  return { key, of: OF.modified, is: IS.equal, modRevision }
}
