/** Tells waiters of changes to their documents, through a change stream. */

import type { Collection } from 'mongodb'
import type { BackendError } from '../../errors/errors.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { StallAwareTimerQueue } from '../../runtime/timeout-clock.ts'
import {
  type ChangeListener,
  MAX_ATTACHED_VALUE_LENGTH,
  type SummaryUpdate,
} from '../../store/pooled-store.ts'
import { withReplyTimeout } from '../../store/request-tracker.ts'
import { CLOSE_TIMEOUT_MS, type StoredDocument } from './connection.ts'

/**
 * Matches updates that change `summary`, which describes the holders and the first waiter. Waiters
 * need no notification of other updates, such as renewals.
 */
const SUMMARY_CHANGED_FILTER = { 'updateDescription.updatedFields.summary': { $exists: true } }
const IS_ATTACHABLE = {
  $lte: [{ $strLenBytes: { $ifNull: ['$fields.value', ''] } }, MAX_ATTACHED_VALUE_LENGTH],
}
const CHANGE_PIPELINE = [
  { $match: { $or: [{ operationType: { $ne: 'update' } }, SUMMARY_CHANGED_FILTER] } },
  {
    $project: {
      documentKey: 1,
      // An insert or a replacement has the full document.
      fields: { $ifNull: ['$updateDescription.updatedFields', '$fullDocument'] },
    },
  },
  {
    $project: {
      documentKey: 1,
      summary: '$fields.summary',
      // A missing field works like `$$REMOVE`, which a MongoDB-compatible server may lack.
      document: { $cond: [IS_ATTACHABLE, '$fields', '$missing'] },
    },
  },
]

/** An event of `CHANGE_PIPELINE`. It has no summary if the document was deleted. */
interface SummaryChange extends Partial<SummaryUpdate> {
  readonly documentKey?: { readonly _id: string }
}

/** The delay before a failed change stream is reopened. */
const STREAM_RETRY_MS = 1000

/** Calls `read` with the collection of the current connection, and classifies its error. */
type WithCollection = (
  read: (documents: Collection<StoredDocument>) => Promise<void>,
) => Promise<void>

export class Notifications {
  readonly #withCollection: WithCollection
  /** The watch callbacks by lock name. A name has at most one, that of its `WaiterMonitor`. */
  readonly #watchers = new Map<string, ChangeListener>()
  /** The most recent change stream that became active. */
  #stream: { close(): Promise<void> } | undefined
  #isChangeStreamLoopRunning = false
  #hasChangeStreams = true

  constructor(withCollection: WithCollection) {
    this.#withCollection = withCollection
  }

  /** All watchers share one change stream. Until it is active, waiters poll. */
  watch(name: string, onChange: ChangeListener): () => void {
    this.#watchers.set(name, onChange)
    if (!this.#isChangeStreamLoopRunning) void this.#followChanges()
    else if (this.#stream) onChange()
    return () => void this.#watchers.delete(name)
  }

  /** Closes the change stream. Returns `undefined` if there has been none. */
  close(): Promise<void> | undefined {
    if (!this.#stream) return undefined
    // An unclosed change stream stays on the server for ten minutes.
    return withReplyTimeout(
      this.#stream.close(),
      CLOSE_TIMEOUT_MS,
      new StallAwareTimerQueue(realRuntime),
    ).catch(() => {})
  }

  /** Keeps a change stream open while there are watchers. */
  async #followChanges(): Promise<void> {
    this.#isChangeStreamLoopRunning = true
    while (this.#hasChangeStreams && this.#watchers.size > 0) {
      try {
        await this.#withCollection((documents) => this.#readStream(documents))
      } catch (error) {
        // If the very first stream is rejected, as on a standalone server, fall back to polling.
        // All other errors are treated as transient.
        if (!this.#stream && (error as BackendError).code !== 'UNAVAILABLE')
          this.#hasChangeStreams = false
        else await new Promise<void>((resolve) => realRuntime.after(STREAM_RETRY_MS, resolve))
        if (this.#stream) this.#notifyWatchers()
      }
    }
    this.#isChangeStreamLoopRunning = false
  }

  async #readStream(documents: Collection<StoredDocument>): Promise<void> {
    const stream = documents.watch<StoredDocument, SummaryChange>(CHANGE_PIPELINE)
    stream.once('resumeTokenChanged', () => {
      // The change stream is now active, but omits writes from before it opened. Notify all
      // watchers, so that they check their documents for missed changes.
      this.#stream = stream
      this.#notifyWatchers()
    })
    try {
      while (this.#watchers.size > 0) {
        // `tryNext()` resolves to null after a second without changes.
        const change = await stream.tryNext()
        // A closed stream resolves immediately, which would make this a busy loop.
        if (stream.closed) throw new Error('the change stream has ended')
        if (!change) continue
        const { documentKey, summary, document } = change
        if (documentKey) this.#watchers.get(documentKey._id)?.(summary, document)
        else this.#notifyWatchers()
      }
    } finally {
      await stream.close()
    }
  }

  /** Makes all watchers poll. */
  #notifyWatchers(): void {
    for (const onChange of this.#watchers.values()) onChange()
  }
}
