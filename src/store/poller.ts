import type { TaskScheduler } from '../contract.ts'
import type { Runtime } from '../runtime/runtime.ts'
import type { PooledStore, SummaryUpdate } from './pooled-store.ts'
import type { RequestTracker } from './request-tracker.ts'

/** The limit on polls in flight that each read a single document or summary. */
const MAX_SINGLE_READS = 8
/** The limit on batched polls in flight. It leaves most of a pool's connections to commands. */
const MAX_BATCHES = 1
const MAX_BATCH_SIZE = 500
/**
 * The minimum time between the starts of two batches, unless a full one is due. Without it, the
 * staggered timers of many documents would keep a connection busy with tiny batches.
 */
const BATCH_INTERVAL_MS = 10
/** A small batch with a moving queue is followed sooner, so that its waiter can poll early. */
const BATCH_INTERVAL_PER_NAME_MS = 2

/** A document for which this client has waiters. */
export interface PollTarget {
  readonly name: string
  /** Whether the holders or the first waiter have changed so recently that polls come early. */
  readonly isQueueMoving: boolean
  /** Whether the next poll may show a grant, whose claim needs the whole document. */
  readonly isNearFront: boolean
  handleSummary(update: SummaryUpdate): void
  /** Reads the whole document. */
  refresh(): Promise<unknown>
  /** Called if a poll has failed, or was never started. */
  handlePollFailure(): void
}

export interface PollerOptions {
  readonly store: PooledStore
  readonly runtime: Runtime
  readonly requests: RequestTracker
  readonly schedule: TaskScheduler
}

/**
 * Runs the polls of all documents in FIFO order, under the client's flow control. The number in
 * flight is bounded, so with many waiters each document is polled less often, and commands are not
 * delayed.
 */
export class Poller {
  readonly #options: PollerOptions
  readonly #dueForBatch = new Set<PollTarget>()
  /** The targets that are due for a request of their own, and what that request reads. */
  readonly #dueForSingleRead = new Map<PollTarget, 'summary' | 'document'>()
  #batchCount = 0
  #singleReadCount = 0

  constructor(options: PollerOptions) {
    this.#options = options
  }

  /** Queues a read of the target's summary, or of its document if the store has no summaries. */
  requestSummary(target: PollTarget): void {
    const { store } = this.#options
    if (store.readSummaries) this.#dueForBatch.add(target)
    else if (!this.#dueForSingleRead.has(target))
      this.#dueForSingleRead.set(target, store.readSummary ? 'summary' : 'document')
    this.#startDuePolls()
  }

  /** Queues a read of the target's whole document. */
  requestRefresh(target: PollTarget): void {
    this.#dueForSingleRead.set(target, 'document')
    this.#startDuePolls()
  }

  /** Withdraws the target's queued polls. */
  cancel(target: PollTarget): void {
    this.#dueForBatch.delete(target)
    this.#dueForSingleRead.delete(target)
  }

  #startDuePolls(): void {
    if (this.#batchCount < MAX_BATCHES && this.#dueForBatch.size > 0) void this.#pollBatch()
    if (this.#singleReadCount >= MAX_SINGLE_READS) return
    const [next] = this.#dueForSingleRead
    if (next) void this.#pollSingle(...next)
  }

  async #pollBatch(): Promise<void> {
    const { store, runtime, requests, schedule } = this.#options
    this.#batchCount += 1
    const startedAt = runtime.monotonicMs()
    const targets: PollTarget[] = []
    for (const target of this.#dueForBatch) {
      this.#dueForBatch.delete(target)
      if (targets.push(target) === MAX_BATCH_SIZE) break
    }
    const names = targets.map(({ name }) => name)
    try {
      const wantsDocuments = targets.some(({ isNearFront }) => isNearFront)
      const read = async () => requests.track(store.readSummaries!(names, wantsDocuments))
      const summaries = await schedule(read)
      for (const target of targets)
        target.handleSummary(summaries.get(target.name) ?? { summary: '' })
    } catch {
      // The poll is repeated, and each waiter's next renewal reports a persistent error.
      for (const target of targets) target.handlePollFailure()
    }
    const intervalMs = targets.some(({ isQueueMoving }) => isQueueMoving)
      ? Math.min(BATCH_INTERVAL_MS, BATCH_INTERVAL_PER_NAME_MS * names.length)
      : BATCH_INTERVAL_MS
    const pauseMs = startedAt + intervalMs - runtime.monotonicMs()
    const finish = (): void => {
      this.#batchCount -= 1
      this.#startDuePolls()
    }
    if (pauseMs > 0 && this.#dueForBatch.size < MAX_BATCH_SIZE) runtime.after(pauseMs, finish)
    else finish()
  }

  async #pollSingle(target: PollTarget, part: 'summary' | 'document'): Promise<void> {
    const { store, requests, schedule } = this.#options
    this.#singleReadCount += 1
    this.#dueForSingleRead.delete(target)
    try {
      if (part === 'document') await schedule(() => target.refresh())
      else
        target.handleSummary({
          summary: await schedule(async () => requests.track(store.readSummary!(target.name))),
        })
    } catch {
      // A failed summary is treated as a missing one, which leads to a read of the whole document.
      // If that fails too, the poll is repeated, and the waiter's next renewal reports the error.
      if (part === 'summary') target.handleSummary({ summary: '' })
      else target.handlePollFailure()
    }
    this.#singleReadCount -= 1
    this.#startDuePolls()
  }
}
