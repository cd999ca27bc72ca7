/**
 * The key layout in etcd. As in etcd's lock and election recipes (`client/v3/concurrency`), each
 * request is a key `PREFIX NAME/SUFFIX` with a lease, and the queue of a name is all keys below
 * `PREFIX NAME/` in order of creation. Go programs and `etcdctl` can therefore join the same queue.
 */

import { type LockRequest, MAX_CAPACITY } from '../../../contract.ts'
import { BackendError } from '../../../errors/errors.ts'
import { escapeControlChars } from '../../../util/escape.ts'
import type { KeyRange } from '../grpc/rpc.ts'
import { type KeyPrefixes, type KeySpace, resolveKeySpace } from '../key-space.ts'

// The suffix of a key states the kind of its request, so that a transaction can check for requests
// of other kinds without reading any value:
//
//   holdfast-ID                        a writer or candidate
//   holdfast-read-ID                   a reader
//   holdfast-capacity-100-weight-1-ID  a request in a private queue
const OWN_MARKER = 'holdfast-'
const READER_MARKER = 'holdfast-read-'
const CAPACITY_MARKER = 'holdfast-capacity-'

type RequestKind = Pick<LockRequest, 'weight' | 'capacity'>

const READER: RequestKind = { weight: 1, capacity: MAX_CAPACITY }

/** Whether a request is a reader of a read-write lock, or a record such as those of a job's log. */
export function isReader({ weight, capacity }: RequestKind): boolean {
  return weight === READER.weight && capacity === READER.capacity
}

/** Whether a request takes the whole capacity of its queue. */
export function isExclusive({ weight, capacity }: RequestKind): boolean {
  return weight === capacity
}

/** Whether a key in this range has the form of a holdfast request for that very name. */
export function isRequestKey(key: Buffer, queueRange: KeyRange): boolean {
  const suffix = key.toString('latin1', queueRange.key.length)
  return suffix.startsWith(OWN_MARKER) && !suffix.includes('/')
}

/** The queues that are stored under one key prefix. */
interface Namespace {
  /** The start of their names, which the key omits. */
  readonly namePrefix: 'lock:' | 'election:' | ''
  readonly keyPrefix: string
  /** The URL parameter that has set `keyPrefix`, if any. Names are then stored verbatim. */
  readonly parameter?: 'lockPrefix' | 'electionPrefix' | undefined
}

/** Maps queue names to keys, and back. */
export class KeyLayout {
  readonly keySpace: KeySpace
  readonly #recipeNamespaces: readonly Namespace[]
  readonly #privateNamespace: Namespace

  constructor(prefixes: KeyPrefixes = {}) {
    const { lockPrefix, electionPrefix } = prefixes
    this.keySpace = resolveKeySpace(prefixes)
    this.#privateNamespace = { namePrefix: '', keyPrefix: this.keySpace.privateQueuePrefix }
    this.#recipeNamespaces = [
      {
        namePrefix: 'lock:',
        keyPrefix: this.keySpace.lockPrefix,
        parameter: lockPrefix === undefined ? undefined : 'lockPrefix',
      },
      {
        namePrefix: 'election:',
        keyPrefix: this.keySpace.electionPrefix,
        parameter: electionPrefix === undefined ? undefined : 'electionPrefix',
      },
    ]
  }

  /** Describes where the keys are, for operators. */
  describePrefixes(): string {
    const custom = this.#recipeNamespaces.flatMap(({ parameter, keyPrefix }) =>
      parameter ? `the ${parameter} "${keyPrefix}"` : [],
    )
    return [`the key prefix "${this.keySpace.root}"`, ...custom].join(' and ')
  }

  /** The `lockPrefix` and `electionPrefix` that were set in the URL. */
  get customPrefixes(): string[] {
    return this.#recipeNamespaces.flatMap((each) => (each.parameter ? each.keyPrefix : []))
  }

  /** The prefixes on which the user's role needs `readwrite`. */
  get requiredPrefixes(): string[] {
    return [this.keySpace.root, ...this.customPrefixes]
  }

  /**
   * Whether a queue follows etcd's recipe: it may contain the keys of other clients, and its
   * fencing tokens are revisions. All requests in such a queue have the same capacity.
   */
  isRecipeQueue(name: string): boolean {
    return this.#getNamespace(name) !== this.#privateNamespace
  }

  /**
   * Rejects a name that other clients of a custom prefix would store differently. If holdfast
   * escaped `a/b`, it and a Go program could both hold that lock. If it did not, `a` would wait for
   * `a/b`.
   *
   * @throws BackendError `INVALID_CONFIG`
   */
  checkName(name: string): void {
    this.checkIsNotKeyPath(name)
    const { parameter, namePrefix } = this.#getNamespace(name)
    const [character] = (parameter && /[/%]/.exec(name)) ?? []
    if (character === undefined) return
    throw new BackendError(
      'INVALID_CONFIG',
      `etcd: the name "${escapeControlChars(name.slice(namePrefix.length))}" contains "${character}", which ${parameter} does not allow, because holdfast and other etcd clients might not exclude each other. In all clients, use another character, such as ":", or move a common path into ${parameter}`,
    )
  }

  /**
   * Rejects a name that repeats its prefix, as a path that was copied from a Go program does.
   * Inspecting it would report a held lock as free.
   *
   * @throws BackendError `INVALID_CONFIG`
   */
  checkIsNotKeyPath(name: string): void {
    const { parameter, namePrefix, keyPrefix } = this.#getNamespace(name)
    if (!parameter || !keyPrefix.includes('/') || !name.startsWith(namePrefix + keyPrefix)) return
    const path = escapeControlChars(name.slice(namePrefix.length))
    throw new BackendError(
      'INVALID_CONFIG',
      `etcd: the name "${path}" starts with ${parameter}, which holdfast adds itself; use "${path.slice(keyPrefix.length)}"`,
    )
  }

  /** Returns the key of a request. `id` must be hexadecimal, and unique within the queue. */
  getRequestKey(name: string, id: string, kind: RequestKind): Buffer {
    return Buffer.from(this.#getKindPrefix(name, kind) + id)
  }

  /** Returns the text with which the keys of all requests of one kind start. */
  #getKindPrefix(name: string, kind: RequestKind): string {
    const recipeMarker = isReader(kind) ? READER_MARKER : OWN_MARKER
    const marker = this.isRecipeQueue(name) ? recipeMarker : getPrivateMarker(kind)
    return `${this.#getPath(name)}/${marker}`
  }

  /**
   * Returns the key that marks an owner as cancelled. Its value is `force-released` if an operator
   * removed the request.
   */
  getTombstoneKey(ownerId: string): Buffer {
    return Buffer.from(this.keySpace.tombstonePrefix + ownerId)
  }

  /** Returns the range that contains all requests for one name. */
  getQueueRange(name: string): KeyRange {
    return getPrefixRange(`${this.#getPath(name)}/`)
  }

  /** Returns the ranges that contain all keys in a queue, except those of readers. */
  getNonReaderRanges(name: string): readonly KeyRange[] {
    return this.splitByKind(name, READER).slice(1)
  }

  /**
   * Returns the ranges in which each earlier key blocks a request of this kind, while no other key
   * does. There are no such ranges for permits.
   */
  getBlockerRanges(name: string, kind: RequestKind): readonly KeyRange[] | undefined {
    if (isExclusive(kind)) return [this.getQueueRange(name)]
    return isReader(kind) && this.isRecipeQueue(name) ? this.getNonReaderRanges(name) : undefined
  }

  /** Returns the ranges that contain the requests with another capacity, if there can be any. */
  getOtherCapacityRanges(name: string, capacity: number): readonly KeyRange[] {
    if (this.isRecipeQueue(name)) return []
    const start = `${this.#getPath(name)}/${CAPACITY_MARKER}`
    return subtractRange(getPrefixRange(start), getPrefixRange(`${start}${capacity}-`))
  }

  /** Splits a queue into the requests of this kind, and all other keys. */
  splitByKind(name: string, kind: RequestKind): readonly [same: KeyRange, ...others: KeyRange[]] {
    const same = getPrefixRange(this.#getKindPrefix(name, kind))
    return [same, ...subtractRange(this.getQueueRange(name), same)]
  }

  /** Returns the ranges that contain the requests for all names that start with `prefix`. */
  getListRanges(prefix: string): KeyRange[] {
    const wholeNamespaces = this.#recipeNamespaces.filter(
      ({ namePrefix }) => namePrefix !== prefix && namePrefix.startsWith(prefix),
    )
    return [this.#getPath(prefix), ...wholeNamespaces.map(({ keyPrefix }) => keyPrefix)].map(
      getPrefixRange,
    )
  }

  /** Returns the name of the queue that contains a key, or `undefined` if there is none. */
  parseName(key: Buffer): string | undefined {
    const text = key.toString()
    const namespace = [...this.#recipeNamespaces, this.#privateNamespace].find(({ keyPrefix }) =>
      text.startsWith(keyPrefix),
    )
    if (!namespace) return undefined
    // As in the recipe, every key below a name belongs to that name's queue, at any depth.
    const [, storedName] = /^([^/]+)\//.exec(text.slice(namespace.keyPrefix.length)) ?? []
    if (storedName === undefined) return undefined
    return namespace.namePrefix + (namespace.parameter ? storedName : unescapeName(storedName))
  }

  #getPath(name: string): string {
    const { namePrefix, keyPrefix, parameter } = this.#getNamespace(name)
    const localName = name.slice(namePrefix.length)
    return keyPrefix + (parameter ? localName : escapeName(localName))
  }

  #getNamespace(name: string): Namespace {
    for (const namespace of this.#recipeNamespaces)
      if (name.startsWith(namespace.namePrefix)) return namespace
    return this.#privateNamespace
  }
}

function getPrivateMarker({ capacity, weight }: RequestKind): string {
  return `${CAPACITY_MARKER}${capacity}-weight-${weight}-`
}

/** Escapes slashes, so that no name's range contains another's. */
function escapeName(name: string): string {
  return name.replaceAll('%', '%25').replaceAll('/', '%2F')
}

function unescapeName(name: string): string {
  return name.replaceAll('%2F', '/').replaceAll('%25', '%')
}

/** Returns the range of all keys that start with `prefix`, which must not be empty. */
export function getPrefixRange(prefix: string): KeyRange {
  const key = Buffer.from(prefix)
  const rangeEnd = Buffer.from(key)
  // UTF-8 never contains the byte 0xFF, so this cannot overflow.
  rangeEnd[rangeEnd.length - 1]! += 1
  return { key, rangeEnd }
}

function subtractRange(outer: KeyRange, inner: KeyRange): KeyRange[] {
  return [
    { key: outer.key, rangeEnd: inner.key },
    { key: inner.rangeEnd, rangeEnd: outer.rangeEnd },
  ]
}

/**
 * A pool of the IDs that make this client's keys unique.
 *
 * etcd keeps each deleted key in its index until the next compaction, and every range request
 * visits those keys. With a new key for each request, 20,000 acquisitions of one name make the next
 * one ten times as expensive. With this pool, a name has at most as many keys per client as that
 * client has had concurrent requests. Go's recipe likewise has one key per session.
 */
export class KeyIdPool {
  readonly #clientId: string
  readonly #freeIds: string[] = []
  #createdCount = 0

  /** @param clientId - Must be unique among all clients of the cluster, past and present. */
  constructor(clientId: string) {
    this.#clientId = clientId
  }

  take(): string {
    return this.#freeIds.pop() ?? this.#clientId + (this.#createdCount++).toString(16)
  }

  /** Pools an ID for reuse. No key may have it, and no in-flight write may create such a key. */
  returnToPool(id: string): void {
    this.#freeIds.push(id)
  }
}
