/**
 * The queue of one name, as a document in the store.
 *
 * A round reads the document, carries out all commands of this process for that name, and writes it. If another process has written it
 * meanwhile, the round begins again. So the document is a lock-free register. All the rules are in `src/backends/engine/lock-table.ts`.
 */
import type { Command, BackendEvent, AcquireResult } from '../../contract.ts'
import { BackendError } from '../../errors.ts'
import { closed } from '../shared/errors.ts'
import type { ClockReading, QueueEntry, QueueCommand, TableState } from '../engine/lock-table.ts'
import { LockTable } from '../engine/lock-table.ts'
import type { Runtime, Timer } from '../../runtime/runtime.ts'
import { pause } from '../../runtime/runtime.ts'
import { Patience } from '../../runtime/timeout-clock.ts'
import { messageOf } from '../../util/error-info.ts'
import { breakNeeded, sayStarving } from './starvation.ts'
import type { WriteRequest, Store } from './store.ts'
import { MAX_CLOCK_SKEW_MS } from './store.ts'
import type { Text } from './codec.ts'
import { EMPTY, FORMAT, decodeText, encodeText, queueIn } from './codec.ts'

/** The first waiter looks after this time whether its turn has come. Those behind it do so less often. */
const POLL_MS = 20
const POLL_MORE_MS = 5
/** If the holders stay the same, everybody looks less often: after this part of the time since they changed. */
const POLL_PART = 1 / 50
const POLL_MAX_MS = 500
/** After the store has failed, they look again after this time. */
const FAILED_MS = 500
/** If the store reports changes, only those listen who have no more waiters than this before them. They still look now and then, because a report can get lost. */
const NEAR = 20
const WATCHED_MS = 3000
/** The longest pause of a join, if nobody waits before it. */
const PAUSE_MAX_MS = 100
/** How often a process that writes without a break asks whether it should make one, and the longest pause of any kind. */
const BREAK_EVERY_MS = 2000
const BREAK_MAX_MS = 1000
/** For this long after it has read a document, a process may write it without reading it again. */
const READ_MS = 60_000
/**
 * How far the store's clock may be ahead of its estimate when a write without a read arrives. It
 * covers network jitter, and is deducted from the TTL that the caller is told.
 */
const CLOCK_TOLERANCE_MS = 25
/** After this many tries without progress, all commands pause, because the store must be behind, as a replica is. */
const TRIES = 20
/** After this many, and then every `TRIES`, a process asks the others to make breaks. */
const STARVING_TRIES = 6

interface UnansweredCommand {
  readonly command: Command
  readonly resolve: (outcome: unknown) => void
  readonly reject: (error: unknown) => void
}

/** Releases that found their entry, but whose write got no answer. If one is sent again and finds nothing, the first write has removed it. */
const UNSURE = new WeakSet<Command>()

/** The document as this process last saw it. */
interface SeenDocument {
  readonly found: Text | undefined
  readonly version: string
  /** The part of its text that changes only if the queue does. */
  readonly queue: string
}

/** The same, while this process changes it. */
interface LoadedDocument extends SeenDocument {
  readonly now: ClockReading
  readonly table: LockTable
  /** Whether it was read just now. Otherwise, somebody else may have written since then. */
  readonly isFresh: boolean
}

/** What the store gets, and what this process remembers of it. */
type NextDocument = Omit<SeenDocument, 'version'> &
  Pick<WriteRequest, 'value' | 'holders' | 'ttlMs'>

export interface DocumentOptions {
  readonly store: Store
  readonly runtime: Runtime
  /** How long a request to the store may take. */
  readonly timeoutMs: number
  readonly tell: (hint: BackendEvent) => void
  /** Called when the store has answered a request that was made at `askedAt`. */
  readonly answeredTo: (askedAt: number) => void
}

export class Document {
  readonly #options: DocumentOptions
  readonly #name: string
  #unanswered: UnansweredCommand[] = []
  #isRunning = false
  #isClosed = false
  /** Somebody should read the document, even though there is no command. */
  #isNews = false
  /** The fences of our entries that wait. */
  readonly #waiting = new Set<number>()
  #holders = '[]'
  /** When the holders changed. */
  #movedAt = -Infinity
  #pollMs = POLL_MS
  #timer: Timer | undefined
  #unwatch: (() => void) | undefined
  /** When this process last read, how long that took, and how far the store's clock was ahead of ours. */
  #readAt = -Infinity
  #wayMs = 0
  #aheadMs = 0
  /** The last document that this process has read or written. Nobody else had written it before our last read. */
  #last: SeenDocument | undefined
  #isAlone = false
  /** When this process last wrote, and since when it has made no pause between two writes. */
  #wroteAt = -Infinity
  #busySince = 0
  /** The last write that did without reading is still on its way, or has failed. */
  #mustRead = false
  /** How many times in a row another process was faster. */
  #lates = 0
  /** Ends the pause after a lost race, because the caller of a new command may have no time. */
  #endPause = (): void => {}
  /** When the request was made that is still on its way. */
  askedAt: number = Infinity
  /** For time limits, because the store is not silent while this process stands still. */
  readonly #patience: Patience

  constructor(options: DocumentOptions, name: string) {
    this.#options = options
    this.#name = name
    this.#patience = new Patience(options.runtime)
  }

  /** Nobody here waits for anything, so the object can be forgotten. */
  get isIdle(): boolean {
    return !this.#isRunning && !this.#isListening
  }

  ask(command: Command): Promise<unknown> {
    return new Promise((resolve, reject) => {
      this.#unanswered.push({ command, resolve, reject })
      this.#endPause()
      void this.#run()
    })
  }

  close(): void {
    this.#isClosed = true
    this.#endPause()
    for (const { reject } of this.#unanswered.splice(0)) reject(closed(this.#options.store.kind))
    this.#listen()
  }

  async #run(): Promise<void> {
    if (this.#isRunning) return
    this.#isRunning = true
    // The other commands of the list come in this turn, too.
    await Promise.resolve()
    while (!this.#isClosed && (this.#unanswered.length > 0 || this.#isNews)) {
      await this.#letOthersWrite()
      await this.#round()
    }
    this.#isRunning = false
    this.#listen()
  }

  async #round(): Promise<void> {
    const batch = this.#unanswered.splice(0)
    this.#isNews = false
    try {
      await this.#carryOutAll(batch)
    } catch (error) {
      // Nobody knows whether the commands were carried out, so their callers decide what to do. Without a command, a timer reads again.
      this.#pollMs = FAILED_MS
      const failed = storeError(this.#options.store.kind, error)
      for (const { command, reject } of batch) {
        // For a `leave`, NOT_REPLICATED says that there was an entry.
        const isWrong =
          failed.code === 'NOT_REPLICATED' && command.op === 'release' && !UNSURE.has(command)
        reject(
          isWrong ? new BackendError('UNAVAILABLE', failed.message, { cause: failed }) : failed,
        )
      }
    }
  }

  async #carryOutAll(batch: readonly UnansweredCommand[]): Promise<void> {
    const copy = this.#remembered(batch) ?? (await this.#read())
    const outcomes = batch.map(({ command }) => {
      const outcome = this.#carryOut(command, copy)
      return UNSURE.has(command) || outcome
    })
    const next = nextOf(copy)
    const isReadOnly =
      next.queue === copy.queue &&
      !batch.some(({ command }, index) => mustBeDurable(command, outcomes[index]))
    const unanswered = (error: unknown): never => {
      for (const [index, { command }] of batch.entries())
        if (command.op === 'release' && outcomes[index] === true) UNSURE.add(command)
      throw error
    }
    const isLate = isReadOnly ? !copy.isFresh : !(await this.#write(next, copy).catch(unanswered))
    this.#lates = isLate && copy.isFresh ? this.#lates + 1 : 0
    if (isLate) {
      // Somebody was faster. Commands that came meanwhile join the next round.
      this.#unanswered.unshift(...batch)
      if (this.#isClosed) this.close()
      return
    }
    for (const [index, { resolve }] of batch.entries()) {
      const { status, fencingToken } = (outcomes[index] ?? {}) as {
        readonly status?: string
        readonly fencingToken?: number
      }
      if (status === 'waiting') this.#waiting.add(fencingToken!)
      else if (fencingToken !== undefined) this.#waiting.delete(fencingToken)
      resolve(outcomes[index])
    }
    this.#tell(copy.table)
  }

  #carryOut(command: Command, { table, now, isFresh }: LoadedDocument): unknown {
    if (command.op === 'inspect') return table.inspect(this.#name, now, command.maxWaiters)
    const extraMs = Math.min(this.#options.store.maxClockSkewMs ?? 0, MAX_CLOCK_SKEW_MS)
    return shorter(
      table.apply(longer(command, extraMs), now),
      extraMs + (isFresh ? 0 : CLOCK_TOLERANCE_MS),
    )
  }

  async #read(): Promise<LoadedDocument> {
    const { store, runtime } = this.#options
    const sentAt = runtime.monotonicMs()
    // The clock of this process, from before the request left. So a late answer makes no lease look older than it is.
    const askerMs = runtime.wallMs()
    const { version, value, nowMs } = await this.#answer(store.read(this.#name))
    this.#mustRead = false
    this.#readAt = sentAt
    this.#wayMs = runtime.monotonicMs() - sentAt
    this.#aheadMs = nowMs - sentAt
    this.#isAlone = version === this.#last?.version
    if (this.#lates > 0 && !this.#isAlone)
      this.#options.tell({ type: 'contention', name: this.#name })
    const where = `${store.kind}: the document of '${this.#name}'`
    const found = version === '' ? undefined : decodeText(value, nowMs, where)
    this.#last = { found, version, queue: found ? queueIn(value) : EMPTY }
    return loaded(this.#last, { nowMs, askerMs, lagMs: this.#wayMs }, true)
  }

  /**
   * Returns the cached document for an optimistic write, if it is likely to be current. An
   * uncontended command then takes one request instead of two.
   *
   * The write rests on two beliefs, and the store verifies both: the document's version, and that
   * its clock is not ahead of the estimate, which would date the lease too early. An estimate that
   * is too late only lengthens a lease, as long as it expires nothing.
   */
  #remembered(batch: readonly UnansweredCommand[]): LoadedDocument | undefined {
    const { runtime, store } = this.#options
    const last = this.#last
    if (!store.checksDeadline || !last?.found || this.#mustRead || batch.length === 0)
      return undefined
    const nowMs = runtime.monotonicMs()
    const isLikely = batch.every(({ command }) =>
      // A lingering place ends at a point in time.
      command.op === 'release' ? command.retainMs === 0 : this.#isAlone || command.op === 'renew',
    )
    const estimateMs = nowMs + this.#aheadMs
    if (!isLikely || nowMs - this.#readAt > READ_MS || hasExpiryBy(last.found.table, estimateMs))
      return undefined
    this.#mustRead = true
    return loaded(
      last,
      { nowMs: estimateMs, askerMs: runtime.wallMs(), lagMs: CLOCK_TOLERANCE_MS },
      false,
    )
  }

  /** @returns `false` if another process has written meanwhile, or the estimated time was wrong */
  async #write({ found, queue, ...content }: NextDocument, base: LoadedDocument): Promise<boolean> {
    const { store, runtime } = this.#options
    const version = runtime.token()
    const deadlineAt = base.isFresh ? undefined : base.now.wallMs + CLOCK_TOLERANCE_MS
    const change = {
      ...content,
      name: this.#name,
      expectedVersion: base.version,
      version,
      deadlineAt,
    }
    if (!(await this.#answer(store.compareAndSet(change)))) return false
    this.#mustRead = false
    const wroteAt = runtime.monotonicMs()
    this.#last = { found, version, queue }
    if (wroteAt - this.#wroteAt >= PAUSE_MAX_MS) this.#busySince = wroteAt
    this.#wroteAt = wroteAt
    return true
  }

  async #answer<T>(request: Promise<T>): Promise<T> {
    const { answeredTo, runtime, timeoutMs } = this.#options
    const askedAt = (this.askedAt = runtime.monotonicMs())
    try {
      const answer = await answered(request, timeoutMs, this.#patience)
      answeredTo(askedAt)
      return answer
    } finally {
      this.askedAt = Infinity
    }
  }

  /**
   * A join pauses when others may need the document more: after it has lost a race, because one of the others may want to release, and now
   * and then if this process writes without a break while another one starves. Otherwise: 1. A process that is far away reads the document.
   * 2. One that is near writes it.  3. The write of the first one is refused, each time.
   */
  async #letOthersWrite(): Promise<void> {
    const { store, runtime } = this.#options
    if (this.#lates % TRIES === STARVING_TRIES) {
      // A try has just failed, and after the pause, the next one reads and writes.
      const breakMs = Math.min(2 * PAUSE_MAX_MS + 4 * this.#wayMs, BREAK_MAX_MS)
      // If this fails, so does the next round, which says why.
      sayStarving(store, this.#name, runtime.token(), breakMs).catch(() => {})
    }
    const isUrgent = this.#unanswered.some(({ command }) => command.op !== 'acquire')
    if (isUrgent && this.#lates < TRIES) return
    const now = runtime.monotonicMs()
    if (this.#lates > 0) {
      // Up to twice as long each time. So in a crowd, soon only as many write at once as get through. Behind a long queue, nobody is in a hurry.
      const longestMs = Math.min(
        PAUSE_MAX_MS + (isUrgent ? 0 : POLL_MORE_MS * this.#ahead),
        BREAK_MAX_MS,
      )
      const pauseMs = runtime.random() * Math.min(longestMs, this.#wayMs * 2 ** this.#lates)
      const timer = runtime.after(pauseMs, () => this.#endPause(), true)
      await new Promise<void>((resolve) => (this.#endPause = resolve))
      return timer.cancel()
    }
    if (now - this.#wroteAt >= PAUSE_MAX_MS || now - this.#busySince <= BREAK_EVERY_MS) return
    this.#busySince = now
    const breakMs = await this.#answer(breakNeeded(store, this.#name)).catch(() => PAUSE_MAX_MS)
    if (breakMs > 0) await pause(runtime, breakMs)
  }

  /** Tells our waiters what has changed for them. */
  #tell(table: LockTable): void {
    const name = this.#name
    const { places = [], holders: count = 0 } = table.queue(name) ?? {}
    const holding = places.slice(0, count)
    const holders = turnsText(places.slice(0, count + 1))
    const isOther = holders !== this.#holders
    this.#holders = holders
    if (isOther) this.#movedAt = this.#options.runtime.monotonicMs()
    this.#pollMs = POLL_MS
    for (const fencingToken of this.#waiting) {
      const ahead = places.findIndex((place) => place.fencingToken === fencingToken) - count
      const isWaiting = ahead >= 0
      if (!isWaiting) this.#waiting.delete(fencingToken)
      // A lingering place may end sooner than the lease before it, by which the first waiter has set its timer.
      const isSooner = isOther && ahead === 0 && holding.some(({ retained }) => retained)
      if (!isWaiting || isSooner)
        this.#options.tell({ type: 'request-changed', name, fencingToken })
    }
  }

  /** How many wait before our first waiter; without one, how many wait at all. A queue never changes its order, so the last document still says that. */
  get #ahead(): number {
    const places = this.#last?.found?.table.queues[0]?.places ?? []
    const [next = 0] = (JSON.parse(this.#holders) as number[][]).at(-1) ?? []
    const first = Math.min(...this.#waiting)
    return places.filter(({ fencingToken }) => fencingToken >= next && fencingToken < first).length
  }

  get #isListening(): boolean {
    return !this.#isClosed && this.#waiting.size > 0
  }

  /** Looks at the document again and again while somebody here waits: when the store says that it has changed, or by a timer. */
  #listen(): void {
    const { store, runtime } = this.#options
    const look = (holders?: string): void => void this.#look(holders)
    this.#timer?.cancel()
    if (!this.#isListening) {
      this.#unwatch?.()
      this.#unwatch = undefined
      return
    }
    const ahead = this.#ahead
    // Each report costs the store and every process that hears it. Those far behind look now and then instead.
    if (ahead <= NEAR) this.#unwatch ??= store.watch?.(this.#name, look)
    const lazyMs = Math.min(POLL_MAX_MS, POLL_PART * (runtime.monotonicMs() - this.#movedAt))
    const pollMs = Math.max(Math.min(POLL_MAX_MS, this.#pollMs + POLL_MORE_MS * ahead), lazyMs)
    this.#timer = runtime.after(store.watch && this.#unwatch ? WATCHED_MS : pollMs, () => look())
  }

  /**
   * Reads the document if the turn of an entry of ours has come, or is the next. A long queue is a long document.
   *
   * @param news who holds, and who is next, if the store has said so
   */
  async #look(news?: string): Promise<void> {
    const { store, runtime, timeoutMs } = this.#options
    const ask = (): Promise<string> | undefined =>
      store.readSummary && answered(store.readSummary(this.#name), timeoutMs, this.#patience)
    // If this fails, so does the reading, which says why.
    const holders = news ?? (await ask()?.catch(() => undefined))
    // What is being read may be older than this news.
    if (this.#isRunning) return void (this.#isNews = true)
    const isOther = holders !== this.#holders
    // Without a document, our entries are gone.
    if (
      !holders ||
      (isOther && [...this.#waiting].some((fencingToken) => holders.includes(String(fencingToken))))
    ) {
      this.#isNews = true
      return void this.#run()
    }
    if (isOther) this.#movedAt = runtime.monotonicMs()
    this.#holders = holders
    this.#listen()
  }
}

/** A reading or an estimate of the store's clock, with the fields of `Moment` that qualify it. */
type StoreTime = { readonly nowMs: number } & Required<Pick<ClockReading, 'askerMs' | 'lagMs'>>

function loaded(
  last: SeenDocument,
  { nowMs, askerMs, lagMs }: StoreTime,
  isFresh: boolean,
): LoadedDocument {
  const table = last.found ? LockTable.load(last.found.table) : new LockTable()
  const now = { monotonicMs: nowMs, wallMs: nowMs, askerMs, lagMs }
  table.pruneAll(now)
  return { ...last, now, table, isFresh }
}

/** Whether an entry or a tombstone of the document expires by this time on the store's clock. */
function hasExpiryBy({ queues, gone }: TableState, at: number): boolean {
  const isExpired = ({ until }: { readonly until: number }): boolean => until <= at
  return gone.some(isExpired) || queues.some(({ places }) => places.some(isExpired))
}

/**
 * Whether the result of a command may be reported only after a write, even if the queue is
 * unchanged. A retry can read the write of its first attempt before the replicas have it. Only a
 * new write waits for them.
 */
function mustBeDurable(command: Command, result: unknown): boolean {
  const { status } = Object(result) as Partial<AcquireResult>
  switch (command.op) {
    case 'acquire':
      return status === 'held' || status === 'waiting'
    case 'renew':
      return status === 'held'
    case 'release':
      return result === true || command.retainMs > 0
    default:
      return false
  }
}

/** What is to be written after the changes. */
function nextOf({ found: before, now, table }: LoadedDocument): NextDocument {
  const state = table.dump()
  // A document has one name.
  const places = state.queues[0]?.places ?? []
  const holders = places.filter(({ heldAt }) => heldAt !== undefined).length
  // A clock that was ahead may have drawn the last fence. Until that is past, the next one must be larger.
  const pastInMs = Math.max(0, table.lastFencingToken / 1000 - now.wallMs)
  const endsInMs = places.reduce(
    (most, each) => Math.max(most, each.until - now.monotonicMs),
    pastInMs,
  )
  const found = { ...before, format: FORMAT, endsAt: now.wallMs + endsInMs, table: state }
  const text = encodeText(found)
  return {
    found,
    queue: queueIn(text),
    value: text,
    holders: turnsText(places.slice(0, holders + 1)),
    ttlMs: endsInMs,
  }
}

/** Who holds, and who is next. */
function turnsText(places: readonly QueueEntry[]): string {
  return JSON.stringify(
    places.map(({ fencingToken, heldAt, retained }) => [
      fencingToken,
      heldAt !== undefined,
      retained,
    ]),
  )
}

/** Another process may read a clock that is ahead. For it, the lease must not end before the owner thinks so. */
function longer(command: QueueCommand, ms: number): QueueCommand {
  if (command.op === 'renew') return { ...command, ttlMs: command.ttlMs + ms }
  if (command.op !== 'acquire') return command
  const { request } = command
  return {
    ...command,
    request: { ...request, ttlMs: request.ttlMs + ms, waiterTtlMs: request.waiterTtlMs + ms },
  }
}

function shorter(outcome: unknown, ms: number): unknown {
  const { ttlMs } = Object(outcome) as { readonly ttlMs?: number }
  return ttlMs === undefined ? outcome : { ...(outcome as object), ttlMs: Math.max(0, ttlMs - ms) }
}

function storeError(kind: string, cause: unknown): BackendError {
  return cause instanceof BackendError
    ? cause
    : new BackendError('UNAVAILABLE', `${kind}: ${messageOf(cause)}`, { cause })
}

/** Await `work`, but reject if the store is silent for too long. */
export function answered<T>(work: Promise<T>, timeoutMs: number, patience: Patience): Promise<T> {
  return new Promise((resolve, reject) => {
    const limit = patience.at(patience.now() + timeoutMs, () =>
      reject(new Error(`no answer within ${timeoutMs} ms`)),
    )
    void work.then(resolve, reject).finally(() => limit.cancel())
  })
}
