/** The format of `WriteRequest.summary`, which lets waiters poll without reading the document. */

import type { QueueEntry } from '../queue/entry.ts'

/** Later versions may append fields. */
type SummaryEntry = readonly [fencingToken: number, isHolder: boolean, ...others: unknown[]]

/** The front of a queue: its holders, followed by its first waiter. */
export interface QueueSummary {
  readonly entries: readonly SummaryEntry[]
  /** The stored form. Two summaries are equal if this is. */
  readonly json: string
}

export const EMPTY_SUMMARY: QueueSummary = summarizeQueue([])

export function summarizeQueue(queue: readonly QueueEntry[]): QueueSummary {
  const holderCount = queue.filter(({ heldAt }) => heldAt !== undefined).length
  const entries = queue
    .slice(0, holderCount + 1)
    .map(({ fencingToken, heldAt, retained }): SummaryEntry => [
      fencingToken,
      heldAt !== undefined,
      retained,
    ])
  return { entries, json: JSON.stringify(entries) }
}

/**
 * Parses a summary that a store has returned.
 *
 * @returns `undefined` if the summary is damaged, or is `''` because the document does not exist.
 */
export function parseSummary(json: string): QueueSummary | undefined {
  try {
    const entries: unknown = JSON.parse(json)
    return Array.isArray(entries) && entries.every(isSummaryEntry) ? { entries, json } : undefined
  } catch {
    // The caller reads the whole document instead.
    return undefined
  }
}

function isSummaryEntry(value: unknown): value is SummaryEntry {
  return Array.isArray(value) && typeof value[0] === 'number' && typeof value[1] === 'boolean'
}
