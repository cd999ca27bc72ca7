/** The conditions of etcd transactions. A condition on a range must hold for each of its keys. */

import { COMPARE_RESULT, COMPARE_TARGET, type KeyRange, type MessageInit } from '../grpc/rpc.ts'
import { getPrefixRange } from './keys.ts'
import { getRecordPrefix, type StoredRequest } from './records.ts'

export type Condition = MessageInit<'Compare'>

/** The key does not exist. */
export function isAbsent(key: Buffer): Condition {
  return stillExists({ key, createRevision: 0 })
}

/** The key still belongs to the same request. Keys are reused, so existing is not enough. */
export function stillExists({
  key,
  createRevision,
}: Pick<StoredRequest, 'key' | 'createRevision'>): Condition {
  return { key, target: COMPARE_TARGET.create, result: COMPARE_RESULT.equal, createRevision }
}

/** The key exists, and its record belongs to this owner. etcd compares values bytewise. */
export function isOwnedBy(key: Buffer, ownerId: string): Condition[] {
  const { value: target } = COMPARE_TARGET
  const values = getPrefixRange(getRecordPrefix(ownerId))
  return [
    { key, target, result: COMPARE_RESULT.greater, value: values.key },
    { key, target, result: COMPARE_RESULT.less, value: values.rangeEnd },
  ]
}

/** The key has not been written since it was read. */
export function isUnchanged({ key, modRevision }: StoredRequest): Condition {
  return { key, target: COMPARE_TARGET.mod, result: COMPARE_RESULT.equal, modRevision }
}

/** The range contains no key. */
export function isEmpty({ key, rangeEnd }: KeyRange): Condition {
  const { create: target } = COMPARE_TARGET
  return { key, rangeEnd, target, result: COMPARE_RESULT.less, createRevision: 1 }
}

/** No key in the range was created before `revision`. */
export function hasNoKeyBefore({ key, rangeEnd }: KeyRange, revision: number): Condition {
  const { create: target } = COMPARE_TARGET
  return { key, rangeEnd, target, result: COMPARE_RESULT.greater, createRevision: revision - 1 }
}
