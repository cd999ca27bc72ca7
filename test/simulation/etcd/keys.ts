/**
 * The replicated key-value state of an etcd cluster, with revisions. Executes transactions and
 * range requests, and reports the changes since a revision. Fields that the backend omits take
 * their defaults.
 */
import { GRPC_STATUS } from '../../../src/backends/etcd/errors.ts'
import type { Message, MessageInit } from '../../../src/backends/etcd/rpc.ts'
import {
  SORT_TARGET,
  EVENT_TYPE,
  COMPARE_RESULT,
  COMPARE_TARGET,
  SORT_ORDER,
} from '../../../src/backends/etcd/rpc.ts'

const NOTHING = Buffer.alloc(0)
const NO_KEY: Message<'KeyValue'> = {
  key: NOTHING,
  createRevision: 0,
  modRevision: 0,
  version: 0,
  value: NOTHING,
  lease: 0n,
}

/**
 * The steps that a transaction will execute. All conditions, including those of nested
 * transactions, are evaluated before any write.
 */
interface Path {
  readonly succeeded: boolean
  readonly steps: readonly (MessageInit<'RequestOp'> | Path)[]
}

/** All changes at one revision. */
export interface Change {
  readonly revision: number
  readonly events: readonly Message<'Event'>[]
}

/** An error reply from a member. */
export class Refusal extends Error {
  /** The gRPC status code. */
  readonly grpc: number

  constructor(grpc: number, message: string) {
    super(message)
    this.grpc = grpc
  }
}

export interface KeyRange {
  readonly key: Buffer
  /** The exclusive end of the range. If empty, the range is the single key. */
  readonly rangeEnd?: Buffer
}

export class Keys {
  /** The term of the latest leader, which every header reports. */
  raftTerm = 1
  revision = 1

  readonly #changed: (change: Change) => void
  readonly #hasLease: (id: bigint) => boolean
  /** Unsorted. Keys are sorted bytewise when read. */
  readonly #keys = new Map<string, Message<'KeyValue'>>()

  constructor(hasLease: (id: bigint) => boolean, changed: (change: Change) => void) {
    this.#hasLease = hasLease
    this.#changed = changed
  }

  header(): Message<'ResponseHeader'> {
    return { clusterId: 1n, memberId: 1n, revision: this.revision, raftTerm: this.raftTerm }
  }

  get size(): number {
    return this.#keys.size
  }

  /** @throws Refusal, in which case nothing was changed. */
  transact(transaction: MessageInit<'TxnRequest'>): MessageInit<'TxnResponse'> {
    const path = this.#pathOf(transaction)
    this.#check(path)
    return { ...this.#write((events) => this.#carryOut(path, events)), header: this.header() }
  }

  delete(request: MessageInit<'DeleteRangeRequest'>): number {
    return this.#write((events) => this.#delete(request, events))
  }

  /** Deletes all keys that are attached to a lease. */
  deleteOf(lease: bigint): void {
    this.#write((events) => {
      for (const kv of [...this.#keys.values()]) if (kv.lease === lease) this.#delete(kv, events)
    })
  }

  /** All keys that are attached to a lease. */
  of(lease: bigint): Message<'KeyValue'>[] {
    return [...this.#keys.values()].filter((kv) => kv.lease === lease)
  }

  range(request: MessageInit<'RangeRequest'>): MessageInit<'RangeResponse'> {
    const {
      key = NOTHING,
      rangeEnd,
      limit = 0,
      sortOrder = SORT_ORDER.none,
      sortTarget = SORT_TARGET.key,
      countOnly,
    } = request
    const found = this.in({ key, ...(rangeEnd ? { rangeEnd } : {}) })
    if (sortOrder === SORT_ORDER.ascend && sortTarget === SORT_TARGET.create)
      found.sort((a, b) => a.createRevision - b.createRevision)
    const kvs = countOnly ? [] : limit > 0 ? found.slice(0, limit) : found
    return { kvs, count: found.length, more: kvs.length < found.length }
  }

  in(range: KeyRange): Message<'KeyValue'>[] {
    if (!range.rangeEnd || range.rangeEnd.length === 0) {
      const kv = this.#keys.get(textOf(range.key))
      return kv ? [kv] : []
    }
    const isIn = within(range)
    return [...this.#keys]
      .flatMap(([text, kv]) => (isIn(text) ? [kv] : []))
      .sort((a, b) => a.key.compare(b.key))
  }

  #write<T>(work: (events: Message<'Event'>[]) => T): T {
    const events: Message<'Event'>[] = []
    const outcome = work(events)
    if (events.length > 0) {
      this.revision += 1
      this.#changed({ revision: this.revision, events })
    }
    return outcome
  }

  #pathOf({ compare = [], success = [], failure = [] }: MessageInit<'TxnRequest'>): Path {
    const succeeded = compare.every((each) => this.#isTrue(each))
    const steps = (succeeded ? success : failure).map((step) =>
      step.requestTxn ? this.#pathOf(step.requestTxn) : step,
    )
    return { succeeded, steps }
  }

  #isTrue(condition: MessageInit<'Compare'>): boolean {
    const { key = NOTHING, rangeEnd } = condition
    const kvs = this.in({ key, ...(rangeEnd ? { rangeEnd } : {}) })
    // A key that does not exist has no value to compare.
    if (kvs.length === 0)
      return condition.target !== COMPARE_TARGET.value && meets(condition, NO_KEY)
    return kvs.every((kv) => meets(condition, kv))
  }

  /** @throws Refusal */
  #check(path: Path): void {
    const written = new Set<string>()
    for (const put of putsOf(path)) {
      const text = textOf(put.key!)
      if (written.has(text))
        throw new Refusal(
          GRPC_STATUS.invalidArgument,
          'etcdserver: duplicate key given in txn request',
        )
      written.add(text)
      if (put.lease !== undefined && put.lease !== 0n && !this.#hasLease(put.lease))
        throw new Refusal(GRPC_STATUS.notFound, 'etcdserver: requested lease not found')
    }
  }

  #carryOut({ succeeded, steps }: Path, events: Message<'Event'>[]): MessageInit<'TxnResponse'> {
    const responses = steps.map((step): MessageInit<'ResponseOp'> => {
      if ('steps' in step) return { responseTxn: this.#carryOut(step, events) }
      if (step.requestPut) return this.#put(step.requestPut, events)
      if (step.requestDeleteRange)
        return { responseDeleteRange: { deleted: this.#delete(step.requestDeleteRange, events) } }
      return { responseRange: this.range(step.requestRange!) }
    })
    return { succeeded, responses }
  }

  #put(
    { key = NOTHING, value = NOTHING, lease = 0n }: MessageInit<'PutRequest'>,
    events: Message<'Event'>[],
  ): MessageInit<'ResponseOp'> {
    const before = this.#keys.get(textOf(key))
    const modRevision = this.revision + 1
    const kv: Message<'KeyValue'> = {
      key,
      createRevision: before?.createRevision ?? modRevision,
      modRevision,
      version: (before?.version ?? 0) + 1,
      value,
      lease,
    }
    this.#keys.set(textOf(key), kv)
    events.push({ type: EVENT_TYPE.put, kv })
    return { responsePut: {} }
  }

  #delete(
    { key = NOTHING, rangeEnd }: MessageInit<'DeleteRangeRequest'>,
    events: Message<'Event'>[],
  ): number {
    const gone = this.in({ key, ...(rangeEnd ? { rangeEnd } : {}) })
    for (const kv of gone) {
      this.#keys.delete(textOf(kv.key))
      events.push({
        type: EVENT_TYPE.delete,
        kv: { ...NO_KEY, key: kv.key, modRevision: this.revision + 1 },
      })
    }
    return gone.length
  }
}

/** Maps each byte to one character, so that the strings sort bytewise. */
function textOf(key: Buffer): string {
  return key.toString('latin1')
}

/** Whether a key lies in a range. */
export function within({ key, rangeEnd = NOTHING }: KeyRange): (text: string) => boolean {
  const [first, end] = [textOf(key), textOf(rangeEnd)]
  if (end === '') return (text) => text === first
  return end === '\0' ? (text) => text >= first : (text) => text >= first && text < end
}

function meets(condition: MessageInit<'Compare'>, kv: Message<'KeyValue'>): boolean {
  const order = orderOf(condition, kv)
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
function orderOf(condition: MessageInit<'Compare'>, kv: Message<'KeyValue'>): number {
  const {
    version = 0,
    createRevision = 0,
    modRevision = 0,
    value = NOTHING,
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

function* putsOf({ steps }: Path): Generator<MessageInit<'PutRequest'>> {
  for (const step of steps) {
    if ('steps' in step) yield* putsOf(step)
    else if (step.requestPut) yield step.requestPut
  }
}
