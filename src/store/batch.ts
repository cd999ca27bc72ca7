/**
 * Combines the reads and writes of many documents into few requests, for stores that support it.
 *
 * No operation waits for a batch to fill. The operations of one tick are sent together, and so are
 * those that arrive while all connections are busy.
 */

import { BackendError } from '../errors/errors.ts'
import { nextTick } from '../runtime/next-tick.ts'
import type { Runtime, Timer } from '../runtime/runtime.ts'
import { compareByName } from '../util/compare-by-name.ts'
import { InterruptedBatchError } from './interrupted-batch-error.ts'
import type { ReadResult, Store, WriteRequest } from './store.ts'

/** The limit on documents in one request. MySQL reports their outcomes as the bits of a number. */
export const MAX_BATCH_SIZE = 50
/** A longer document is written alone, which bounds the size of a request. */
const MAX_BATCHED_VALUE_LENGTH = 8192
/** A request gives up its slot after this long, because it may be waiting for a locked document. */
const SLOT_TIMEOUT_MS = 250
const MAX_ISOLATED_NAMES = 10_000
/** How long no batches are sent after an error that suggests that the server rejects them. */
const PAUSE_AFTER_ERROR_MS = 60_000

/**
 * The requests that a store can send. The names in a batch are distinct and sorted, so that batches
 * of different clients cannot deadlock.
 *
 * A batch method resolves to one result for each document. It may instead resolve to `undefined` if
 * it definitely wrote nothing. Each operation is then sent alone.
 */
export interface BatchTransport extends Pick<Store, 'read' | 'compareAndSet'> {
  /** How many requests can be in flight without waiting for a connection. */
  readonly maxInFlight: number

  readMany(names: readonly string[]): Promise<readonly ReadResult[] | undefined>

  /**
   * Performs independent conditional writes, each with the guarantees of `compareAndSet`. Either
   * all of them create a document, or none does. The result for a locked document may be `false`.
   */
  compareAndSetMany(requests: readonly WriteRequest[]): Promise<readonly boolean[] | undefined>
}

interface Operation<Result> {
  readonly name: string
  readonly resolve: (result: Result | Promise<Result>) => void
  readonly reject: (error: unknown) => void
}

type QueuedRead = Operation<ReadResult> & { readonly kind: 'read' }
type QueuedWrite = Operation<boolean> & {
  readonly kind: 'create' | 'update'
  readonly request: WriteRequest
}
type QueuedOperation = QueuedRead | QueuedWrite

export class RequestBatcher {
  readonly #transport: BatchTransport
  readonly #runtime: Runtime
  #queue: QueuedOperation[] = []
  /** The requests in flight that count towards `maxInFlight`, oldest first. */
  readonly #slots = new Set<{ readonly expiresAt: number }>()
  #slotTimer: Timer | undefined
  /**
   * The documents whose last batched write did not succeed, oldest first. They may be locked or
   * contended, so they are written alone until a write succeeds.
   */
  readonly #isolatedNames = new Set<string>()
  #isFlushScheduled = false
  #pausedUntil = -Infinity

  constructor(transport: BatchTransport, runtime: Runtime) {
    this.#transport = transport
    this.#runtime = runtime
  }

  read(name: string): Promise<ReadResult> {
    return new Promise((resolve, reject) => this.#enqueue({ kind: 'read', name, resolve, reject }))
  }

  compareAndSet(request: WriteRequest): Promise<boolean> {
    const { name, expectedVersion, value } = request
    if (this.#isolatedNames.has(name) || value.length > MAX_BATCHED_VALUE_LENGTH)
      return this.#writeAlone(request)
    const kind = expectedVersion === '' ? 'create' : 'update'
    return new Promise((resolve, reject) => this.#enqueue({ kind, name, request, resolve, reject }))
  }

  /** Rejects the operations that have not been sent yet. */
  rejectQueued(error: unknown): void {
    this.#slotTimer?.cancel()
    for (const { reject } of this.#queue.splice(0)) reject(error)
  }

  #enqueue(operation: QueuedOperation): void {
    this.#queue.push(operation)
    this.#scheduleFlush()
  }

  /** Flushes once the pending promise callbacks have run, because they may add operations. */
  #scheduleFlush(): void {
    if (this.#isFlushScheduled || this.#queue.length === 0) return
    this.#isFlushScheduled = true
    nextTick(() => this.#flush())
  }

  #flush(): void {
    this.#isFlushScheduled = false
    this.#slotTimer?.cancel()
    const now = this.#runtime.monotonicMs()
    for (const slot of this.#slots) if (slot.expiresAt <= now) this.#slots.delete(slot)
    while (this.#queue.length > 0 && this.#slots.size < this.#transport.maxInFlight)
      void this.#sendInSlot(this.#takeBatch(), now)
    const [oldest] = this.#slots
    if (oldest && this.#queue.length > 0)
      this.#slotTimer = this.#runtime.after(Math.ceil(oldest.expiresAt - now), () => this.#flush())
  }

  /** Removes the oldest operation from the queue, and those that can share its request. */
  #takeBatch(): readonly QueuedOperation[] {
    if (this.#queue.length === 1) return this.#queue.splice(0)
    const kind = this.#queue[0]?.kind
    const batch = new Map<string, QueuedOperation>()
    const rest: QueuedOperation[] = []
    for (const operation of this.#queue) {
      const fitsBatch =
        operation.kind === kind && batch.size < MAX_BATCH_SIZE && !batch.has(operation.name)
      if (fitsBatch) batch.set(operation.name, operation)
      else rest.push(operation)
    }
    this.#queue = rest
    return [...batch.values()].sort(compareByName)
  }

  async #sendInSlot(batch: readonly QueuedOperation[], now: number): Promise<void> {
    const slot = { expiresAt: now + SLOT_TIMEOUT_MS }
    this.#slots.add(slot)
    try {
      if (batch.length === 1 || now < this.#pausedUntil) await this.#sendEachAlone(batch)
      else if (batch.every(isRead)) await this.#readBatch(batch)
      else await this.#writeBatch(batch as readonly QueuedWrite[])
    } catch (error) {
      for (const { reject } of batch) reject(error)
    }
    this.#slots.delete(slot)
    this.#scheduleFlush()
  }

  async #readBatch(reads: readonly QueuedRead[]): Promise<unknown> {
    const results = await this.#transport
      .readMany(reads.map(({ name }) => name))
      .catch((error: unknown) => {
        if (!mayBeCausedByBatching(error)) throw error
        this.#pause()
        return undefined
      })
    if (!results) return this.#sendEachAlone(reads)
    for (const [index, result] of results.entries()) reads[index]?.resolve(result)
    return undefined
  }

  async #writeBatch(writes: readonly QueuedWrite[]): Promise<unknown> {
    const results = await this.#transport
      .compareAndSetMany(writes.map(({ request }) => request))
      .catch((error: unknown) => {
        for (const { name } of writes) this.#isolate(name)
        if (!mayBeCausedByBatching(error)) throw error
        this.#pause()
        throw new InterruptedBatchError(error)
      })
    if (!results) return this.#sendEachAlone(writes)
    for (const [index, { name, resolve }] of writes.entries()) {
      const isWritten = results[index] === true
      if (!isWritten) this.#isolate(name)
      resolve(isWritten)
    }
    return undefined
  }

  /** Resolves when the first operation has finished, and its connection is free again. */
  #sendEachAlone(operations: readonly QueuedOperation[]): Promise<unknown> {
    return new Promise((onFinished) => {
      for (const operation of operations) this.#sendAlone(operation).then(onFinished, onFinished)
    })
  }

  #sendAlone(operation: QueuedOperation): Promise<void> {
    return operation.kind === 'read'
      ? this.#transport.read(operation.name).then(operation.resolve, operation.reject)
      : this.#writeAlone(operation.request).then(operation.resolve, operation.reject)
  }

  async #writeAlone(request: WriteRequest): Promise<boolean> {
    const isWritten = await this.#transport.compareAndSet(request)
    if (isWritten) this.#isolatedNames.delete(request.name)
    return isWritten
  }

  #isolate(name: string): void {
    this.#isolatedNames.add(name)
    if (this.#isolatedNames.size <= MAX_ISOLATED_NAMES) return
    const [oldest = name] = this.#isolatedNames
    this.#isolatedNames.delete(oldest)
  }

  #pause(): void {
    this.#pausedUntil = this.#runtime.monotonicMs() + PAUSE_AFTER_ERROR_MS
  }
}

function isRead(operation: QueuedOperation): operation is QueuedRead {
  return operation.kind === 'read'
}

/** Whether a request for one document may succeed, although a batch has failed with this error. */
function mayBeCausedByBatching(error: unknown): error is BackendError {
  return error instanceof BackendError && ['UNKNOWN', 'PERMISSION_DENIED'].includes(error.code)
}
