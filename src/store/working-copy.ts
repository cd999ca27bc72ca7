import type { ClockReading } from '../queue/expiry.ts'
import { LockTable } from '../queue/lock-table.ts'
import { FORMAT_VERSION, type StoredQueue, type WriteSchedule } from './codec.ts'
import { getEntries } from './table-state.ts'

/** A mutable copy of a lock's document, to which commands are applied before it is written back. */
export interface WorkingCopy {
  /** The document that was copied. Commands do not change it. */
  readonly base: StoredQueue
  /** The version of `base`. */
  readonly version: string
  /** Where `base` comes from. Only a consistent read is known not to be stale. */
  readonly source: 'cache' | 'lagging-read' | 'consistent-read'
  /** The store's clock. If estimated, `monotonicMs` is its upper and `wallMs` its lower bound. */
  readonly now: ClockReading
  /** How far the store's clock may be ahead of a `now` that is estimated, or predates a command. */
  readonly toleranceMs: number
  readonly table: LockTable
}

/**
 * Copies a document, and removes its expired requests from the copy.
 *
 * @param hasTry - Whether a non-blocking `acquire` will be applied to the copy.
 */
export function createWorkingCopy(origin: Omit<WorkingCopy, 'table'>, hasTry = false): WorkingCopy {
  const table = loadTable(origin.base)
  table.pruneAll(origin.now, hasTry)
  return { ...origin, table }
}

/** Copies the table of a document as it is stored, including its expired requests. */
export function loadTable({ table }: StoredQueue): LockTable {
  // A roll call would turn each poll into a write, which competes with the claim of a slow handover.
  return LockTable.load(table, { hasRollCall: false })
}

/** Returns the document to store for a working copy, and how long the store must keep it. */
export function toStoredQueue(
  { base, now, table }: WorkingCopy,
  schedule: WriteSchedule,
): { readonly stored: StoredQueue; readonly ttlMs: number } {
  const state = table.dump()
  // Fencing tokens are timestamps, and the last one may come from a clock that was ahead. Keep the
  // document, which records that token, until the store's clock has passed it. Otherwise the next
  // token could be smaller.
  const tokenLeadMs = Math.max(0, table.lastFencingToken / 1000 - now.wallMs)
  const ttlMs = getEntries(state).reduce(
    (max, request) => Math.max(max, request.expiresAt - now.monotonicMs),
    tokenLeadMs,
  )
  const endsAt = now.monotonicMs + ttlMs
  // The table comes last, after any fields that a later version has added.
  const { table: _, ...header } = base
  return { stored: { ...header, format: FORMAT_VERSION, endsAt, schedule, table: state }, ttlMs }
}
