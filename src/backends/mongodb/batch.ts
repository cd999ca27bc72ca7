/**
 * Encodes many conditional writes as one `update` command, and decodes the outcome of each.
 *
 * The reply counts the matched documents, but does not say which they are. It does say which
 * statements have failed. So the condition is not in the filter: each statement is an upsert, which
 * always applies, and its pipeline raises an error if the condition is false.
 */

import type { Db, Document } from 'mongodb'
import type { WriteRequest } from '../../store/store.ts'

/** An expression that fails with `CONVERSION_FAILURE`, which aborts its statement. */
const RAISE_ERROR = { $toInt: '$$ROOT' }
const CONVERSION_FAILURE = 241
export const DUPLICATE_KEY = 11_000
/**
 * The server-side time limit of a batch of writes is the largest of these. A write cannot skip a
 * document that a transaction has locked, so the limit bounds how long such a document delays the
 * rest of its batch. A slow server must not exceed it, because the writes are then repeated alone.
 */
const BATCH_TIME_LIMIT = { minMs: 250, fractionOfTimeout: 1 / 20, multipleOfLatency: 4 }
const LATENCY_SAMPLE_COUNT = 8

interface ServerError {
  readonly code: number
  readonly errmsg: string
}

export interface UpdateReply {
  /** The number of documents that were matched or created. */
  readonly n: number
  readonly writeErrors?: readonly (ServerError & { readonly index: number })[]
  readonly writeConcernError?: ServerError
}

export interface BatchWriterOptions {
  /** The client's request timeout. */
  readonly timeoutMs: number
  /** The server-side time limit of any operation. */
  readonly maxTimeMs: number
  /** Converts a document's TTL to a time on the server's clock. */
  readonly getExpiresAt: (ttlMs: number) => Date
}

/** Sends batches of writes, with a time limit that adapts to the server's speed. */
export class BatchWriter {
  readonly #options: BatchWriterOptions
  /**
   * Their median estimates the server's speed. Some writes wait for a locked document, and even an
   * overloaded server answers a few at once.
   */
  readonly #recentWriteLatenciesMs: number[] = []

  constructor(options: BatchWriterOptions) {
    this.#options = options
  }

  /** Returns whether each document was written. */
  async write(
    db: Db,
    collectionName: string,
    requests: readonly WriteRequest[],
  ): Promise<boolean[]> {
    const { timeoutMs, getExpiresAt } = this.#options
    const reply = await db.command({
      update: collectionName,
      updates: requests.map((each) => toUpdateStatement(each, getExpiresAt(each.ttlMs))),
      ordered: false,
      writeConcern: { w: 'majority', wtimeout: toWriteConcernTimeoutMs(timeoutMs) },
      maxTimeMS: this.#getBatchTimeLimitMs(),
    })
    return decodeUpdateReply(reply as UpdateReply, requests.length)
  }

  recordWriteLatency(latencyMs: number): void {
    if (this.#recentWriteLatenciesMs.push(latencyMs) > LATENCY_SAMPLE_COUNT)
      this.#recentWriteLatenciesMs.shift()
  }

  #getBatchTimeLimitMs(): number {
    const { minMs, fractionOfTimeout, multipleOfLatency } = BATCH_TIME_LIMIT
    const latenciesMs = this.#recentWriteLatenciesMs.toSorted((a, b) => a - b)
    const medianMs = latenciesMs[Math.floor((latenciesMs.length - 1) / 2)] ?? 0
    const limitMs = Math.max(
      minMs,
      fractionOfTimeout * this.#options.timeoutMs,
      multipleOfLatency * medianMs,
    )
    return Math.min(Math.ceil(limitMs), this.#options.maxTimeMs)
  }
}

/**
 * Returns how long a write waits for a majority. The lock client resets the connection after a
 * quarter of the timeout. This must be earlier, or a missing majority would never be reported.
 */
export function toWriteConcernTimeoutMs(timeoutMs: number): number {
  return Math.ceil(timeoutMs / 5)
}

export function toUpdateStatement(request: WriteRequest, expiresAt: Date): Document {
  const { name, expectedVersion, version, value, summary, deadlineAt } = request
  const hasVersion = { $eq: [{ $ifNull: ['$version', ''] }, { $literal: expectedVersion }] }
  const condition =
    deadlineAt === undefined
      ? hasVersion
      : { $and: [hasVersion, { $lte: ['$$NOW', new Date(deadlineAt)] }] }
  const fields = {
    version: { $cond: [condition, { $literal: version }, RAISE_ERROR] },
    value: { $literal: value },
    summary: { $literal: summary },
    expiresAt,
  }
  return { q: { _id: name }, u: [{ $set: fields }], upsert: true }
}

/**
 * Returns whether each of the `count` statements has written its document.
 *
 * @throws An error with the server's `code`, if the outcome of any statement is unknown or not
 *   durable.
 */
export function decodeUpdateReply(reply: UpdateReply, count: number): boolean[] {
  const { n, writeErrors = [], writeConcernError } = reply
  const failure =
    writeConcernError ??
    writeErrors.find(({ code }) => code !== CONVERSION_FAILURE && code !== DUPLICATE_KEY)
  if (failure) throw Object.assign(new Error(failure.errmsg), { code: failure.code })
  if (n + writeErrors.length !== count)
    throw Object.assign(new Error(`the reply does not account for all ${count} writes`), {
      code: 0,
    })
  const rejectedIndexes = new Set(writeErrors.map(({ index }) => index))
  return Array.from({ length: count }, (_, index) => !rejectedIndexes.has(index))
}
