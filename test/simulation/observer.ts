/**
 * Records a server's externally visible behaviour. After each command, the queue is inspected and
 * the changes since the previous snapshot are added to the history. This works for every backend,
 * regardless of its internals.
 *
 * A request is queued if a snapshot shows it. It is a holder if its position implies that, or if
 * any client was notified of its grant.
 */
import type { RequestSnapshot, QueueSnapshot } from '../../src/contract.ts'
import type { Queue, QueueEntry } from '../../src/backends/engine/lock-table.ts'
import type { Recorder } from '../../harness/history/history.ts'

/** A request as it appears in a queue snapshot. */
export interface Seen {
  readonly fencingToken: number
  readonly weight: number
  /** The hold that it belongs to. */
  readonly hold: string | undefined
  /** If set, the request has no owner, and is retained until this time on the history's clock. */
  readonly lingersUntil: number | undefined
}

/** A snapshot of a queue. */
export interface Look {
  readonly capacity: number
  readonly holders: readonly Seen[]
  readonly waiters: readonly Seen[]
}

interface Known {
  readonly seen: Seen
  holds: boolean
  /** The request may be retained until this time, because the clock has since jumped back. */
  readonly atMostUntil: number
}

/** The most that rounding can add to a retained request's expiry time. */
const ROUNDING_MS = 1

export class Observer {
  readonly #process: string
  readonly #recorder: Recorder
  readonly #queues = new Map<string, Map<number, Known>>()

  constructor(process: string, recorder: Recorder) {
    this.#process = process
    this.#recorder = recorder
  }

  /** Returns the requests in a queue's last snapshot, in order. */
  entries(name: string): Seen[] {
    return [...(this.#queues.get(name)?.values() ?? [])].map(({ seen }) => seen)
  }

  /** Records the changes between the previous snapshot and `look`, the current one. */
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

  /** Records that a client was notified that this request is granted, or that it is waiting. */
  told(name: string, fencingToken: number, waits = false): void {
    if (!waits) return this.#holds(name, fencingToken)
    const hold = this.#queues.get(name)?.get(fencingToken)?.seen.hold
    this.#recorder.record(this.#process, { kind: 'server-waiting', name, fencingToken, hold })
  }

  left(name: string, { fencingToken, hold }: Pick<Seen, 'fencingToken' | 'hold'>): void {
    this.#recorder.record(this.#process, { kind: 'removed', name, fencingToken, hold })
  }

  evicted(name: string, { fencingToken, hold }: Pick<Seen, 'fencingToken' | 'hold'>): void {
    this.#recorder.record(this.#process, { kind: 'force-released', name, fencingToken, hold })
  }

  /**
   * Records that the server has lost live requests, or will have lost them by `until`. The
   * remaining queue is recorded again.
   *
   * @returns The lost requests. The caller knows when they were removed, and records that.
   */
  forgot(name: string, until: number, look: Look | undefined): Seen[] {
    const before = this.entries(name)
    this.#recorder.record(this.#process, { kind: 'data-loss', name, until })
    this.#queues.delete(name)
    this.look(name, look)
    const there = this.#queues.get(name)!
    return before.filter(({ fencingToken }) => !there.has(fencingToken))
  }

  /**
   * Allows currently retained requests to last `byMs` longer, after the server's clock jumped back
   * or when processes read different clocks. Their expiry depends on that clock alone.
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
    this.#recorder.record(this.#process, {
      kind: 'server-granted',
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
    if (!before)
      this.#recorder.record(this.#process, { kind: 'enqueued', ...about, weight, capacity })
    const atMostUntil = before?.atMostUntil ?? -Infinity
    const untilBefore = Math.max(before?.seen.lingersUntil ?? -Infinity, atMostUntil)
    if (lingersUntil !== undefined && lingersUntil > untilBefore + ROUNDING_MS)
      this.#recorder.record(this.#process, { kind: 'retained', ...about, until: lingersUntil })
    known.set(fencingToken, { seen, holds: before?.holds ?? false, atMostUntil })
  }
}

/** @param rate - The rate of the server's clock relative to the history's clock. */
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

/**
 * Returns a snapshot of a document's queue as last written. An expired request remains until a
 * writer removes it.
 */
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

/**
 * Returns the hold that a request belongs to, which is stored as its label. Diagnostic requests
 * have none.
 */
export function labelOf(info: string | undefined): string | undefined {
  return info === undefined || info === ''
    ? undefined
    : (JSON.parse(info) as { label?: string }).label
}
