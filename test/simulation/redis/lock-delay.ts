/**
 * Checks the lock delay, and decides which overlaps after a restart or a failover are documented
 * limits. Both depend only on the history and the faults, so a client cannot excuse itself.
 *
 * - `lock-delay`: a grant of a new server starts no holder until 2 s after the first client has
 *   reached that server.
 * - `refusal-in-delay`: no answer of that server makes a call fail with `LOCK_BUSY` in that time.
 * - `lost-lease-notice`: a holder that can reach the new server soon finds its lock missing.
 * - `needless-delay`: a client reports each new server at most once, and no other server.
 */

import type { Backend, BackendEvent, NewServerEvent } from '../../../src/contract.ts'
import type { CaseCounter, Reasons } from '../../harness/history/exemptions.ts'
import {
  evidence,
  getEndedAt,
  type Granted,
  groupBy,
  type History,
  type Hold,
  requestKey,
  type Violation,
} from '../../harness/history/history.ts'
import { DRIFT } from '../plan.ts'
import type { World } from '../wire.ts'

/** The promised 2 s, on a fast clock with whole milliseconds. */
const MIN_DELAY_MS = 2000 / (1 + DRIFT) - 2
/** The part of the delay in which a holder finds its lock missing. The rest is its time to stop. */
const NOTICE_MS = 500
/** The handshake, INFO, the marker, and a renewal that gets a NOSCRIPT. */
const NOTICE_ROUND_TRIPS = 5

export interface Period {
  readonly from: number
  readonly until: number
}

/** A restart or a failover. Times are on the history's clock. */
interface Takeover {
  readonly crashedAt: number
  /** When the new server accepts connections. */
  readonly upAt: number
  /** Otherwise the server has restarted without data, which looks like its first start. */
  readonly isPromotion: boolean
  /** When it first ran a script of a client. */
  reachedAt: number
}

export class LockDelayChecker {
  readonly #world: World
  readonly #takeovers: Takeover[] = []
  /** The last takeover that has lost or shortened each lease, by `requestKey`. */
  readonly #lostLeases = new Map<string, Takeover>()
  readonly #outagesByProcess = new Map<string, readonly Period[]>()
  readonly #violations: Violation[] = []
  #clockJumpedAt = NaN

  constructor(world: World) {
    this.#world = world
  }

  /** @param outages - When faults delay or drop the messages of this process. The list may grow. */
  watch(process: string, backend: Backend, outages: readonly Period[]): void {
    this.#outagesByProcess.set(process, outages)
    const subscribe = backend.subscribe.bind(backend)
    backend.subscribe = (listener, ...rest) => {
      const reports: NewServerEvent[] = []
      const handleEvent = (event: BackendEvent): void => {
        if (event.type === 'new-server') this.#checkReports(process, reports, event)
        listener(event)
      }
      return subscribe(handleEvent, ...rest)
    }
  }

  recordTakeover(takeover: Pick<Takeover, 'upAt' | 'isPromotion'>): void {
    this.#takeovers.push({ ...takeover, crashedAt: this.#world.now(), reachedAt: Infinity })
  }

  recordScript(): void {
    const takeover = this.#takeovers.at(-1)
    if (takeover) takeover.reachedAt = Math.min(takeover.reachedAt, this.#world.now())
  }

  recordClockJump(): void {
    this.#clockJumpedAt = this.#world.now()
  }

  recordLostLease(key: string): void {
    this.#lostLeases.set(key, this.#takeovers.at(-1)!)
  }

  hasLostLease(key: string): boolean {
    return this.#lostLeases.has(key)
  }

  check(history: History, cases: CaseCounter): Violation[] {
    if (this.#takeovers.length === 0) return this.#violations
    return [
      ...this.#violations,
      ...this.#checkStarts(history, cases),
      ...this.#checkRefusals(history, cases),
      ...this.#checkNotices(history, cases),
    ]
  }

  /** Returns the limits that explain why a holder has relied on a lease that the server had lost. */
  explain({ checker, events }: Violation, history: History): Reasons {
    const lost = events
      .filter((event) => event.kind === 'granted')
      .filter((granted) => this.hasLostLease(requestKey(granted)))
    if (checker === 'plain-key') return { 'other-library': lost.length > 0 }
    if (checker !== 'exclusion' && checker !== 'server-grant') return {}
    // No other holder can have started yet, and `lost-lease-notice` times the end of this one.
    const removedAt = events.find(({ kind }) => kind === 'removed')?.at ?? Infinity
    return {
      'data-loss': lost.some((granted) => removedAt <= this.#getNoticePeriod(granted).until),
      'lost-detached-lease': lost.some(({ isDetached }) => isDetached),
      'unreachable-holder': lost.some((granted) => !this.#canReachServer(granted, history)),
      'clock-jump':
        checker === 'exclusion' &&
        lost.some((granted) => this.#hasClockJump(this.#lostLeases.get(requestKey(granted))!)),
    }
  }

  /** A client may look for evidence once for each restart, and find it once for each takeover. */
  #checkReports(process: string, reports: NewServerEvent[], event: NewServerEvent): void {
    reports.push(event)
    const isConfirmed = !event.pendingEvidence
    const sameKind = reports.filter(({ pendingEvidence }) => !pendingEvidence === isConfirmed)
    const causes = this.#takeovers.filter(({ isPromotion }) => isConfirmed || !isPromotion)
    if (sameKind.length <= causes.length) return
    const text = `${process} reported a new server without a cause, at ${this.#world.now()}`
    this.#violations.push({ checker: 'needless-delay', text, events: [] })
  }

  #checkStarts(history: History, cases: CaseCounter): Violation[] {
    const serverGrants = groupBy(
      history.events.filter((event) => event.kind === 'server-granted'),
      requestKey,
    )
    return [...history.holds.values()].flatMap((hold) => {
      const { granted } = hold
      const grantedAt = granted && serverGrants.get(requestKey(granted))?.[0]?.at
      const takeover = this.#takeovers.findLast(({ reachedAt }) => reachedAt <= (grantedAt ?? -1))
      if (!granted || !takeover) return []
      cases.count('lock-delay')
      const ageMs = granted.at - takeover.reachedAt
      if (ageMs >= MIN_DELAY_MS) return []
      if (cases.excuses('lock-delay', this.#explainMissingDelay(hold, takeover, history))) return []
      const text = `${hold.id} started ${ageMs.toFixed(1)} ms after a client had reached a new server`
      return { checker: 'lock-delay', text, events: evidence(hold) }
    })
  }

  #checkRefusals(history: History, cases: CaseCounter): Violation[] {
    const holds = [...history.holds.values()]
    return holds.flatMap((hold) => {
      const { process, invoked, failed } = hold
      if (!invoked) return []
      const takeover = this.#takeovers.findLast(({ crashedAt }) => crashedAt < invoked.at)
      const endsAt = (takeover?.reachedAt ?? -Infinity) + MIN_DELAY_MS
      if (!takeover || invoked.at >= endsAt) return []
      cases.count('refusal-in-delay')
      if (failed?.code !== 'LOCK_BUSY' || failed.at < takeover.reachedAt || failed.at >= endsAt)
        return []
      // A client may refuse a call because of its other calls, before it knows of the new server.
      const unobservable = holds.some(
        (other) =>
          other !== hold &&
          other.process === process &&
          (other.invoked?.at ?? Infinity) <= failed.at &&
          (other.failed?.at ?? getEndedAt(other)) >= invoked.at,
      )
      const reasons = { ...this.#explainMissingDelay(hold, takeover, history), unobservable }
      if (cases.excuses('refusal-in-delay', reasons)) return []
      const text = `${hold.id} failed with LOCK_BUSY during the lock delay`
      return { checker: 'refusal-in-delay', text, events: evidence(hold) }
    })
  }

  #checkNotices(history: History, cases: CaseCounter): Violation[] {
    const lastChanges = new Map(
      history.events
        .filter((event) => event.kind === 'enqueued' || event.kind === 'removed')
        .map((event) => [requestKey(event), event]),
    )
    return history.intervals.flatMap(({ hold, until }) => {
      const granted = hold.granted!
      const change = lastChanges.get(requestKey(granted))
      if (!this.hasLostLease(requestKey(granted)) || change?.kind !== 'removed') return []
      const limit = this.#getNoticePeriod(granted).until
      if (change.at > limit || until <= change.at) return []
      cases.count('lost-lease-notice')
      if (until <= limit) return []
      const isExcused = cases.excuses('lost-lease-notice', {
        'lost-detached-lease': granted.isDetached,
        'unreachable-holder': !this.#canReachServer(granted, history),
      })
      const text = `${hold.id} relied on a lost lease until ${until}, and not only until ${limit}`
      return isExcused ? [] : { checker: 'lost-lease-notice', text, events: evidence(hold) }
    })
  }

  #explainMissingDelay({ process }: Hold, takeover: Takeover, history: History): Reasons {
    // A restart is visible to a client of the old server, and to all once a holder has come back.
    const isVisible =
      takeover.isPromotion ||
      [...history.holds.values()].some(({ granted, lost }) => {
        if (!granted || granted.at >= takeover.crashedAt) return false
        const hasComeBack = lost?.reason === 'not-found' && lost.at > takeover.upAt
        const isLostHere = this.#lostLeases.get(requestKey(granted)) === takeover
        return (
          granted.process === process ||
          (hasComeBack && isLostHere && this.#canReachServer(granted, history))
        )
      })
    return { 'unseen-restart': !isVisible, 'clock-jump': this.#hasClockJump(takeover) }
  }

  /** Clients measure the age of a server with that server's clock. */
  #hasClockJump({ upAt, reachedAt }: Takeover): boolean {
    return upAt <= this.#clockJumpedAt && this.#clockJumpedAt < reachedAt + MIN_DELAY_MS
  }

  /** Returns when the holder of a lost lease must check it. Another crash restarts that period. */
  #getNoticePeriod(granted: Granted): Period {
    const { delayMs, jitterMs } = this.#world.network
    const noticeMs = NOTICE_MS + NOTICE_ROUND_TRIPS * 2 * (delayMs + jitterMs)
    const takeover = this.#lostLeases.get(requestKey(granted))!
    let from = takeover.upAt
    for (const { crashedAt, upAt } of this.#takeovers.slice(this.#takeovers.indexOf(takeover)))
      if (crashedAt <= from + noticeMs) from = upAt
    return { from, until: from + noticeMs }
  }

  #canReachServer(granted: Granted, { pauses }: History): boolean {
    const { from, until } = this.#getNoticePeriod(granted)
    const outages = [
      ...(this.#outagesByProcess.get(granted.process) ?? []),
      ...(pauses.get(granted.process) ?? []).map((pause) => ({ ...pause, from: pause.at })),
    ]
    return !outages.some((outage) => outage.from <= until && from <= outage.until)
  }
}
