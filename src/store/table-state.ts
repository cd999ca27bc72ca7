/** Queries on the stored lock table of one document. */

import type { QueueEntry } from '../queue/entry.ts'
import type { TableState } from '../queue/lock-table.ts'

/** Returns the requests of a document, which contains at most one queue. */
export function getEntries({ queues }: TableState): readonly QueueEntry[] {
  return queues[0]?.entries ?? []
}

/** Whether a request or a tombstone expires by this time on the store's clock. */
export function hasAnyExpiredBy(table: TableState, at: number): boolean {
  return [...getEntries(table), ...table.tombstones].some(({ expiresAt }) => expiresAt <= at)
}

/** Whether commands have left a table as it was. A queue's own fields never change. */
export function isSameTable(before: TableState, after: TableState): boolean {
  return (
    before.lastFencingToken === after.lastFencingToken &&
    haveSameRecords(getEntries(before), getEntries(after)) &&
    haveSameRecords(before.tombstones, after.tombstones)
  )
}

/** Compares two lists of flat records. As in JSON, an `undefined` field equals a missing one. */
function haveSameRecords<T extends object>(left: readonly T[], right: readonly T[]): boolean {
  const isSame = (record: T, index: number): boolean => {
    const other = right[index]
    const fields = Object.keys({ ...record, ...other }) as (keyof T)[]
    return fields.every((field) => record[field] === other?.[field])
  }
  return left.length === right.length && left.every(isSame)
}
