/**
 * Encodes many conditional writes as one `update` command, and decodes the outcome of each.
 *
 * The reply counts the matched documents, but does not say which they are. It does say which
 * statements have failed. So the condition is not in the filter: each statement is an upsert, which
 * always applies, and its pipeline raises an error if the condition is false.
 */
import type { Document } from 'mongodb'
import type { WriteRequest } from '../cas/store.ts'

/** An expression that fails with `CONVERSION_FAILURE`, which aborts its statement. */
const RAISE_ERROR = { $toInt: '$$ROOT' }
const CONVERSION_FAILURE = 241
export const DUPLICATE_KEY = 11_000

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
