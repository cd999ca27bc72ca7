/**
 * The replicated key-value state of an etcd cluster, with revisions. Executes transactions and
 * range requests, and reports the changes since a revision. Fields that the backend omits take
 * their defaults.
 */

import { GRPC_STATUS } from '../../../src/backends/etcd/grpc/errors.ts'
import {
  COMPARE_RESULT,
  COMPARE_TARGET,
  EVENT_TYPE,
  type Message,
  type MessageInit,
  SORT_ORDER,
  SORT_TARGET,
} from '../../../src/backends/etcd/grpc/rpc.ts'

const NO_BYTES = Buffer.alloc(0)
const NO_KEY: Message<'KeyValue'> = {
  key: NO_BYTES,
  createRevision: 0,
  modRevision: 0,
  version: 0,
  value: NO_BYTES,
  lease: 0n,
}

/**
 * The steps that a transaction will execute. All conditions, including those of nested
 * transactions, are evaluated before any write.
 */
interface TransactionPath {
  readonly succeeded: boolean
  readonly steps: readonly (MessageInit<'RequestOp'> | TransactionPath)[]
}

/** All changes at one revision. */
export interface Change {
  readonly revision: number
  readonly events: readonly Message<'Event'>[]
}

/** An error reply from a member. */
export class MemberError extends Error {
  /** The gRPC status code. */
  readonly grpcCode: number

  constructor(grpc: number, message: string) {
    super(message)
    this.grpcCode = grpc
  }
}

export interface KeyRange {
  readonly key: Buffer
  /** The exclusive end of the range. If empty, the range is the single key. */
  readonly rangeEnd?: Buffer
}

export class KeyValueStore {
  /** The term of the latest leader, which every header reports. */
  raftTerm = 1
  revision = 1

  readonly #onChange: (change: Change) => void
  readonly #hasLease: (id: bigint) => boolean
  /** Unsorted. Keys are sorted bytewise when read. */
  readonly #keys = new Map<string, Message<'KeyValue'>>()

  constructor(hasLease: (id: bigint) => boolean, onChange: (change: Change) => void) {
    this.#hasLease = hasLease
    this.#onChange = onChange
  }

  header(): Message<'ResponseHeader'> {
    return { clusterId: 1n, memberId: 1n, revision: this.revision, raftTerm: this.raftTerm }
  }

  get size(): number {
    return this.#keys.size
  }

  /** @throws MemberError, in which case nothing was changed. */
  transact(transaction: MessageInit<'TxnRequest'>): MessageInit<'TxnResponse'> {
    const path = this.#resolvePath(transaction)
    this.#validate(path)
    return { ...this.#write((events) => this.#execute(path, events)), header: this.header() }
  }

  delete(request: MessageInit<'DeleteRangeRequest'>): number {
    return this.#write((events) => this.#delete(request, events))
  }

  /** Deletes all keys that are attached to a lease. */
  deleteByLease(lease: bigint): void {
    this.#write((events) => {
      for (const kv of [...this.#keys.values()]) if (kv.lease === lease) this.#delete(kv, events)
    })
  }

  /** All keys that are attached to a lease. */
  listByLease(lease: bigint): Message<'KeyValue'>[] {
    return [...this.#keys.values()].filter((kv) => kv.lease === lease)
  }

  range(request: MessageInit<'RangeRequest'>): MessageInit<'RangeResponse'> {
    const {
      key = NO_BYTES,
      rangeEnd,
      limit = 0,
      sortOrder = SORT_ORDER.none,
      sortTarget = SORT_TARGET.key,
      countOnly,
      maxCreateRevision = Infinity,
    } = request
    const inRange = this.listInRange({ key, ...(rangeEnd ? { rangeEnd } : {}) })
    const found = inRange.filter(({ createRevision }) => createRevision <= maxCreateRevision)
    const direction = sortOrder === SORT_ORDER.descend ? -1 : 1
    if (sortTarget === SORT_TARGET.create)
      found.sort((a, b) => direction * (a.createRevision - b.createRevision))
    const kvs = countOnly ? [] : limit > 0 ? found.slice(0, limit) : found
    return { kvs, count: inRange.length, more: kvs.length < found.length }
  }

  listInRange(range: KeyRange): Message<'KeyValue'>[] {
    if (!range.rangeEnd || range.rangeEnd.length === 0) {
      const kv = this.#keys.get(toSortableString(range.key))
      return kv ? [kv] : []
    }
    const isInRange = createRangeMatcher(range)
    return [...this.#keys]
      .flatMap(([text, kv]) => (isInRange(text) ? [kv] : []))
      .sort((a, b) => a.key.compare(b.key))
  }

  #write<T>(work: (events: Message<'Event'>[]) => T): T {
    const events: Message<'Event'>[] = []
    const outcome = work(events)
    if (events.length > 0) {
      this.revision += 1
      this.#onChange({ revision: this.revision, events })
    }
    return outcome
  }

  #resolvePath({
    compare = [],
    success = [],
    failure = [],
  }: MessageInit<'TxnRequest'>): TransactionPath {
    const succeeded = compare.every((condition) => this.#evaluate(condition))
    const steps = (succeeded ? success : failure).map((step) =>
      step.requestTxn ? this.#resolvePath(step.requestTxn) : step,
    )
    return { succeeded, steps }
  }

  #evaluate(condition: MessageInit<'Compare'>): boolean {
    const { key = NO_BYTES, rangeEnd } = condition
    const kvs = this.listInRange({ key, ...(rangeEnd ? { rangeEnd } : {}) })
    // A key that does not exist has no value to compare.
    if (kvs.length === 0)
      return condition.target !== COMPARE_TARGET.value && meetsCondition(condition, NO_KEY)
    return kvs.every((kv) => meetsCondition(condition, kv))
  }

  /** @throws MemberError */
  #validate(path: TransactionPath): void {
    const written = new Set<string>()
    for (const put of listPuts(path)) {
      const text = toSortableString(put.key!)
      if (written.has(text))
        throw new MemberError(
          GRPC_STATUS.invalidArgument,
          'etcdserver: duplicate key given in txn request',
        )
      written.add(text)
      if (put.lease !== undefined && put.lease !== 0n && !this.#hasLease(put.lease))
        throw new MemberError(GRPC_STATUS.notFound, 'etcdserver: requested lease not found')
    }
  }

  #execute(
    { succeeded, steps }: TransactionPath,
    events: Message<'Event'>[],
  ): MessageInit<'TxnResponse'> {
    const responses = steps.map((step): MessageInit<'ResponseOp'> => {
      if ('steps' in step) return { responseTxn: this.#execute(step, events) }
      if (step.requestPut) return this.#put(step.requestPut, events)
      if (step.requestDeleteRange)
        return { responseDeleteRange: { deleted: this.#delete(step.requestDeleteRange, events) } }
      return { responseRange: this.range(step.requestRange!) }
    })
    return { succeeded, responses }
  }

  #put(
    { key = NO_BYTES, value = NO_BYTES, lease = 0n }: MessageInit<'PutRequest'>,
    events: Message<'Event'>[],
  ): MessageInit<'ResponseOp'> {
    const before = this.#keys.get(toSortableString(key))
    const modRevision = this.revision + 1
    const kv: Message<'KeyValue'> = {
      key,
      createRevision: before?.createRevision ?? modRevision,
      modRevision,
      version: (before?.version ?? 0) + 1,
      value,
      lease,
    }
    this.#keys.set(toSortableString(key), kv)
    events.push({ type: EVENT_TYPE.put, kv })
    return { responsePut: {} }
  }

  #delete(
    { key = NO_BYTES, rangeEnd }: MessageInit<'DeleteRangeRequest'>,
    events: Message<'Event'>[],
  ): number {
    const deleted = this.listInRange({ key, ...(rangeEnd ? { rangeEnd } : {}) })
    for (const kv of deleted) {
      this.#keys.delete(toSortableString(kv.key))
      events.push({
        type: EVENT_TYPE.delete,
        kv: { ...NO_KEY, key: kv.key, modRevision: this.revision + 1 },
      })
    }
    return deleted.length
  }
}

/** Maps each byte to one character, so that the strings sort bytewise. */
function toSortableString(key: Buffer): string {
  return key.toString('latin1')
}

/** Whether a key lies in a range. */
export function createRangeMatcher({
  key,
  rangeEnd = NO_BYTES,
}: KeyRange): (text: string) => boolean {
  const [first, end] = [toSortableString(key), toSortableString(rangeEnd)]
  if (end === '') return (text) => text === first
  return end === '\0' ? (text) => text >= first : (text) => text >= first && text < end
}

function meetsCondition(condition: MessageInit<'Compare'>, kv: Message<'KeyValue'>): boolean {
  const order = compareField(condition, kv)
  switch (condition.result ?? COMPARE_RESULT.equal) {
    case COMPARE_RESULT.equal:
      return order === 0
    case COMPARE_RESULT.greater:
      return order > 0
    case COMPARE_RESULT.less:
      return order < 0
    default:
      return order !== 0
  }
}

/** Returns a negative number if the key's field is less than the condition's operand. */
function compareField(condition: MessageInit<'Compare'>, kv: Message<'KeyValue'>): number {
  const {
    version = 0,
    createRevision = 0,
    modRevision = 0,
    value = NO_BYTES,
    lease = 0n,
  } = condition
  switch (condition.target ?? COMPARE_TARGET.version) {
    case COMPARE_TARGET.version:
      return kv.version - version
    case COMPARE_TARGET.create:
      return kv.createRevision - createRevision
    case COMPARE_TARGET.mod:
      return kv.modRevision - modRevision
    case COMPARE_TARGET.value:
      return kv.value.compare(value)
    default:
      return Number(kv.lease - lease)
  }
}

function* listPuts({ steps }: TransactionPath): Generator<MessageInit<'PutRequest'>> {
  for (const step of steps) {
    if ('steps' in step) yield* listPuts(step)
    else if (step.requestPut) yield step.requestPut
  }
}
