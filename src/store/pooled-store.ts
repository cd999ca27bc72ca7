import type { ConnectionActivity, NewServerEvent } from '../contract.ts'
import type { ReadResult, Store } from './store.ts'

export type PoolActivity = Pick<ConnectionActivity, 'requests'>

/**
 * A longer document is not attached to its summary. The first waiters receive the attachment with
 * each poll or change, and need it only once. This is enough for about 100 requests.
 */
export const MAX_ATTACHED_VALUE_LENGTH = 32_768

/** One version of a document, which saves a promoted waiter the read before its claim. */
export type AttachedDocument = Pick<ReadResult, 'version' | 'value'>

/** What a poll or a change event has shown of a document. It may be stale. */
export interface SummaryUpdate {
  /** `''` if the document does not exist. */
  readonly summary: string
  /** The document that has this summary. */
  readonly document?: AttachedDocument | undefined
}

/** Receives the fields of a {@link SummaryUpdate}, or nothing if the waiters must poll. */
export type ChangeListener = (summary?: string, document?: AttachedDocument) => void

/** Internal extensions of `Store`, for the built-in stores that have a connection pool. */
export interface PooledStore extends Store {
  /**
   * Reads the summaries of many documents in one request.
   *
   * @param wantsDocuments - Whether to attach the documents, if the store can.
   * @returns The summaries by document key. Documents that do not exist are omitted.
   */
  readSummaries?(
    names: readonly string[],
    wantsDocuments?: boolean,
  ): Promise<ReadonlyMap<string, SummaryUpdate>>

  /** Like `Store.watch`, but a change may come with its document. */
  watch?(name: string, onChange: ChangeListener): () => void

  /** Registers the listener for new servers. See safety rule 6. */
  onNewServer?(listener: (event: NewServerEvent) => void): void

  /** See `Backend.checkWritable`. */
  checkWritable?(): Promise<void>

  /** Reports what the pool is waiting for, such as a locked row. */
  getPoolActivity?(): PoolActivity
}
