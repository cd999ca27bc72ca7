/**
 * Records what a coordinator does, as seen from outside. After each command, somebody looks at the queue, and the changes since the last
 * look go into the history. So this works for every coordinator, whatever it does inside.
 *
 * An entry is in the queue when the queue shows it. It holds when its position says so, or when anybody was told that it holds.
 */
import type { RequestSnapshot, QueueSnapshot } from '../../src/contract.ts'
import type { Queue, QueueEntry } from '../../src/backends/engine/lock-table.ts'
import type { Recorder } from '../../verify/history.ts'

/** An entry as it stands in the queue. */
export interface Seen {
  readonly fencingToken: number
  readonly weight: number
  /** The hold that it belongs to. */
  readonly hold: string | undefined
  /** The entry is nobody's, and lingers until this time on the clock of the history. */
  readonly lingersUntil: number | undefined
}

/** A queue at one moment. */
export interface Look {
  readonly capacity: number
  readonly holders: readonly Seen[]
  readonly waiters: readonly Seen[]
}

interface Known {
  readonly seen: Seen
  holds: boolean
  /** The entry may linger until this time, because the clock was set back meanwhile. */
  readonly atMostUntil: number
}

/** Rounding may add so much to the end of an entry that lingers. */
const ROUNDING_MS = 1

export class Observer {
  readonly #process: string
  readonly #recorder: Recorder
  readonly #queues = new Map<string, Map<number, Known>>()

  constructor(process: string, recorder: Recorder) {
    this.#process = process
    this.#recorder = recorder
  }

  /** The entries of a queue at the last look, in their order. */
  entries(name: string): Seen[] {
    return [...(this.#queues.get(name)?.values() ?? [])].map(({ seen }) => seen)
  }

  /** Records the changes since the last look. `look` is the queue now. */
  look(name: string, look: Look | undefined): void {
    const known = this.#queues.get(name) ?? new Map<number, Known>()
    this.#queues.set(name, known)
    const { holders = [], waiters = [], capacity = 0 } = look ?? {}
    const all = [...holders, ...waiters]
    for (const { seen } of known.values()) {
      if (all.some(({ fencingToken }) => fencingToken === seen.fencingToken)) continue
      known.delete(seen.fencingToken)
      this.left(name, seen)
    }
    for (const seen of all) this.#see(name, capacity, known, seen)
    for (const { fencingToken } of holders) this.#holds(name, fencingToken)
  }

  /** Records that somebody was told that this entry holds, or that it waits. */
  told(name: string, fencingToken: number, waits = false): void {
    if (!waits) return this.#holds(name, fencingToken)
    const hold = this.#queues.get(name)?.get(fencingToken)?.seen.hold
    this.#recorder.note(this.#process, { kind: 'waits', name, fencingToken, hold })
  }

  left(name: string, { fencingToken, hold }: Pick<Seen, 'fencingToken' | 'hold'>): void {
    this.#recorder.note(this.#process, { kind: 'left', name, fencingToken, hold })
  }

  evicted(name: string, { fencingToken, hold }: Pick<Seen, 'fencingToken' | 'hold'>): void {
    this.#recorder.note(this.#process, { kind: 'force-released', name, fencingToken, hold })
  }

  /**
   * Records that the coordinator has lost live entries, or will have lost them by `until`. The queue that is left is recorded anew.
   *
   * @returns the entries that are gone. The caller knows when they left, and records that
   */
  forgot(name: string, until: number, look: Look | undefined): Seen[] {
    const before = this.entries(name)
    this.#recorder.note(this.#process, { kind: 'forgotten', name, until })
    this.#queues.delete(name)
    this.look(name, look)
    const there = this.#queues.get(name)!
    return before.filter(({ fencingToken }) => !there.has(fencingToken))
  }

  /**
   * The coordinator's clock was set back, or several processes read different ones. Entries that linger now may linger for as much longer, because they
   * end by that clock alone.
   */
  mayLinger(name: string, byMs: number): void {
    const queue = this.#queues.get(name) ?? new Map<number, Known>()
    for (const [fencingToken, known] of queue) {
      const atMostUntil = Math.max(known.atMostUntil, byMs + (known.seen.lingersUntil ?? -Infinity))
      queue.set(fencingToken, { ...known, atMostUntil })
    }
  }

  #holds(name: string, fencingToken: number): void {
    const known = this.#queues.get(name)?.get(fencingToken)
    if (known?.holds) return
    if (known) known.holds = true
    this.#recorder.note(this.#process, {
      kind: 'holds',
      name,
      fencingToken,
      hold: known?.seen.hold,
    })
  }

  #see(name: string, capacity: number, known: Map<number, Known>, now: Seen): void {
    const { fencingToken, weight, lingersUntil } = now
    const before = known.get(fencingToken)
    const seen = before ? { ...now, hold: before.seen.hold } : now
    const about = { name, fencingToken, hold: seen.hold }
    if (!before) this.#recorder.note(this.#process, { kind: 'entered', ...about, weight, capacity })
    const atMostUntil = before?.atMostUntil ?? -Infinity
    const untilBefore = Math.max(before?.seen.lingersUntil ?? -Infinity, atMostUntil)
    if (lingersUntil !== undefined && lingersUntil > untilBefore + ROUNDING_MS)
      this.#recorder.note(this.#process, { kind: 'retained', ...about, until: lingersUntil })
    known.set(fencingToken, { seen, holds: before?.holds ?? false, atMostUntil })
  }
}

/** @param rate how fast the coordinator's clock runs, measured by the clock of the history */
export function lookAt(
  view: QueueSnapshot | null | undefined,
  now: number,
  rate: number,
): Look | undefined {
  if (!view) return undefined
  const seen = ({
    fencingToken,
    weight,
    metadata,
    retained,
    remainingMs,
  }: RequestSnapshot): Seen => ({
    fencingToken,
    weight,
    hold: labelOf(metadata),
    lingersUntil: retained ? now + remainingMs / rate : undefined,
  })
  return {
    capacity: view.capacity,
    holders: view.holders.map(seen),
    waiters: view.waiters.map(seen),
  }
}

/** A queue in a document, as its last writer left it. An entry whose time is over stays until a writer removes it. */
export function lookInto(
  queue: Queue | undefined,
  lingersUntil: (place: QueueEntry) => number,
): Look | undefined {
  if (!queue) return undefined
  const seen = queue.entries.map((place) => ({
    fencingToken: place.fencingToken,
    weight: place.weight,
    hold: labelOf(place.metadata),
    lingersUntil: place.retained ? lingersUntil(place) : undefined,
  }))
  return {
    capacity: queue.capacity,
    holders: seen.slice(0, queue.holderCount),
    waiters: seen.slice(queue.holderCount),
  }
}

/** The hold that an entry belongs to. Entries name it in the place for a label. Entries of a diagnosis name none. */
export function labelOf(info: string | undefined): string | undefined {
  return info === undefined || info === ''
    ? undefined
    : (JSON.parse(info) as { label?: string }).label
}
