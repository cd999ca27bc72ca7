/**
 * The record of a run, which the checkers read.
 *
 * A history is a list of events on one monotonic clock, stored as one line of JSON each. Workers
 * record what user code observed, the trial records its faults, and some servers add their own log.
 * No timestamp may overstate how long a lock was held, so a grant is recorded after user code
 * receives it, and a release before it is called.
 *
 * A *hold* is one acquisition with its outcome. Its *beliefs* are the intervals in which user code
 * may assume that it holds the lock. A belief starts at the grant, and ends at the release call,
 * the detected loss, the deadline or the crash of the process. A renewal extends the deadline. A
 * renewal after the deadline starts a new belief and leaves a gap.
 *
 * A detached lease belongs to every process that has its token, so any process may record its
 * renewals and releases. Its belief survives a crash, and ends at the first release call.
 */
import { closeSync, openSync, readFileSync, writeSync } from 'node:fs'

export type Mode = 'exclusive' | 'shared' | 'semaphore'

interface About {
  /** Milliseconds on the history's clock. */
  readonly at: number
  readonly process: string
}

interface OfHold extends About {
  /** The id of the hold, unique within the history. */
  readonly hold: string
}

interface OfRequest extends About {
  /** The queue's name. A mutex and a semaphore with the same lock name are different queues. */
  readonly name: string
  readonly fencingToken: number
  /** The hold that the request belongs to, if the server stores it. */
  readonly hold?: string | undefined
}

/** User code starts an acquisition, which blocks unless `waits` is false. */
export interface Ask extends OfHold {
  readonly kind: 'ask'
  readonly name: string
  readonly waits: boolean
}

/** User code receives the lease. `until` is its deadline on the history's clock. */
export interface Granted extends OfHold {
  readonly kind: 'granted'
  readonly name: string
  readonly fencingToken: number
  readonly mode: Mode
  readonly weight: number
  readonly capacity: number
  /** The requested TTL, if known. No deadline is further away than this. */
  readonly ttlMs?: number
  /**
   * The expected lifetime from the grant, if known, before subtracting one round trip: the TTL
   * minus the margin, or `maxHold`.
   */
  readonly wholeMs?: number
  /** Whether the lease is detached. It then has no signal, and is not renewed automatically. */
  readonly isDetached?: boolean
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

/** The result of `release()`. Any outcome but `released` means that it may have ended earlier. */
export interface Answered extends OfHold {
  readonly kind: 'answered'
  readonly outcome: 'released' | 'lost' | 'unconfirmed'
}

/** A process renewed or released a detached lease by its token. `at` is the start of the call. */
export interface TokenCall extends OfHold {
  readonly kind: 'token-call'
  readonly op: 'renew' | 'release'
  /** `not-found`: the lease had ended. `failed`: the call may or may not have taken effect. */
  readonly outcome: 'succeeded' | 'not-found' | 'failed'
  /** When the call returned. */
  readonly until: number
}

/** User code detects the loss: the signal aborted, or a check threw. */
export interface Lost extends OfHold {
  readonly kind: 'lost'
  readonly by: 'signal' | 'check'
  readonly reason: string
}

/**
 * The acquisition failed: the lock was busy, it timed out or was aborted, or the server was
 * unavailable.
 */
export interface GaveUp extends OfHold {
  readonly kind: 'gave-up'
  readonly code: string
}

/** An access to a register, recorded by the register in execution order. */
export interface Access extends OfHold {
  readonly kind: 'access'
  readonly register: string
  readonly does: 'read' | 'write'
  readonly fencingToken: number
  readonly mode: 'exclusive' | 'shared'
  readonly accepted: boolean
  /** The version in the register before this access. */
  readonly version: number
  /** For a write: the new version, and the version that the writer had read. */
  readonly puts?: number | undefined
  readonly base?: number | undefined
}

/** The process died. */
export interface Crash extends About {
  readonly kind: 'crash'
}

/**
 * The process was paused until `until`. With `asleep`, its monotonic clock and timers were stopped
 * too, as in a system suspend.
 */
export interface Pause extends About {
  readonly kind: 'pause'
  readonly until: number
  readonly asleep: boolean
}

/** A fault starts or ends. */
export interface Fault extends About {
  readonly kind: 'fault'
  readonly what: string
  /** A process whose clocks are slower than the safety margin allows. Its deadlines are too late. */
  readonly tooSlowProcess?: string
}

/** A process offered more load than the server can take, and its backlog lasted until `until`. */
export interface Overload extends About {
  readonly kind: 'overload'
  readonly until: number
  readonly calls: number
  /** The number of calls that failed, by error code or release outcome. */
  readonly failures: Readonly<Record<string, number>>
  /** The holds that the process kept throughout. */
  readonly held: readonly string[]
}

/** Between two faults, a lock was handed over to this process, which had just queued for it. */
export interface TimedHandover extends About {
  readonly kind: 'handover'
  /** The number of faults before it. */
  readonly strikes: number
  /** The time from the confirmed release to the grant. */
  readonly latencyMs: number
  /** The time that this process then needed for its own release. */
  readonly roundTripMs: number
}

/** The last fault has ended, and all delayed messages have arrived. */
export interface Healed extends About {
  readonly kind: 'healed'
}

/** The server queued a request. */
export interface Entered extends OfRequest {
  readonly kind: 'entered'
  readonly weight: number
  readonly capacity: number
}

/** The server granted a request. */
export interface Holds extends OfRequest {
  readonly kind: 'holds'
}

/** The server replied that a request is waiting. */
export interface Waits extends OfRequest {
  readonly kind: 'waits'
}

/** A request was released, but is retained until `until`. */
export interface Retained extends OfRequest {
  readonly kind: 'retained'
  readonly until: number
}

/** A snapshot of the queue contained this request. `at` is the start of the `inspect` call. */
export interface Seen extends OfRequest {
  readonly kind: 'seen'
  /** When `inspect` returned. The snapshot was taken between `at` and this time. */
  readonly until: number
}

/** An operator force-released a request, which voids the guarantees for its holder. */
export interface ForceReleased extends OfRequest {
  readonly kind: 'force-released'
}

/**
 * The server lost live requests, through data loss or external deletion. This voids the guarantees
 * for their owners.
 */
export interface Forgotten extends About {
  readonly kind: 'forgotten'
  readonly name: string
  /** The time by which all affected requests were removed. */
  readonly until: number
  /** The fault also closed all connections, so holders notice it before waiters queue again. */
  readonly closesConnections?: boolean
}

/** The server removed a request. */
export interface Left extends OfRequest {
  readonly kind: 'left'
}

/**
 * The requests, timers and subscriptions that remain after all clients have closed and the longest
 * TTL has passed.
 */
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
  | TokenCall
  | Lost
  | GaveUp
  | Access
  | Crash
  | Pause
  | Fault
  | Overload
  | TimedHandover
  | Healed
  | Entered
  | Holds
  | Waits
  | Retained
  | Seen
  | ForceReleased
  | Forgotten
  | Left
  | Residue
  | End

/** An event without the fields that the recorder adds. */
export type Note = Event extends infer E
  ? E extends Event
    ? Omit<E, 'at' | 'process'>
    : never
  : never

/** A checker's finding, with the events that demonstrate it. */
export interface Violation {
  readonly checker: string
  readonly text: string
  readonly events: readonly Event[]
}

/** An interval in which user code may assume that it holds `weight` of the lock. */
export interface Belief {
  readonly hold: Hold
  readonly mode: Mode
  readonly weight: number
  readonly from: number
  readonly until: number
}

/** An acquisition with its outcome. */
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
  /** The crash of each dead process, by process name. */
  readonly crashes: ReadonlyMap<string, Crash>
  readonly pauses: ReadonlyMap<string, readonly Pause[]>
  /** The force releases, by `requestKey`. */
  readonly forceReleases: ReadonlyMap<string, ForceReleased>
  readonly forgettings: readonly Forgotten[]
  readonly beliefs: readonly Belief[]
  /** The processes whose clocks are slower than the safety margin allows. */
  readonly tooSlowProcesses: ReadonlySet<string>
  /** The end of the recording. */
  readonly endedAt: number
}

/** Records the events of one process, or of a whole simulation. */
export interface Recorder {
  /** @param at - The event's time. Defaults to now. */
  note(process: string, note: Note, at?: number): void
}

/** Keeps a history in memory. `now` reads the history's clock. */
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

/** Appends a history to a file. Writes are synchronous, so recorded events survive SIGKILL. */
export class FileRecorder implements Recorder {
  readonly #now: () => number
  readonly #file: number

  /** `now` must be a clock that all recording processes share: the host's monotonic clock. */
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

/** Merges the files of several recorders into one list, ordered by time. */
export function readEvents(paths: readonly string[]): Event[] {
  return paths
    .flatMap((path) => parseEvents(readFileSync(path, 'utf8'), path))
    .sort((a, b) => a.at - b.at)
}

/**
 * Parses one event per line. Drops an unterminated last line, whose writer was killed mid-write.
 *
 * @throws SyntaxError if any other line is malformed.
 */
export function parseEvents(text: string, source = 'history'): Event[] {
  const lines = text.split('\n')
  lines.pop()
  return lines.map((line, index) => {
    try {
      return JSON.parse(line) as Event
    } catch (error) {
      throw new SyntaxError(`${source}:${index + 1} is not an event: ${line.slice(0, 80)}`, {
        cause: error,
      })
    }
  })
}

/** Indexes events by hold, process and request. The events must be ordered by time. */
export function historyOf(events: readonly Event[]): History {
  const holds = new Map<string, MutableHold>()
  const crashes = new Map<string, Crash>()
  const paused: Pause[] = []
  const forceReleases = new Map<string, ForceReleased>()
  const forgettings: Forgotten[] = []
  const tooSlowProcesses = new Set<string>()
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
      case 'force-released':
        if (!forceReleases.has(requestKey(event))) forceReleases.set(requestKey(event), event)
        break
      case 'forgotten':
        forgettings.push(event)
        break
      case 'fault':
        if (event.tooSlowProcess) tooSlowProcesses.add(event.tooSlowProcess)
        break
      default:
        // The other events belong to no hold.
        break
    }
  }
  const beliefs: Belief[] = []
  for (const hold of holds.values()) {
    if (!hold.granted) continue
    const voidedAt = hold.granted.isDetached
      ? getDataLossAt(forgettings, hold)
      : (crashes.get(hold.process)?.at ?? Infinity)
    const forceReleasedAt =
      forceReleases.size === 0 ? undefined : forceReleases.get(requestKey(hold.granted))?.at
    const end = Math.min(endOf(hold), voidedAt, forceReleasedAt ?? Infinity)
    addBeliefs(beliefs, hold, trustedDeadlines(hold, tooSlowProcesses), end)
  }
  const pauses = byName(paused, ({ process }) => process)
  return {
    events,
    holds,
    crashes,
    pauses,
    forceReleases,
    forgettings,
    beliefs,
    tooSlowProcesses,
    endedAt: events.at(-1)?.at ?? 0,
  }
}

/**
 * Returns the start of the first data loss that may have removed a granted hold, or `Infinity`. The
 * grace period does not protect a detached lease, because no process is notified of its loss.
 */
function getDataLossAt(forgettings: readonly Forgotten[], { ask, granted }: Hold): number {
  const { name, at: since } = ask ?? granted!
  return forgettings.find((each) => each.name === name && each.until >= since)?.at ?? Infinity
}

/**
 * Returns the grant and the renewals of a granted hold whose deadlines the checkers can trust.
 *
 * A process whose clocks are too slow reports deadlines that are too late. A detached lease can
 * outlive both that process and its fault, so those deadlines are omitted. Other leases keep them:
 * the fault is meant to show the overlap that they cause.
 */
export function trustedDeadlines(
  { granted, deadlines }: Hold,
  tooSlowProcesses: ReadonlySet<string>,
): readonly (Granted | Deadline)[] {
  const all = [granted!, ...deadlines]
  return granted!.isDetached ? all.filter(({ process }) => !tooSlowProcesses.has(process)) : all
}

/** Returns when the hold was released or reported lost, or `Infinity`. Ignores deadlines. */
export function endOf(hold: Hold): number {
  return Math.min(hold.released?.at ?? Infinity, hold.lost?.at ?? Infinity)
}

/**
 * Returns the data losses in progress for a name at `time`. Until a loss ends, some servers may
 * still have the request.
 */
export function forgettingsAt(
  { forgettings }: History,
  of: string,
  time: number,
): readonly Forgotten[] {
  return forgettings.filter(({ name, at, until }) => name === of && at <= time && time <= until)
}

/** Returns the events of these holds that help to explain a violation. */
export function evidence(...holds: readonly Hold[]): Event[] {
  return holds
    .flatMap(({ ask, granted, deadlines, lost, released, gaveUp }) => {
      const last = deadlines.at(-1)
      return [ask, granted, ...(last ? [last] : []), lost, released, gaveUp]
    })
    .filter((event) => event !== undefined)
    .sort((a, b) => a.at - b.at)
}

/** Returns a key that identifies a request on the server. */
export function requestKey({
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

function addBeliefs(
  beliefs: Belief[],
  hold: Hold,
  [first, ...renewals]: readonly (Granted | Deadline)[],
  end: number,
): void {
  if (!first) return
  const { mode, weight, isDetached } = hold.granted!
  let { at: from, until } = first
  const cut = (at: number): void => {
    const last = Math.min(at, until, end)
    if (last > from) beliefs.push({ hold, mode, weight, from, until: last })
    from = Math.max(from, at)
  }
  for (const deadline of renewals) {
    // A renewal never shortens a detached lease, whatever TTL its caller asked for.
    if (isDetached && deadline.until <= until) continue
    // A renewal after the deadline leaves a gap. A deadline that moves into the past ends the
    // belief only now, because the holder did not know of it earlier.
    if (deadline.at > until || deadline.until < deadline.at) cut(deadline.at)
    until = deadline.until
  }
  cut(end)
}
