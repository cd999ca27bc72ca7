/**
 * The record of a run, which the checkers read.
 *
 * A history is a list of events on one monotonic clock. In a file, each event is a line of JSON. Workers record what user code saw, and
 * the trial records its faults. Some coordinators have their own log, which is added. No time may make a belief look longer than
 * it was. So a grant is recorded after user code has it, and a release before it is called.
 *
 * A *hold* is one request with its outcome. Its *beliefs* are the times in which user code may believe that it holds the lock. A belief
 * begins with the grant. It ends when release is called, the loss is seen, the deadline passes or the process dies. A renewal moves the
 * deadline. A renewal after the deadline begins a new belief, and does not fill the gap.
 */
import { closeSync, openSync, readFileSync, writeSync } from 'node:fs'

export type Mode = 'exclusive' | 'shared' | 'semaphore'

interface About {
  /** Milliseconds on the scale of the history. */
  readonly at: number
  readonly process: string
}

interface OfHold extends About {
  /** The id of a request in the whole history. */
  readonly hold: string
}

interface OfEntry extends About {
  /** The queue. Two queues of one name (a lock, permits) are two names here. */
  readonly name: string
  readonly fencingToken: number
  /** The hold that the entry belongs to, if the coordinator stores that. */
  readonly hold?: string | undefined
}

/** User code asks, and waits unless `waits` is false. */
export interface Ask extends OfHold {
  readonly kind: 'ask'
  readonly name: string
  readonly waits: boolean
}

/** User code has the lease. `until` is its deadline, on the clock of the history. */
export interface Granted extends OfHold {
  readonly kind: 'granted'
  readonly name: string
  readonly fencingToken: number
  readonly mode: Mode
  readonly weight: number
  readonly capacity: number
  /** The ttl that was asked for, if it is known. A deadline is never further away. */
  readonly ttlMs?: number
  /** How long the lease should last from the grant on, but for the time of one answer, if it is known: the ttl without the margin, or a maxHold. */
  readonly wholeMs?: number
  readonly until: number
}

/** A renewal moved the deadline. */
export interface Deadline extends OfHold {
  readonly kind: 'deadline'
  readonly until: number
}

/** `assertHeld()` returned. */
export interface Checked extends OfHold {
  readonly kind: 'checked'
}

/** Release was called. */
export interface Released extends OfHold {
  readonly kind: 'released'
}

/** The answer to the release. `gone`: the lease had ended before. */
export interface Answered extends OfHold {
  readonly kind: 'answered'
  readonly outcome: 'released' | 'lost' | 'unconfirmed'
}

/** User code learns of the loss: its signal fired, or a check threw. */
export interface Lost extends OfHold {
  readonly kind: 'lost'
  readonly by: 'signal' | 'check'
  readonly reason: string
}

/** The ask failed: held by another, waited too long, aborted, coordinator silent. */
export interface GaveUp extends OfHold {
  readonly kind: 'gave-up'
  readonly code: string
}

/** An access to a register, as the register itself saw it, in the order in which it happened there. */
export interface Access extends OfHold {
  readonly kind: 'access'
  readonly register: string
  readonly does: 'read' | 'write'
  readonly fencingToken: number
  readonly mode: 'exclusive' | 'shared'
  readonly accepted: boolean
  /** The version in the register before this access. */
  readonly version: number
  /** For a write: the version it puts there, and the one that its writer had read. */
  readonly puts?: number | undefined
  readonly base?: number | undefined
}

/** The process of this event is gone for good. */
export interface Crash extends About {
  readonly kind: 'crash'
}

/** The process of this event stood still until then. `asleep`: its monotonic clock and its timers stood still, too. */
export interface Pause extends About {
  readonly kind: 'pause'
  readonly until: number
  readonly asleep: boolean
}

/** A fault strikes, or ends. */
export interface Fault extends About {
  readonly kind: 'fault'
  readonly what: string
}

/** The last fault is over, and what it had delayed has arrived. */
export interface Healed extends About {
  readonly kind: 'healed'
}

/** The coordinator put an entry into its queue. */
export interface Entered extends OfEntry {
  readonly kind: 'entered'
  readonly weight: number
  readonly capacity: number
}

/** The coordinator lets an entry hold. */
export interface Holds extends OfEntry {
  readonly kind: 'holds'
}

/** The coordinator tells an entry that it waits. */
export interface Waits extends OfEntry {
  readonly kind: 'waits'
}

/** An entry has no owner any more, and stays until its time has run out. */
export interface Lingers extends OfEntry {
  readonly kind: 'lingers'
  readonly until: number
}

/** Somebody who looked at the queue saw this entry. `at` is when that look began. */
export interface Seen extends OfEntry {
  readonly kind: 'seen'
}

/** An operator removed an entry. From here on nothing is promised to its holder. */
export interface Evicted extends OfEntry {
  readonly kind: 'evicted'
}

/**
 * The coordinator ended live entries: a stranger deleted them, or it lost its data. From then on nothing is promised to their owners.
 */
export interface Forgotten extends About {
  readonly kind: 'forgotten'
  readonly name: string
  /** The last of them was ended by then. */
  readonly until: number
  /** The fault also closed all connections, so holders notice it before waiters queue again. */
  readonly closesConnections?: boolean
}

/** An entry is gone. */
export interface Left extends OfEntry {
  readonly kind: 'left'
}

/** The entries, timers and subscriptions that are left when everything was closed and the longest ttl has passed. */
export interface Residue extends About {
  readonly kind: 'residue'
  readonly entries: number
  readonly timers: number
  readonly subscriptions: number
}

/** The end of the recording. */
export interface End extends About {
  readonly kind: 'end'
}

export type Event =
  | Ask
  | Granted
  | Deadline
  | Checked
  | Released
  | Answered
  | Lost
  | GaveUp
  | Access
  | Crash
  | Pause
  | Fault
  | Healed
  | Entered
  | Holds
  | Waits
  | Lingers
  | Seen
  | Evicted
  | Forgotten
  | Left
  | Residue
  | End

/** An event without what the recorder adds. */
export type Note = Event extends infer E
  ? E extends Event
    ? Omit<E, 'at' | 'process'>
    : never
  : never

/** An objection of a checker, with the events that show it. */
export interface Violation {
  readonly checker: string
  readonly text: string
  readonly events: readonly Event[]
}

/** A time in which user code may believe that it holds the lock, and how much of it. */
export interface Belief {
  readonly hold: Hold
  readonly mode: Mode
  readonly weight: number
  readonly from: number
  readonly until: number
}

/** A request with its outcome. */
export interface Hold {
  readonly id: string
  readonly process: string
  readonly ask: Ask | undefined
  readonly granted: Granted | undefined
  readonly gaveUp: GaveUp | undefined
  readonly released: Released | undefined
  readonly answered: Answered | undefined
  readonly lost: Lost | undefined
  /** In the order of the history. */
  readonly deadlines: readonly Deadline[]
  readonly checked: readonly Checked[]
}

export interface History {
  readonly events: readonly Event[]
  readonly holds: ReadonlyMap<string, Hold>
  /** When each dead process died. */
  readonly crashes: ReadonlyMap<string, Crash>
  readonly pauses: ReadonlyMap<string, readonly Pause[]>
  /** By `entryKey`. */
  readonly evictions: ReadonlyMap<string, Evicted>
  readonly forgettings: readonly Forgotten[]
  readonly beliefs: readonly Belief[]
  /** The end of the recording. */
  readonly endedAt: number
}

/** Writes down what happens in one process, or in a whole simulation. */
export interface Recorder {
  /** @param at if it did not happen right now */
  note(process: string, note: Note, at?: number): void
}

/** Keep a history in memory. `now` reads the scale of the history. */
export class MemoryRecorder implements Recorder {
  readonly events: Event[] = []
  readonly #now: () => number

  constructor(now: () => number) {
    this.#now = now
  }

  note(process: string, note: Note, at: number = this.#now()): void {
    this.events.push({ at, process, ...note })
  }
}

/** Append a history to a file. Each line is with the kernel before `note` returns, so it survives a kill -9. */
export class FileRecorder implements Recorder {
  readonly #now: () => number
  readonly #file: number

  /** `now` must be one clock for all processes that record: the machine's monotonic one. */
  constructor(path: string, now: () => number) {
    this.#file = openSync(path, 'a')
    this.#now = now
  }

  note(process: string, note: Note, at: number = this.#now()): void {
    writeSync(this.#file, `${JSON.stringify({ at, process, ...note })}\n`)
  }

  close(): void {
    closeSync(this.#file)
  }
}

/** Read what several recorders wrote, as one list in the order of time. */
export function readEvents(paths: readonly string[]): Event[] {
  return paths
    .flatMap((path) => parseEvents(readFileSync(path, 'utf8'), path))
    .sort((a, b) => a.at - b.at)
}

/** @throws SyntaxError for a broken line. A last line without its end is dropped: its writer died in the middle of it. */
export function parseEvents(text: string, source = 'history'): Event[] {
  const lines = text.split('\n')
  lines.pop()
  return lines.map((line, index) => {
    try {
      return JSON.parse(line) as Event
    } catch (error) {
      throw new SyntaxError(`${source}:${index + 1} is no event: ${line.slice(0, 80)}`, {
        cause: error,
      })
    }
  })
}

/** Group events by hold, process and entry. They must be in the order of time. */
export function historyOf(events: readonly Event[]): History {
  const holds = new Map<string, MutableHold>()
  const crashes = new Map<string, Crash>()
  const paused: Pause[] = []
  const evictions = new Map<string, Evicted>()
  const forgettings: Forgotten[] = []
  for (const event of events) {
    switch (event.kind) {
      case 'ask':
        holdOf(holds, event).ask ??= event
        break
      case 'granted':
        holdOf(holds, event).granted ??= event
        break
      case 'gave-up':
        holdOf(holds, event).gaveUp ??= event
        break
      case 'released':
        holdOf(holds, event).released ??= event
        break
      case 'answered':
        holdOf(holds, event).answered ??= event
        break
      case 'lost':
        holdOf(holds, event).lost ??= event
        break
      case 'deadline':
        holdOf(holds, event).deadlines.push(event)
        break
      case 'checked':
        holdOf(holds, event).checked.push(event)
        break
      case 'crash':
        crashes.set(event.process, event)
        break
      case 'pause':
        paused.push(event)
        break
      case 'evicted':
        if (!evictions.has(entryKey(event))) evictions.set(entryKey(event), event)
        break
      case 'forgotten':
        forgettings.push(event)
        break
      default:
        // The other events belong to no hold.
        break
    }
  }
  const beliefs: Belief[] = []
  for (const hold of holds.values()) {
    if (!hold.granted) continue
    const crashedAt = crashes.get(hold.process)?.at ?? Infinity
    const evictedAt = evictions.size === 0 ? undefined : evictions.get(entryKey(hold.granted))?.at
    addBeliefs(beliefs, hold, hold.granted, Math.min(endOf(hold), crashedAt, evictedAt ?? Infinity))
  }
  const pauses = byName(paused, ({ process }) => process)
  return {
    events,
    holds,
    crashes,
    pauses,
    evictions,
    forgettings,
    beliefs,
    endedAt: events.at(-1)?.at ?? 0,
  }
}

/** When the hold ended for its user, deadlines aside; `Infinity` if it did not. */
export function endOf(hold: Hold): number {
  return Math.min(hold.released?.at ?? Infinity, hold.lost?.at ?? Infinity)
}

/** The losses of data that were going on for a name at that time. Until their end, part of the coordinator may still know an entry. */
export function forgettingsAt(
  { forgettings }: History,
  of: string,
  time: number,
): readonly Forgotten[] {
  return forgettings.filter(({ name, at, until }) => name === of && at <= time && time <= until)
}

/** The events of these holds that a reader of a violation wants to see. */
export function evidence(...holds: readonly Hold[]): Event[] {
  return holds
    .flatMap(({ ask, granted, deadlines, lost, released, gaveUp }) => {
      const last = deadlines.at(-1)
      return [ask, granted, ...(last ? [last] : []), lost, released, gaveUp]
    })
    .filter((event) => event !== undefined)
    .sort((a, b) => a.at - b.at)
}

/** Names an entry of the coordinator. */
export function entryKey({
  name,
  fencingToken,
}: {
  readonly name: string
  readonly fencingToken: number
}): string {
  return `${fencingToken} ${name}`
}

export function byName<T>(items: Iterable<T>, nameOf: (item: T) => string): Map<string, T[]> {
  const groups = new Map<string, T[]>()
  for (const item of items) {
    const name = nameOf(item)
    const group = groups.get(name)
    if (group) group.push(item)
    else groups.set(name, [item])
  }
  return groups
}

type MutableHold = {
  -readonly [K in keyof Hold]: Hold[K] extends readonly (infer T)[] ? T[] : Hold[K]
}

function holdOf(holds: Map<string, MutableHold>, event: OfHold): MutableHold {
  let hold = holds.get(event.hold)
  if (!hold) {
    hold = {
      id: event.hold,
      process: event.process,
      ask: undefined,
      granted: undefined,
      gaveUp: undefined,
      released: undefined,
      answered: undefined,
      lost: undefined,
      deadlines: [],
      checked: [],
    }
    holds.set(event.hold, hold)
  }
  return hold
}

function addBeliefs(beliefs: Belief[], hold: Hold, granted: Granted, end: number): void {
  const { mode, weight } = granted
  let { until } = granted
  let from = granted.at
  const cut = (at: number): void => {
    const last = Math.min(at, until, end)
    if (last > from) beliefs.push({ hold, mode, weight, from, until: last })
    from = Math.max(from, at)
  }
  for (const deadline of hold.deadlines) {
    // A holder that renews after its deadline had no lease in between. A deadline that moves into the past ends the belief only
    // now, because its holder did not know it before.
    if (deadline.at > until || deadline.until < deadline.at) cut(deadline.at)
    until = deadline.until
  }
  cut(end)
}
