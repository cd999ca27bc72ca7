/**
 * Reads the locks once for all open pages together, and remembers what happened.
 *
 * The locks on an open page are read once a second. The list of all locks is read less often if it is long: the board then pauses for
 * twenty times as long as reading the list took, but for five seconds at most. While no page is open, nothing is read, unless `record` is
 * set.
 */
import type { QueueKind } from '../core/options.ts'
import { count, seconds, stopwatch } from '../util/format.ts'
import { whoText } from '../core/owner-info.ts'
import type { ForceRelease, LockStatus, Locks } from '../locks.ts'
import { codeOf, messageOf } from '../util/error-info.ts'
import type { Runtime } from '../runtime/runtime.ts'
import { realRuntime } from '../runtime/runtime.ts'
import type {
  Detail,
  End,
  Past,
  Person,
  Snapshot,
  State,
  Unusual,
  WatchedLock,
} from './api-types.ts'
import { isStuck, nameIn } from './api-types.ts'
import type { Findings } from './alerts.ts'
import { judge, titleOf, waitingIn } from './alerts.ts'
import { DAY_MS, History, MINUTE_MS, countOf } from './history.ts'
import { GAP_MS, watchedLockOf } from './lock.ts'
import { WINDOW_MS, rowsOf, windowFor } from './rows.ts'

/** The board reads no more names than this, so the search only finds these. */
const NAMES_MAX = 10_000
const EVERY_MS = 1000
/** An answer may take this long. Then the lease in it ends that much earlier than it seems to. */
const ANSWER_MS = 1000
/** The largest age of a reply. */
const FRESH_MS = 900
const PATIENCE_MS = 300
const REST = 20
/** A dead holder can be seen for half of its lease, which is 15 s by default. A longer pause could miss it, and the page would say "not seen". */
const REST_MAX_MS = 5000
const ROWS_MAX = 60
const WAITERS_MAX = 20
const EARLIER_MAX = 12
const FINDINGS_MAX = 12
const NIGHT_PARTS = 144
/** How long the title still mentions trouble after it is over. */
const RECENT_MS = 600_000
/** The findings that also go into the list of what happened. A frozen holder gets there when it loses the lock. */
const EVENTS: { readonly [S in State]?: Unusual['tag'] } = {
  slow: 'long wait',
  deadlock: 'deadlock',
}
/** Within this time after an outage, every holder has said whether it still holds. */
const BACK_MS = 5000

/** The question in the address of the page. */
export interface Question {
  /** Search for this text in names, kinds, holders and waiters. */
  readonly text?: string
  /** `waiting`: locks for which somebody waits. `stuck`: those that nobody gets. */
  readonly only?: string
  /** The key of the lock to show in detail. */
  readonly open?: string
  /** The window of the timeline: its end as a number, by default now, and its length. */
  readonly to?: string
  readonly minutes?: string
}

/** The answers of the server about some locks, by key. `undefined`: no longer held or waited for. */
type Answers = ReadonlyMap<string, LockStatus | undefined>

export class Board {
  readonly #locks: Locks
  readonly #runtime: Runtime
  readonly #url: string | undefined
  readonly #history: History
  #known: ReadonlyMap<string, WatchedLock> = new Map()
  #findings: Findings = new Map()
  /** The locks on open pages, and when they were last asked for. */
  readonly #shown = new Map<string, number>()
  #listAt = 0
  #listTook = 0
  #looked = -Infinity
  /** When the server last replied. */
  #answered: number
  readonly #startedAt: number
  /** The server has answered each time since then. */
  #soundSince = 0
  #looking: Promise<void> | undefined
  #away: { since: number; text: string } | undefined

  /** @param record read all the time, and not only while a page is open. A text is the file that keeps the history @throws ArgumentTypeError if it cannot be written */
  constructor(
    locks: Locks,
    url: string | undefined,
    runtime: Runtime = realRuntime,
    record: boolean | string = false,
  ) {
    this.#locks = locks
    this.#url = url
    this.#runtime = runtime
    this.#startedAt = runtime.wallMs()
    this.#history = new History(this.#startedAt, typeof record === 'string' ? record : undefined)
    this.#answered = this.#history.watched?.until ?? -Infinity
    if (record !== false) this.#keepReading()
  }

  async snapshot(question: Question, allowsRelease: boolean): Promise<Snapshot> {
    const { text = '', open = '' } = question
    if (open !== '') this.#shown.set(open, this.#runtime.monotonicMs())
    if (this.#runtime.monotonicMs() - this.#looked > FRESH_MS) {
      // Pages do not wait for a long list. They get the last known state.
      await Promise.race([this.#look(), ...(this.#looked > -Infinity ? [this.#pause()] : [])])
    }
    const at = this.#runtime.wallMs()
    // Nobody knows what happened since then.
    const latest = this.#away?.since ?? at
    const to = Math.min(Math.max(Number(question.to) || latest, 0), latest)
    const recent = this.#history.between(to - WINDOW_MS, to)
    const usual = to < latest ? WINDOW_MS : windowFor([...this.#known.values()], recent, latest)
    const from =
      to - Math.min(Math.max(Number(question.minutes) * MINUTE_MS || usual, 1000), DAY_MS)
    const past = this.#history.between(from, to)
    // This includes locks that are no longer held.
    const all = [...new Set([...this.#known.keys(), ...past.keys()])].map((key) => this.#lock(key))
    const locks =
      to === latest
        ? all
        : all
            .map((lock) => before(lock, to))
            .filter(({ key, state }) => state === 'held' || past.has(key))
    const rows = rowsOf(
      locks.filter((lock) => matches(lock, past.get(lock.key) ?? [], question)),
      past,
      { from, to, now: at, search: text, findings: this.#findings },
    )
    const shown = rows.slice(0, ROWS_MAX)
    for (const { key } of shown)
      if (this.#known.has(key)) this.#shown.set(key, this.#runtime.monotonicMs())
    const detail = this.#detail(open)
    const known = [...this.#known.values()]
    const isPartial = known.length >= NAMES_MAX
    const findings = [...new Set(this.#findings.values())]
    const { trouble, events } = this.#history
    return {
      at,
      server: this.#url ?? this.#locks.backendKind,
      ...(this.#away && { away: this.#away }),
      ...(trouble !== undefined && { unwritten: trouble }),
      title: this.#away
        ? 'The server does not answer'
        : titleOf(findings, known, this.#recently(at), isPartial),
      // Advice from old findings would mislead.
      findings: this.#away ? [] : findings.slice(0, FINDINGS_MAX),
      rows: shown,
      matching: rows.length,
      isPartial,
      names: known.length,
      all: all.length,
      waiting: waitingIn(known),
      stuck: [...this.#findings.values()].filter(({ state }) => isStuck(state)).length,
      lost: countOf(events.filter(({ tag }) => tag === 'lost')),
      from,
      to,
      watchedSince: Math.max(this.#history.watched?.since ?? this.#startedAt, at - DAY_MS),
      night: { from: at - DAY_MS, waiting: this.#history.waiting(at - DAY_MS, at, NIGHT_PARTS) },
      events: events
        .filter((each) => hasText([each.key, each.text], text))
        .sort((a, b) => (b.last ?? b.at) - (a.last ?? a.at)),
      ...(detail && { detail }),
      allowsRelease,
    }
  }

  /** What was wrong a moment ago. Otherwise, the title would be "All is well" when people come to see why they were called. */
  #recently(now: number): string {
    const events = this.#history.events.filter(({ at, last = at }) => now - last < RECENT_MS)
    const losses = events.filter(({ tag }) => tag === 'lost')
    const lost =
      new Set(losses.map(({ key }) => key)).size +
      losses.reduce((sum, { others = 0 }) => sum + others, 0)
    const server = events.some(({ tag }) => tag === 'no answer') && 'the server was away'
    const locks = lost > 0 && `${count(lost, 'lock')} ${lost === 1 ? 'was' : 'were'} lost`
    return [server, locks].filter(Boolean).join(', and ')
  }

  #pause(): Promise<void> {
    return new Promise((resolve) => void this.#runtime.after(PATIENCE_MS, resolve))
  }

  #keepReading(): void {
    void this.#look().then((isOver) => {
      if (!isOver) this.#runtime.after(EVERY_MS, () => this.#keepReading())
    })
  }

  /** Read the locks, unless that is being done already. @returns whether the locks were closed */
  #look(): Promise<boolean> {
    let isOver = false
    this.#looking ??= this.#read()
      .catch((error: unknown) => {
        isOver = codeOf(error) === 'CLOSED'
        // The page keeps the last known state, and says how old it is.
        const since = Number.isFinite(this.#answered) ? this.#answered : this.#runtime.wallMs()
        this.#away = { since: this.#away?.since ?? since, text: messageOf(error) }
      })
      .finally(() => {
        this.#looked = this.#runtime.monotonicMs()
        this.#looking = undefined
      })
    return this.#looking.then(() => isOver)
  }

  async #read(): Promise<void> {
    const since = this.#runtime.monotonicMs()
    const isWhole = since >= this.#listAt
    const answers = isWhole ? await this.#list() : await this.#visible()
    const took = this.#runtime.monotonicMs() - since
    if (isWhole) {
      // The shorter of the last two counts: the first one also had to connect, and one slow moment should not hide new locks for seconds.
      this.#listAt = since + took + Math.min(REST * Math.min(took, this.#listTook), REST_MAX_MS)
      this.#listTook = took
    }
    // Read after the holders, so it says why one of them is gone.
    this.#learn(answers, isWhole, await this.#locks.recentForceReleases())
  }

  async #list(): Promise<Answers> {
    const views = new Map<string, LockStatus>()
    for await (const view of this.#locks.list()) {
      if (views.size === NAMES_MAX) break
      views.set(`${view.kind} ${view.name}`, view)
    }
    return views
  }

  /** The locks that a page shows, and those that have a problem. */
  async #visible(): Promise<Answers> {
    const oldest = this.#runtime.monotonicMs() - 5 * FRESH_MS
    for (const [key, askedAt] of this.#shown) if (askedAt < oldest) this.#shown.delete(key)
    const keys = new Set([...this.#shown.keys(), ...[...this.#findings.keys()].slice(0, ROWS_MAX)])
    const locks = [...keys].flatMap((key) => this.#known.get(key) ?? [])
    const answers = locks.map(async ({ key, kind }) => {
      const view = await this.#locks.inspect(key.slice(kind.length + 1), {
        kind: kind as QueueKind,
      })
      return [key, view] as const
    })
    return new Map(await Promise.all(answers))
  }

  /** @param isWhole `answers` has all locks; otherwise the others are unchanged */
  #learn(answers: Answers, isWhole: boolean, evictions: readonly ForceRelease[]): void {
    const at = this.#runtime.wallMs()
    this.#tellOfGap(at)
    const around = { at, prefix: this.#locks.prefix, url: this.#url }
    const before = this.#known
    const known = new Map(isWhole ? [] : before)
    for (const [key, view] of answers) {
      if (view) known.set(key, watchedLockOf(view, around, before.get(key)))
      else known.delete(key)
    }
    for (const key of new Set([...(isWhole ? before.keys() : []), ...answers.keys()])) {
      const [was, is] = [before.get(key), known.get(key)]
      const [held, holds] = [holdersOf(was), holdersOf(is)]
      // In the first look, and in the first one after a gap, every holder would seem new.
      if (at - this.#answered < GAP_MS && key.startsWith('election '))
        for (const { text } of without(holds, held))
          this.#tell('new leader', key, `${text} leads.`, at)
      for (const each of without(held, holds)) {
        const taken = evictions.find(
          ({ kind, name, fencingToken }) =>
            String(fencingToken) === each.fencingToken && `${kind} ${name}` === key,
        )
        this.#ended(was!, each, holds, at, taken)
      }
    }
    this.#answered = at
    this.#known = known
    const locks = [...known.values()]
    const findings = judge(locks, at, () => this.#history.between(0, at))
    for (const [key, { state, what, process }] of findings) {
      const tag = EVENTS[state]
      if (!tag || this.#findings.get(key)?.state === state) continue
      const told = this.#history.events.findLast((each) => each.tag === tag && each.key === key)
      // After an outage, it may be the same wait.
      const isNew = (told?.last ?? told?.at ?? 0) < (known.get(key)!.waiters[0]?.askedAt ?? at)
      if (isNew) this.#tell(tag, key, what.replace('keeps', 'kept'), at, process)
    }
    this.#findings = findings
    this.#seeWhoIsBack(locks)
    this.#history.read(at, waitingIn(locks))
  }

  /** A process that asks for a lock after it has lost others was frozen or cut off, and is not dead. */
  #seeWhoIsBack(locks: readonly WatchedLock[]): void {
    const gone = new Map<string | undefined, number>()
    for (const { tag, process, backAt, at, last = at } of this.#history.events)
      if (tag === 'lost' && backAt === undefined) gone.set(process, last)
    if (gone.size === 0) return
    for (const { process, askedAt } of locks.flatMap(({ holders, waiters }) => [
      ...holders,
      ...waiters,
    ])) {
      if (askedAt <= (gone.get(process) ?? Infinity)) continue
      gone.delete(process)
      this.#history.add({ back: process, at: askedAt })
    }
  }

  #tell(tag: Unusual['tag'], key: string, text: string, at: number, process?: string): void {
    this.#history.add({ event: { at, tag, key, text, ...(process !== undefined && { process }) } })
  }

  #tellOfGap(at: number): void {
    if (this.#away) {
      const { since, text } = this.#away
      const isLong = [...this.#known.values()].flatMap(holdersOf).some(({ until }) => until < at)
      const more = isLong ? ' A holder that could not reach it either has lost its lock.' : ''
      this.#tell('no answer', '', `For ${stopwatch(at - since)}: ${text}.${more}`, since)
      this.#away = undefined
      this.#soundSince = at
    } else if (at - this.#answered > 2 * MINUTE_MS && this.#answered > -Infinity)
      this.#tell(
        'not watched',
        '',
        `For ${stopwatch(at - this.#answered)}, this page did not look.`,
        this.#answered,
      )
  }

  /** @param holds who holds the lock now */
  #ended(
    { key, seenAt }: WatchedLock,
    holder: Person,
    holds: readonly Person[],
    at: number,
    taken?: ForceRelease,
  ): void {
    const {
      text: owner,
      fencingToken,
      process,
      since: from,
      leaseMs,
      until,
      isExclusive,
      silence,
    } = holder
    // Candidates in an election stand by. That is not waiting.
    const waitedMs = holder.standsBy ? 0 : holder.waitedMs
    // After an outage, holders give up what they have lost meanwhile.
    const isSeen = seenAt >= this.#soundSince + BACK_MS && at - seenAt < GAP_MS
    const end = taken ? 'taken away' : isSeen ? endOf(holder, at) : 'not seen'
    const seenTo = { released: at, 'taken away': at, lost: until, 'not seen': seenAt }[end]
    // An end is seen up to a second late, and an exclusive lock has only one holder at a time.
    const next = holds.filter((each) => isExclusive || each.isExclusive).map(({ since }) => since)
    const to = Math.max(from, Math.min(seenTo, ...next))
    const isLost = end === 'lost'
    const renewed = isLost && { renewedAt: Math.max(from, until - leaseMs) }
    this.#history.add({ hold: { key, owner, fencingToken, from, to, waitedMs, end, ...renewed } })
    if (isLost)
      this.#tell(
        'lost',
        key,
        `${owner} did not renew for ${seconds(leaseMs)}: ${silence}.`,
        to,
        process,
      )
    if (taken) this.#tell('taken away', key, `${whoText(taken.owner)} took it from ${owner}.`, to)
  }

  /** Somebody takes a lock away on this page, or asks its holder to release it. */
  async release(
    name: string,
    fencingToken: bigint,
    kind: QueueKind,
    isAsked: boolean,
  ): Promise<boolean> {
    if (!isAsked) return this.#locks.forceRelease(name, fencingToken, { kind })
    const key = `${kind} ${name}`
    const holder = this.#known
      .get(key)
      ?.holders.find((each) => each.fencingToken === String(fencingToken))
    const whom = holder?.text ?? `fence ${fencingToken}`
    this.#tell(
      'asked',
      key,
      `Somebody asked ${whom} on this page to release it.`,
      this.#runtime.wallMs(),
    )
    return this.#locks.requestRelease(name, { kind, fencingToken, wait: '10s' })
  }

  #lock(key: string): WatchedLock {
    const kind = key.slice(0, key.indexOf(' '))
    const nobody = { holders: [], waiters: [], waiting: 0, standby: 0, seenAt: this.#answered }
    const free: WatchedLock = { key, name: nameIn(key), kind, state: 'free', ...nobody }
    const lock = this.#known.get(key) ?? free
    return { ...lock, state: this.#findings.get(key)?.state ?? lock.state }
  }

  #detail(key: string): Detail | undefined {
    const past = this.#history.of(key)
    if (!this.#known.has(key) && past.length === 0) return undefined
    const lock = this.#lock(key)
    const finding = this.#findings.get(key)
    const process = lock.holders[0]?.process
    return {
      ...lock,
      waiters: lock.waiters.slice(0, WAITERS_MAX),
      ...(finding && { finding }),
      also: [...this.#known.values()]
        .filter(
          (other) => other.key !== key && other.holders.some((each) => each.process === process),
        )
        .map(({ key, name }) => ({ key, name, state: this.#lock(key).state })),
      earlier: past.slice(0, EARLIER_MAX),
    }
  }
}

/** The end of a hold that was seen a moment ago. */
function endOf({ unrenewedMs, until }: Person, at: number): End {
  if (unrenewedMs === undefined) return at < until ? 'released' : 'not seen'
  // If it ended before its lease did, its holder came back, or somebody took the lock away on the command line.
  return at > until - ANSWER_MS ? 'lost' : 'not seen'
}

/** What is known of a lock at a time in the past, apart from the holds that are over. */
function before(lock: WatchedLock, at: number): WatchedLock {
  const holders = lock.holders.filter(({ since }) => since < at)
  return {
    ...lock,
    holders,
    waiters: [],
    waiting: 0,
    standby: 0,
    state: holders.length > 0 ? 'held' : 'free',
  }
}

/** A job that is done has no holder. */
function holdersOf(lock: WatchedLock | undefined): readonly Person[] {
  return lock?.holders.filter(({ retained }) => !retained) ?? []
}

function without(these: readonly Person[], others: readonly Person[]): readonly Person[] {
  return these.filter(
    ({ fencingToken }) => !others.some((other) => other.fencingToken === fencingToken),
  )
}

function matches(
  lock: WatchedLock,
  past: readonly Past[],
  { only = '', text = '' }: Question,
): boolean {
  const { name, kind, state, holders, waiters, waiting } = lock
  if ((only === 'waiting' && waiting === 0) || (only === 'stuck' && !isStuck(state))) return false
  const people = [...holders, ...waiters].flatMap((each) => [each.text, each.user])
  return hasText([name, kind, ...people, ...past.map(({ owner }) => owner)], text)
}

function hasText(texts: readonly string[], wanted: string): boolean {
  return texts.some((text) => text.toLowerCase().includes(wanted.toLowerCase()))
}
