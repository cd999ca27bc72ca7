/**
 * Polls the locks on behalf of all open pages, and records their history.
 *
 * Visible locks are polled once a second. The full list is polled less often if it is slow to read:
 * the delay is 20 times the read time, up to 5 s. With no page open, nothing is polled unless
 * `history` is set.
 */
import { listRecentForceReleases, onFailover } from '../admin/admin.ts'
import { DEFAULT_TTL_MS } from '../contract.ts'
import type { QueueKind } from '../core/request/options.ts'
import { formatDuration, formatElapsed } from '../util/format.ts'
import { formatOwner } from '../core/request/owner-info.ts'
import type { ForceRelease, LockStatus } from '../admin/admin.ts'
import type { Locks } from '../locks.ts'
import { getErrorCode, getErrorMessage } from '../util/error-info.ts'
import type { Runtime } from '../runtime/runtime.ts'
import { realRuntime } from '../runtime/runtime.ts'
import { DAY_MS, MINUTE_MS } from '../util/time-units.ts'
import type {
  LockDetail,
  HoldOutcome,
  PastHold,
  PageParticipant,
  DashboardSnapshot,
  LockDisplayState,
  Incident,
  JobAction,
  JobRow,
  WatchedLock,
} from './api-types.ts'
import { isStuck, parseLockName } from './api-types.ts'
import type { AlertsByLockKey } from './alerts.ts'
import {
  detectAlerts,
  detectJobAlerts,
  describeGoneLocks,
  formatHeadline,
  countWaiters,
  summarizeIncidents,
} from './alerts.ts'
import { History, countOccurrences } from './history.ts'
import { JobTracker } from './job-tracker.ts'
import { getHoldingProcess, toWatchedLock } from './lock.ts'
import { MAX_POLL_GAP_MS, POLL_INTERVAL_MS } from './poll-timing.ts'
import { MAX_AUTO_WINDOW_MS, buildRow, buildRows, chooseWindowMs } from './rows.ts'

/** The maximum number of locks that are read, and therefore searchable. */
const MAX_LOCKS = 10_000
/**
 * How much earlier than its computed expiry a lease may really expire, because of reply latency. An
 * overdue holder that vanishes within this margin is recorded as having lost the lock.
 */
const REPLY_LATENCY_MS = 1000
/** The maximum age of cached state before a page request triggers a poll. */
const MAX_CACHE_AGE_MS = 0.9 * POLL_INTERVAL_MS
/** How long a page request waits for a poll before it is served from the cache. */
const POLL_WAIT_MS = 300
/** The delay between listings of all locks, as a multiple of the time that one listing takes. */
const LIST_DELAY_FACTOR = 20
/**
 * The maximum delay between listings of all locks. A crashed holder appears overdue only for the
 * last half of its TTL. If no listing falls in that period, the lost lease goes undetected, so
 * the delay is shorter than that period with the default TTL.
 */
const MAX_LIST_DELAY_MS = DEFAULT_TTL_MS / 3
const MAX_ROWS = 60
const MAX_WAITERS_SHOWN = 20
const MAX_PAST_HOLDS = 12
const MAX_ALERTS = 12
const OVERVIEW_BUCKETS = 144
/** How long the page's headline still mentions a lost lock or a past server outage. */
const RECENT_INCIDENT_WINDOW_MS = 600_000
/**
 * Maps the alert states that are also written to the event log to their incident tags. `stuck` is
 * absent, because a holder that stops renewing is logged only once it loses the lock.
 */
const INCIDENT_TAGS: { readonly [S in LockDisplayState]?: Incident['tag'] } = {
  slow: 'long wait',
  deadlock: 'deadlock',
  overdue: 'overdue',
}
/**
 * How long holders are given after a lock server outage to renew or drop their leases. A hold that
 * ends in this period gets an unknown outcome, because a loss would look like a release.
 */
const POST_OUTAGE_GRACE_MS = 5000

/** The query parameters of the page's URL. */
export interface PageQuery {
  /** Search for this text in names, kinds, holders and waiters. */
  readonly text?: string
  /** A filter: `waiting` for locks that have waiters, `stuck` for those that make no progress. */
  readonly only?: string
  /** The key of the lock to show in detail. */
  readonly open?: string
  /** The end of the timeline's window, as Unix time in milliseconds. Defaults to now. */
  readonly to?: string
  /** The length of the timeline's window. */
  readonly minutes?: string
}

/** Polled statuses by lock key. `undefined` means that the lock has no holders or waiters. */
type LockStatusByKey = ReadonlyMap<string, LockStatus | undefined>

export class LockPoller {
  readonly #client: Locks
  readonly #runtime: Runtime
  readonly #url: string | undefined
  readonly #history: History
  readonly #jobs: JobTracker
  #activeLocksByKey: ReadonlyMap<string, WatchedLock> = new Map()
  #alerts: AlertsByLockKey = new Map()
  /** The keys of the locks on open pages, with the time at which a page last requested each. */
  readonly #visibleKeys = new Map<string, number>()
  #nextListAt = 0
  #lastListDurationMs = 0
  #polledAt = -Infinity
  /** When the server last replied. */
  #repliedAt: number
  readonly #startedAt: number
  /** When the last outage ended. */
  #availableSince = 0
  #inFlightPoll: Promise<void> | undefined
  #outage: { since: number; text: string } | undefined
  /** When a connection last ended, by the monotonic clock. A quick restart fails no poll. */
  #disconnectedAt = -Infinity
  /** When the last successful listing of all locks started, by the monotonic clock. */
  #listedAt = -Infinity

  /**
   * @param history - Whether to poll continuously, even with no page open. A string is the path of
   *   the history file.
   * @throws `TypeError` if the history file is not writable.
   */
  constructor(
    locks: Locks,
    url: string | undefined,
    runtime: Runtime = realRuntime,
    history: boolean | string = false,
  ) {
    this.#client = locks
    this.#url = url
    this.#runtime = runtime
    this.#jobs = new JobTracker(locks, runtime)
    this.#startedAt = runtime.wallMs()
    this.#history = new History(this.#startedAt, typeof history === 'string' ? history : undefined)
    this.#repliedAt = this.#history.polledPeriod?.until ?? -Infinity
    onFailover(locks.admin, () => (this.#disconnectedAt = runtime.monotonicMs()))
    if (history !== false) this.#pollContinuously()
  }

  async snapshot(query: PageQuery, allowsRelease: boolean): Promise<DashboardSnapshot> {
    const { text = '', open = '' } = query
    if (open !== '') this.#visibleKeys.set(open, this.#runtime.monotonicMs())
    if (this.#runtime.monotonicMs() - this.#polledAt > MAX_CACHE_AGE_MS) {
      // Serve cached state if the poll is slow, unless this is the first poll.
      await Promise.race([
        this.#poll(),
        ...(this.#polledAt > -Infinity ? [this.#pollWaitTimeout()] : []),
      ])
    }
    const at = this.#runtime.wallMs()
    // The timeline stops at the start of an outage, because nothing later is known.
    const latest = this.#outage?.since ?? at
    const to = Math.min(Math.max(Number(query.to) || latest, 0), latest)
    const recent = this.#history.getHoldsBetween(to - MAX_AUTO_WINDOW_MS, to)
    const defaultWindowMs =
      to < latest
        ? MAX_AUTO_WINDOW_MS
        : chooseWindowMs([...this.#activeLocksByKey.values()], recent, latest)
    const from =
      to - Math.min(Math.max(Number(query.minutes) * MINUTE_MS || defaultWindowMs, 1000), DAY_MS)
    const past = this.#history.getHoldsBetween(from, to)
    const allJobs = this.#jobs.rows
    // The state of a job is known only for the present. A past window shows its lock instead.
    const liveJobs = query.to ? [] : allJobs
    const jobKeys = new Set(liveJobs.map(({ key }) => key))
    // Collect the active locks, plus those that are free now but were held in the timeline's
    // window.
    const all = [...new Set([...this.#activeLocksByKey.keys(), ...past.keys()])]
      .filter((key) => !jobKeys.has(key))
      .map((key) => this.#getLockWithAlertState(key))
    const locks =
      to === latest
        ? all
        : all
            .map((lock) => rewindLock(lock, to))
            .filter(({ key, state }) => state === 'held' || past.has(key))
    const view = { from, to, now: at, search: text, alerts: this.#alerts }
    const rows = buildRows(
      locks.filter((lock) => matchesQuery(lock, past.get(lock.key) ?? [], query)),
      past,
      view,
    )
    const jobs = liveJobs.filter((job) =>
      matchesQuery(
        this.#getLockWithAlertState(job.key),
        past.get(job.key) ?? [],
        query,
        listSearchTerms(job),
      ),
    )
    const shown = rows.slice(0, MAX_ROWS)
    const shownJobs = jobs.slice(0, MAX_ROWS).map((job) => ({
      ...job,
      lock: buildRow([this.#getLockWithAlertState(job.key)], past, view),
    }))
    for (const { key } of [...shown, ...shownJobs])
      if (this.#activeLocksByKey.has(key)) this.#visibleKeys.set(key, this.#runtime.monotonicMs())
    const detail = this.#getDetail(open, allJobs)
    const known = [...this.#activeLocksByKey.values()]
    const isPartial = known.length >= MAX_LOCKS
    const lockAlerts = [...new Set(this.#alerts.values())]
    const alerts = [
      ...lockAlerts.filter(({ state }) => isStuck(state)),
      ...detectJobAlerts(allJobs, at),
      ...lockAlerts.filter(({ state }) => !isStuck(state)),
    ]
    const { writeError, events } = this.#history
    return {
      at,
      server: this.#url ?? this.#client.admin.backendKind,
      ...(this.#outage && { outage: this.#outage }),
      ...(writeError !== undefined && { historyError: writeError }),
      title: this.#outage
        ? 'The server is not responding'
        : formatHeadline(alerts, known, this.#summarizeRecentIncidents(at), isPartial),
      // Alerts from before an outage may be stale and misleading.
      alerts: this.#outage ? [] : alerts.slice(0, MAX_ALERTS),
      rows: shown,
      matchingRowCount: rows.length,
      jobs: shownJobs,
      matchingJobCount: jobs.length,
      ...(this.#jobs.warning !== undefined && { jobWarning: this.#jobs.warning }),
      isPartial,
      activeLockCount: known.length,
      lockCountInWindow: all.length + liveJobs.length,
      waiterCount: countWaiters(known),
      stuckLockCount: [...this.#alerts.values()].filter(({ state }) => isStuck(state)).length,
      lostLeaseCount: countOccurrences(events.filter(({ tag }) => tag === 'lost')),
      from,
      to,
      watchedSince: Math.max(this.#history.polledPeriod?.since ?? this.#startedAt, at - DAY_MS),
      peakWaiterHistory: {
        from: at - DAY_MS,
        waiterCount: this.#history.getPeakWaiterCounts(at - DAY_MS, at, OVERVIEW_BUCKETS),
      },
      incidents: events
        .filter((each) => anyContainsText([each.key, each.text], text))
        .sort((a, b) => (b.last ?? b.at) - (a.last ?? a.at)),
      ...(detail && { detail }),
      allowsRelease,
    }
  }

  /**
   * Summarizes recent losses and outages, so that an operator who was just paged does not see only
   * "No problems".
   */
  #summarizeRecentIncidents(now: number): string {
    return summarizeIncidents(
      this.#history.events.filter(({ at, last = at }) => now - last < RECENT_INCIDENT_WINDOW_MS),
    )
  }

  #pollWaitTimeout(): Promise<void> {
    return new Promise((resolve) => void this.#runtime.after(POLL_WAIT_MS, resolve))
  }

  #pollContinuously(): void {
    void this.#poll().then((isClosed) => {
      if (!isClosed) this.#runtime.after(POLL_INTERVAL_MS, () => this.#pollContinuously())
    })
  }

  /**
   * Polls the locks, or shares the poll that is already in flight.
   *
   * @returns Whether the client has been closed.
   */
  #poll(): Promise<boolean> {
    let isClosed = false
    this.#inFlightPoll ??= this.#fetchAndApplyPoll()
      .catch((error: unknown) => {
        isClosed = getErrorCode(error) === 'CLOSED'
        // Record a failed poll as an outage. The page keeps the last known state and shows its age.
        const since = Number.isFinite(this.#repliedAt) ? this.#repliedAt : this.#runtime.wallMs()
        this.#outage = { since: this.#outage?.since ?? since, text: getErrorMessage(error) }
      })
      .finally(() => {
        this.#polledAt = this.#runtime.monotonicMs()
        this.#inFlightPoll = undefined
      })
    return this.#inFlightPoll.then(() => isClosed)
  }

  /** Whether the server may have restarted since all locks were last listed. */
  get #mayHaveLostData(): boolean {
    return this.#outage !== undefined || this.#disconnectedAt > this.#listedAt
  }

  async #fetchAndApplyPoll(): Promise<void> {
    const since = this.#runtime.monotonicMs()
    const isFullList = since >= this.#nextListAt || this.#mayHaveLostData
    const statuses = isFullList ? await this.#list() : await this.#inspectVisible()
    const elapsedMs = this.#runtime.monotonicMs() - since
    if (isFullList) {
      // Delay the next listing of all locks in proportion to the faster of the last two. The first
      // listing includes connecting, and one slow listing should not hide new locks for seconds.
      this.#nextListAt =
        since +
        elapsedMs +
        Math.min(
          LIST_DELAY_FACTOR * Math.min(elapsedMs, this.#lastListDurationMs),
          MAX_LIST_DELAY_MS,
        )
      this.#lastListDurationMs = elapsedMs
    }
    // Read force releases after the holders, so that they explain any holder that has vanished.
    this.#applyPoll(statuses, isFullList, await listRecentForceReleases(this.#client.admin))
    if (isFullList) this.#listedAt = since
    await this.#jobs.update(this.#activeLocksByKey.values())
  }

  async #list(): Promise<LockStatusByKey> {
    const statuses = new Map<string, LockStatus>()
    for await (const status of this.#client.admin.list()) {
      if (statuses.size === MAX_LOCKS) break
      statuses.set(`${status.kind} ${status.name}`, status)
    }
    return statuses
  }

  /** Inspects the locks that are on an open page or have an alert. */
  async #inspectVisible(): Promise<LockStatusByKey> {
    const oldest = this.#runtime.monotonicMs() - 5 * MAX_CACHE_AGE_MS
    for (const [key, requestedAt] of this.#visibleKeys)
      if (requestedAt < oldest) this.#visibleKeys.delete(key)
    const keys = new Set([
      ...this.#visibleKeys.keys(),
      ...[...this.#alerts.keys()].slice(0, MAX_ROWS),
    ])
    const locks = [...keys].flatMap((key) => this.#activeLocksByKey.get(key) ?? [])
    const statuses = locks.map(async ({ key, kind }) => {
      const status = await this.#client.admin.inspect(key.slice(kind.length + 1), {
        kind: kind as QueueKind,
      })
      return [key, status] as const
    })
    return new Map(await Promise.all(statuses))
  }

  /**
   * Updates the known locks, the alerts and the history from a poll.
   *
   * @param isFullList - Whether `statuses` covers all locks. If not, the others are left unchanged.
   */
  #applyPoll(
    statuses: LockStatusByKey,
    isFullList: boolean,
    forceReleases: readonly ForceRelease[],
  ): void {
    const at = this.#runtime.wallMs()
    const context = { at, prefix: this.#client.admin.prefix, url: this.#url }
    const before = this.#activeLocksByKey
    const known = new Map(isFullList ? [] : before)
    for (const [key, status] of statuses) {
      if (status) known.set(key, toWatchedLock(status, context, before.get(key)))
      else known.delete(key)
    }
    this.#endOutageOrRecordGap(at, known)
    for (const key of new Set([...(isFullList ? before.keys() : []), ...statuses.keys()])) {
      const [was, is] = [before.get(key), known.get(key)]
      const [held, holds] = [getActiveHolders(was), getActiveHolders(is)]
      // Log changes of election leader, except on the first poll and after a long gap in polling,
      // when an existing leader could be mistaken for a new one.
      if (at - this.#repliedAt < MAX_POLL_GAP_MS && key.startsWith('election '))
        for (const { displayName } of excludeParticipants(holds, held))
          this.#recordIncident('new leader', key, `${displayName} is the leader.`, at)
      for (const each of excludeParticipants(held, holds)) {
        const forced = forceReleases.find(
          ({ kind, name, fencingToken }) =>
            !each.isForeign &&
            String(fencingToken) === each.fencingToken &&
            `${kind} ${name}` === key,
        )
        this.#recordHoldEnd(was!, each, holds, at, forced)
      }
    }
    this.#repliedAt = at
    this.#activeLocksByKey = known
    const locks = [...known.values()]
    const alerts = detectAlerts(locks, at, () => this.#history.getHoldsBetween(0, at))
    for (const [key, { state, summary, process }] of alerts) {
      const tag = INCIDENT_TAGS[state]
      if (!tag || this.#alerts.get(key)?.state === state) continue
      const logged = this.#history.events.findLast((each) => each.tag === tag && each.key === key)
      // An alert can clear and return, for example around an outage. To avoid duplicates, log it
      // again only if the lock's first waiter, or its overdue run, arrived after the previous entry.
      const { holders, waiters } = known.get(key)!
      const [cause] = state === 'overdue' ? holders : waiters
      const isNew = (logged?.last ?? logged?.at ?? 0) < (cause?.requestedAt ?? at)
      const text =
        state === 'overdue'
          ? `The run of ${cause?.displayName} was overdue.`
          : summary.replace('keeps', 'kept')
      if (isNew) this.#recordIncident(tag, key, text, at, process)
    }
    this.#alerts = alerts
    this.#recordRecoveries(locks)
    this.#history.recordPollAndFlush(at, countWaiters(locks))
  }

  /**
   * Records which processes have requested a lock again after losing one. Such a process was paused
   * or partitioned, not dead.
   */
  #recordRecoveries(locks: readonly WatchedLock[]): void {
    const lostAtByProcess = new Map<string | undefined, number>()
    for (const { tag, process, recoveredAt, at, last = at } of this.#history.events)
      if (tag === 'lost' && recoveredAt === undefined) lostAtByProcess.set(process, last)
    if (lostAtByProcess.size === 0) return
    for (const { hostAndPid, requestedAt } of locks.flatMap(({ holders, waiters }) => [
      ...holders,
      ...waiters,
    ])) {
      if (requestedAt <= (lostAtByProcess.get(hostAndPid) ?? Infinity)) continue
      lostAtByProcess.delete(hostAndPid)
      this.#history.add({ back: hostAndPid, at: requestedAt })
    }
  }

  #recordIncident(
    tag: Incident['tag'],
    key: string,
    text: string,
    at: number,
    process?: string,
  ): void {
    this.#history.add({ event: { at, tag, key, text, ...(process !== undefined && { process }) } })
  }

  /** @param known - The locks after this poll. */
  #endOutageOrRecordGap(at: number, known: ReadonlyMap<string, WatchedLock>): void {
    const before = [...this.#activeLocksByKey.values()]
    // After a gap in polling, it is normal that the holders have changed.
    const wasWatched = this.#outage !== undefined || at - this.#repliedAt < MAX_POLL_GAP_MS
    const isGone = (lock: WatchedLock): boolean =>
      excludeParticipants(getActiveHolders(lock), known.get(lock.key)?.holders ?? []).length > 0
    const goneCount = this.#mayHaveLostData && wasWatched ? before.filter(isGone).length : 0
    if (this.#outage || goneCount > 0) {
      const { since, text } = this.#outage ?? {
        since: this.#repliedAt,
        text: 'the connection broke',
      }
      const isLong = before
        .flatMap(getActiveHolders)
        .some(({ expiresAt, isDetached }) => !isDetached && expiresAt < at)
      const details = [
        `For ${formatElapsed(at - since)}: ${text}.`,
        goneCount > 0 && `Lost, expired or released: ${describeGoneLocks(goneCount)}.`,
        isLong && 'A holder that could not reach it either has lost its lock.',
      ]
      const event = { at: since, last: at, key: '', text: details.filter(Boolean).join(' ') }
      this.#history.add({
        event: { ...event, tag: 'no answer', ...(goneCount > 0 && { goneCount }) },
      })
      this.#outage = undefined
      this.#availableSince = at
    } else if (at - this.#repliedAt > 2 * MINUTE_MS && this.#repliedAt > -Infinity)
      this.#recordIncident(
        'not watched',
        '',
        `For ${formatElapsed(at - this.#repliedAt)}, the dashboard did not poll the server.`,
        this.#repliedAt,
      )
  }

  /**
   * Records the end of a hold, and an incident if it was lost or force-released.
   *
   * @param holds - The lock's current holders.
   */
  #recordHoldEnd(
    { key, seenAt }: WatchedLock,
    holder: PageParticipant,
    holds: readonly PageParticipant[],
    at: number,
    forced?: ForceRelease,
  ): void {
    const {
      displayName: owner,
      fencingToken,
      hostAndPid,
      since: from,
      ttlMs,
      expiresAt,
      isExclusive,
      missedRenewalCause,
    } = holder
    // An election candidate's time on standby does not count as waiting.
    const waitedMs = holder.isCandidate ? 0 : holder.waitedMs
    // Infer how the hold ended only if the holder was seen recently, and not just after an outage.
    // At that point, a holder that drops a lost lease looks like a normal release.
    const isSeen =
      seenAt >= this.#availableSince + POST_OUTAGE_GRACE_MS && at - seenAt < MAX_POLL_GAP_MS
    const end = forced ? 'taken away' : isSeen ? inferOutcome(holder, at) : 'not seen'
    const seenTo = {
      released: at,
      'taken away': at,
      lost: expiresAt,
      expired: expiresAt,
      'not seen': seenAt,
    }[end]
    // Polling detects the end of a hold up to a second late. Clamp the end time to the next
    // holder's start, so that exclusive holds never overlap.
    const next = holds.filter((each) => isExclusive || each.isExclusive).map(({ since }) => since)
    const to = Math.max(from, Math.min(seenTo, ...next))
    const isLost = end === 'lost'
    const renewed = isLost && { renewedAt: Math.max(from, expiresAt - ttlMs) }
    this.#history.add({ hold: { key, owner, fencingToken, from, to, waitedMs, end, ...renewed } })
    if (isLost)
      this.#recordIncident(
        'lost',
        key,
        `${owner} did not renew for ${formatDuration(ttlMs)}: ${missedRenewalCause}.`,
        to,
        hostAndPid,
      )
    if (forced)
      this.#recordIncident(
        'taken away',
        key,
        `${formatOwner(forced.owner)} force-released it from ${owner}.`,
        to,
      )
  }

  /** Requests or forces a release on behalf of an operator who uses the page. */
  async requestOrForceRelease(
    name: string,
    fencingToken: bigint,
    kind: QueueKind,
    isRequest: boolean,
  ): Promise<boolean> {
    if (!isRequest) return this.#client.admin.forceRelease(name, fencingToken, { kind })
    const key = `${kind} ${name}`
    const holder = this.#activeLocksByKey
      .get(key)
      ?.holders.find((each) => each.fencingToken === String(fencingToken))
    const holderText = holder?.displayName ?? `the holder of fencing token ${fencingToken}`
    this.#recordIncident(
      'asked',
      key,
      `An operator used the dashboard to request a release from ${holderText}.`,
      this.#runtime.wallMs(),
    )
    return this.#client.admin.requestRelease(name, { kind, fencingToken, wait: '10s' })
  }

  /** Pauses, resumes or triggers a job on behalf of an operator who uses the page. */
  operateJob(action: JobAction, name: string, reason?: string): Promise<void> {
    return this.#jobs.operate(action, name, reason)
  }

  #getLockWithAlertState(key: string): WatchedLock {
    const kind = key.slice(0, key.indexOf(' '))
    const empty = {
      limits: [],
      holders: [],
      waiters: [],
      waiterCount: 0,
      candidateCount: 0,
      seenAt: this.#repliedAt,
    }
    const free: WatchedLock = { key, name: parseLockName(key), kind, state: 'free', ...empty }
    const lock = this.#activeLocksByKey.get(key) ?? free
    return { ...lock, state: this.#alerts.get(key)?.state ?? lock.state }
  }

  #getDetail(key: string, jobs: readonly JobRow[]): LockDetail | undefined {
    const job = jobs.find((each) => each.key === key)
    const past = this.#history.getHoldsForLock(key)
    if (!job && !this.#activeLocksByKey.has(key) && past.length === 0) return undefined
    const lock = this.#getLockWithAlertState(key)
    const alert = this.#alerts.get(key)
    const process = getHoldingProcess(lock.holders[0])
    return {
      ...lock,
      waiters: lock.waiters.slice(0, MAX_WAITERS_SHOWN),
      ...(alert && { alert }),
      job,
      otherLocks: [...this.#activeLocksByKey.values()]
        .filter(
          (other) =>
            process !== undefined &&
            other.key !== key &&
            other.holders.some((each) => getHoldingProcess(each) === process),
        )
        .map(({ key, name }) => ({ key, name, state: this.#getLockWithAlertState(key).state })),
      pastHolds: past.slice(0, MAX_PAST_HOLDS),
    }
  }
}

/** Infers how a hold ended from its state at the previous poll. */
function inferOutcome(holder: PageParticipant, at: number): HoldOutcome {
  const { sinceRenewalMs, expiresAt, isDetached } = holder
  const hasExpired = at > expiresAt - REPLY_LATENCY_MS
  if (isDetached) return hasExpired ? 'expired' : 'released'
  if (sinceRenewalMs === undefined) return at < expiresAt ? 'released' : 'not seen'
  // If the hold ended before its lease expired, the holder either recovered or was force-released
  // from the CLI. Polling cannot tell which.
  return hasExpired ? 'lost' : 'not seen'
}

/** Reconstructs a lock's state at a past time from its current holders. Ended holds are omitted. */
function rewindLock(lock: WatchedLock, at: number): WatchedLock {
  const holders = lock.holders.filter(({ since }) => since < at)
  return {
    ...lock,
    holders,
    waiters: [],
    waiterCount: 0,
    candidateCount: 0,
    state: holders.length > 0 ? 'held' : 'free',
  }
}

/** Returns a lock's holders, except those whose lease has ended (retained holders). */
function getActiveHolders(lock: WatchedLock | undefined): readonly PageParticipant[] {
  return lock?.holders.filter(({ retained }) => !retained) ?? []
}

function excludeParticipants(
  these: readonly PageParticipant[],
  others: readonly PageParticipant[],
): readonly PageParticipant[] {
  return these.filter(
    ({ fencingToken }) => !others.some((other) => other.fencingToken === fencingToken),
  )
}

function matchesQuery(
  lock: WatchedLock,
  past: readonly PastHold[],
  { only = '', text = '' }: PageQuery,
  otherTerms: readonly string[] = [],
): boolean {
  const { name, kind, state, holders, waiters, waiterCount } = lock
  if ((only === 'waiting' && waiterCount === 0) || (only === 'stuck' && !isStuck(state)))
    return false
  const participants = [...holders, ...waiters].flatMap((each) => [each.displayName, each.user])
  const owners = past.map(({ owner }) => owner)
  return anyContainsText([name, kind, ...participants, ...owners, ...otherTerms], text)
}

/** Returns the texts by which a search finds a job, apart from those of its lock. */
function listSearchTerms({ state, pause, lastSuccess, lastFailure }: JobRow): string[] {
  const terms = ['job', state, pause && 'paused', lastSuccess?.owner, lastFailure?.owner]
  return terms.filter((term) => term !== undefined)
}

function anyContainsText(texts: readonly string[], search: string): boolean {
  return texts.some((text) => text.toLowerCase().includes(search.toLowerCase()))
}
