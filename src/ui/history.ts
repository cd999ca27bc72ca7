/**
 * Remembers 24 hours: who held what, what was unusual, and how many waited. When there is too much, the oldest holds go first, and losses
 * stay.
 *
 * A file can keep it, with one line of JSON for each thing. Before it grows too large, the last half of it is rewritten.
 */
import {
  appendFileSync,
  existsSync,
  readFileSync,
  statSync,
  truncateSync,
  writeFileSync,
} from 'node:fs'
import { ArgumentTypeError } from '../errors.ts'
import { messageOf } from '../util/error-info.ts'
import type { Past, Unusual } from './api-types.ts'

export const DAY_MS = 86_400_000
export const MINUTE_MS = 60_000
const HOLDS_MAX = 50_000
const EVENTS_MAX = 300
/** If something happens again within this time, it is the same event. */
const AGAIN_MS = 600_000
/** The help of `holdfast ui` promises this size. */
const BYTES_MAX = 20_000_000
/** The first line of the file. */
const MARK = '{"holdfast":"the last 24 hours of holdfast ui","format":1}\n'

/** `back`: a process that had lost locks asks for one again. */
type Line =
  | { hold: Past }
  | { event: Unusual }
  | { back: string; at: number }
  | { minute: number; waiting: number }

export class History {
  #holds: Past[] = []
  #events: Unusual[] = []
  /** For each minute since 1970 in which the locks were read, how many callers waited at most. */
  readonly #minutes = new Map<number, number>()
  readonly #file: string | undefined
  #lines: string[] = []
  /** The size of the file. If it has a different one, it is rewritten. */
  #size = -1
  /** Why the file cannot be written. */
  trouble: string | undefined

  /** @throws ArgumentTypeError if `file` cannot be written, or is not ours */
  constructor(now: number, file?: string) {
    this.#file = file
    if (file === undefined) return
    for (const line of linesOf(file)) {
      try {
        this.#keep(JSON.parse(line) as Line)
      } catch {
        // The last line is cut if the process was killed while it wrote.
      }
    }
    this.#forget(now)
  }

  /** The first and the last minute in which the locks were read. */
  get watched(): { readonly since: number; readonly until: number } | undefined {
    const minutes = [...this.#minutes.keys()]
    return minutes.length > 0
      ? { since: Math.min(...minutes) * MINUTE_MS, until: Math.max(...minutes) * MINUTE_MS }
      : undefined
  }

  get events(): readonly Unusual[] {
    return this.#events
  }

  /** The holds of a period by their lock, in the order in which they ended. */
  between(from: number, to: number): ReadonlyMap<string, readonly Past[]> {
    return Map.groupBy(
      this.#holds.filter((each) => each.to >= from && each.from <= to),
      ({ key }) => key,
    )
  }

  /** The last holds of one lock, the last one first. */
  of(key: string): readonly Past[] {
    return this.#holds.filter((each) => each.key === key).toReversed()
  }

  /** How many waited at most in each of `parts` equal parts of a period. */
  waiting(from: number, to: number, parts: number): readonly number[] {
    const most = Array.from({ length: parts }, () => 0)
    for (const [minute, waiting] of this.#minutes) {
      const part = Math.floor(((minute * MINUTE_MS - from) / (to - from)) * parts)
      if (part >= 0 && part < parts) most[part] = Math.max(most[part]!, waiting)
    }
    return most
  }

  add(line: Line): void {
    this.#keep(line)
    if (this.#file !== undefined) this.#lines.push(`${JSON.stringify(line)}\n`)
  }

  /** The locks were read, and this many callers are waiting. Writes what was added. */
  read(now: number, waiting: number): void {
    const minute = Math.floor(now / MINUTE_MS)
    const before = this.#minutes.get(minute)
    if (before === undefined) this.#forget(now)
    if (before === undefined || waiting > before) this.add({ minute, waiting })
    if (this.#file === undefined || this.#lines.length === 0) return
    const text = this.#lines.join('')
    this.#lines = []
    try {
      this.#write(this.#file, text)
      this.trouble = undefined
    } catch (error) {
      // The disk may be full. The page says so, and carries on with what is in memory. Later, the whole file is rewritten.
      this.#size = -1
      this.trouble = messageOf(error)
    }
  }

  #keep(line: Line): void {
    if ('hold' in line) {
      this.#holds.push(line.hold)
      if (this.#holds.length > HOLDS_MAX) this.#holds.splice(0, HOLDS_MAX / 10)
    } else if ('event' in line) {
      this.#happened(line.event)
    } else if ('back' in line) {
      const { back, at: backAt } = line
      this.#events = this.#events.map((each) =>
        each.process === back ? { backAt, ...each } : each,
      )
    } else {
      this.#minutes.set(line.minute, line.waiting)
    }
  }

  /** A process that loses a thousand locks is one event, and so is a leader that changes every second. */
  #happened(event: Unusual): void {
    const { at, tag, key, process, last = at, times = 1, others = 0 } = event
    const index = this.#events.findLastIndex((each) => {
      // Two processes that lose one lock are two events.
      const isSame =
        (tag !== 'lost' && each.key === key) || (process !== undefined && each.process === process)
      return each.tag === tag && isSame && at - (each.last ?? each.at) < AGAIN_MS
    })
    const before = this.#events[index]
    if (before) {
      const isOther = before.key !== key
      this.#events[index] = {
        ...event,
        key: before.key,
        // The label in it may be that of one lock.
        text: isOther ? before.text : event.text,
        at: before.at,
        last,
        times: (before.times ?? 1) + (isOther ? 0 : times),
        others: (before.others ?? 0) + others + (isOther ? times : 0),
      }
      return
    }
    this.#events.push(event)
    if (this.#events.length <= EVENTS_MAX) return
    const other = this.#events.findIndex(({ tag }) => tag !== 'lost')
    const [gone] = this.#events.splice(Math.max(other, 0), 1)
    // It is gone from the list, but still counts.
    if (other === -1)
      this.#events[0] = {
        ...this.#events[0]!,
        others: (this.#events[0]!.others ?? 0) + countOf([gone!]),
      }
  }

  #forget(now: number): void {
    const oldest = now - DAY_MS
    this.#holds = this.#holds.filter(({ to }) => to >= oldest)
    this.#events = this.#events.filter(({ at, last = at }) => last >= oldest)
    for (const minute of this.#minutes.keys())
      if (minute * MINUTE_MS < oldest) this.#minutes.delete(minute)
  }

  #write(file: string, added: string): void {
    const { size } = statSync(file, { throwIfNoEntry: false }) ?? { size: 0 }
    const bytes = size + Buffer.byteLength(added)
    if (size === this.#size && bytes <= BYTES_MAX) {
      appendFileSync(file, added)
      this.#size = bytes
      return
    }
    // After a log rotation, this may be somebody else's file.
    if (size > 0) linesOf(file)
    const text = this.#lastHalf()
    // Overwritten in place, the file is never empty, and fits even on a full disk.
    writeFileSync(file, text, { flag: size > 0 ? 'r+' : 'w', mode: 0o600 })
    this.#size = Buffer.byteLength(text)
    truncateSync(file, this.#size)
  }

  /** What the file keeps when it is rewritten. */
  #lastHalf(): string {
    const others: Line[] = [
      ...this.#events.map((event) => ({ event })),
      ...[...this.#minutes].map(([minute, waiting]) => ({ minute, waiting })),
    ]
    const lines = [MARK, ...others.map((line) => `${JSON.stringify(line)}\n`)]
    let bytes = Buffer.byteLength(lines.join(''))
    const holds: string[] = []
    for (const hold of this.#holds.toReversed()) {
      const line = `${JSON.stringify({ hold })}\n`
      bytes += Buffer.byteLength(line)
      if (bytes > BYTES_MAX / 2) break
      holds.push(line)
    }
    return [...lines, ...holds.toReversed()].join('')
  }
}

/** How often something happened. One event may stand for many times. */
export function countOf(events: readonly Unusual[]): number {
  return events.reduce((sum, { times = 1, others = 0 }) => sum + times + others, 0)
}

/** Reads a file that begins with our mark, or makes a new one. Any other file belongs to somebody else, and is not touched. */
function linesOf(file: string): string[] {
  let text = MARK
  try {
    // If the file cannot be written, this fails now, and not in the middle of the night.
    if (!existsSync(file)) writeFileSync(file, MARK, { flag: 'wx', mode: 0o600 })
    else text = readFileSync(file, 'utf8')
    appendFileSync(file, '')
  } catch (cause) {
    throw new ArgumentTypeError(`record: the file cannot be written: ${messageOf(cause)}`)
  }
  if (text.startsWith(MARK)) return text.slice(MARK.length).split('\n')
  throw new ArgumentTypeError(
    `record: ${file} has something else in it, or is empty; use the name of a new file`,
  )
}
