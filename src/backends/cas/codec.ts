/** The text of a document, as JSON. Later versions may add fields, which stay as they are. */
import { BackendError } from '../../errors.ts'
import { wrongFormat } from '../shared/errors.ts'
import type { QueueEntry, TableState } from '../engine/lock-table.ts'
import { LockTable } from '../engine/lock-table.ts'

/** A program refuses a text with a format that it does not know. */
export const FORMAT = 1
/** After this time, a text of another format counts as none. It is long enough for a clock that is set right. */
const FORGOTTEN_MS = 3_600_000

export interface Text {
  readonly format: number
  /** All entries have ended by then, by the store's clock. Each version understands this, whatever the format is. */
  readonly endsAt: number
  readonly table: TableState
}

/**
 * Neighbours in a queue have much in common, and each hand-over writes the whole queue. So each place has only the fields in which it differs
 * from the one before it; `null`: it lacks this one. The same queue always has the same text.
 */
export function encodeText(text: Text): string {
  const queues = text.table.queues.map((queue) => ({ ...queue, places: changesOf(queue.places) }))
  return inAscii(JSON.stringify({ ...text, table: { ...text.table, queues } }))
}

/**
 * The same JSON, without letters that another charset would change. A client names its charset, but the server may ignore that, or say `SET
 * NAMES` for each connection. 1. A locks `José`, and the server writes `JosÃ©`.  2. B looks for `José`, does not find it, and holds, too.
 */
function inAscii(json: string): string {
  return json.replaceAll(
    /[^ -~]/g,
    (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`,
  )
}

function changesOf(places: readonly QueueEntry[]): object[] {
  const keys = Object.keys(
    places.reduce((all, place) => Object.assign(all, place), {}),
  ).sort() as (keyof QueueEntry)[]
  return places.map((place, index) => {
    const changes: Record<string, unknown> = {}
    for (const key of keys)
      if (place[key] !== places[index - 1]?.[key]) changes[key] = place[key] ?? null
    return changes
  })
}

/**
 * @param where names the document in an error
 * @returns what `encodeText` was given; `undefined`: another version wrote this, and nobody needs it any more
 * @throws BackendError
 */
export function decodeText(json: string, nowMs: number, where: string): Text | undefined {
  let text: Partial<Text> | undefined
  try {
    text = JSON.parse(json) as Partial<Text>
    // A later format may have other places.
    if (text.format === FORMAT) {
      for (const { places } of text.table!.queues) fill(places as object[])
      return text as Text
    }
  } catch {
    text = undefined
  }
  if (text?.endsAt !== undefined && text.endsAt + FORGOTTEN_MS < nowMs) return undefined
  throw typeof text?.format === 'number'
    ? wrongFormat(where, text.format, FORMAT)
    : new BackendError(
        'STORE_CORRUPT',
        `${where} was not written by holdfast; delete it when nobody holds the lock`,
      )
}

function fill(places: object[]): void {
  for (const [index, changes] of places.entries()) {
    const place: Record<string, unknown> = { ...places[index - 1], ...changes }
    for (const [key, value] of Object.entries(changes)) if (value === null) place[key] = undefined
    places[index] = place
  }
}

/** The part of the text that changes only if the queue does. */
export function queueIn(json: string): string {
  return json.slice(json.indexOf('"table":'))
}

export const EMPTY: string = queueIn(
  encodeText({ format: 0, endsAt: 0, table: new LockTable().dump() }),
)
