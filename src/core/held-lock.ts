/**
 * The state of a granted lock, from the grant until it is lost or released:
 *
 *      joining ──► waiting ──► held ◄──► suspended
 *         │           │          │          │
 *         └─────┬─────┘          └────┬─────┘
 *               ▼                     ▼
 *              over            lost or released
 *
 * `acquire-attempt.ts` implements the left half, and this file the right half.
 *
 * The deadline of a lease is computed locally, from the time before the command was sent, on a
 * clock that errs towards running fast. A timer enforces it, so `signal` aborts without any I/O.
 * After an event-loop stall, application code runs before that timer, so every method checks the
 * deadline too. Getters also consult the clock, but never end the lease, which would call
 * listeners.
 *
 * Each transition notifies listeners last, because they may release the lease or close the client.
 */
import type { RequestRef, Command, HeldResult, QueueSnapshot, RenewResult } from '../contract.ts'
import { getErrorMessage } from '../util/error-info.ts'
import { findReleaseRequests, getReleaseRequestQueueName } from '../admin/request-release.ts'
import type { Duration } from '../util/duration.ts'
import type { ClosedError, LossReason } from '../errors.ts'
import { LeaseLostError, UnavailableError } from '../errors.ts'
import { emit } from './events.ts'
import { warn } from '../util/warnings.ts'
import type { Renewable } from './lease-renewer.ts'
import { LeaseHandle } from './lease.ts'
import type { ReleaseOutcome } from './release-outcome.ts'
import type { ResolvedOptions } from './options.ts'
import { checkTtl, getMarginMs, getTtlForValidityMs, getValidityMs } from './options.ts'
import { parseFiniteDuration } from '../util/validate.ts'
import type { ClientContext } from './client-context.ts'
import { retryAt, unconfirmed } from './client-context.ts'
import { formatDuration } from '../util/format.ts'
import type { AcquireRetry } from './acquire-retry.ts'

/**
 * The state of a lease.
 *
 * - `'held'`: the lease is valid.
 * - `'suspended'`: a renewal failed and is being retried. The lease is valid until its deadline.
 * - `'lost'`: the lease ended before it was released. This is final.
 * - `'released'`: the holder released it. This is final.
 */
export type LeaseState = 'held' | 'suspended' | 'lost' | 'released'

/** The events of a lease: each state that it enters, and a request to release it. */
export type LeaseEvent = LeaseState | 'release-requested'

const GONE = 'was not found on the server.'

/**
 * A job that is done is not done again for this part of its period, because no schedule is exact: the next run may begin a moment earlier in its
 * hour, the night in which summer time begins has 23 hours, and February has 28 days.
 */
const PERIOD_SHARE = 0.9

/** How many leases this process has had. */
let count = 0

export class HeldLock implements Renewable {
  readonly ref: Required<RequestRef>
  /** If the coordinator is also a store: the key of the entry. */
  readonly key: string | undefined
  renewAt: number
  /** When the last request was sent that found the lock on the server. */
  confirmedAt: number
  /** What the user gets. */
  readonly lease: LeaseHandle
  running: boolean = false
  /** Set when `close` was called while a function runs under this lease. */
  closedError: ClosedError | undefined

  readonly #session: ClientContext
  readonly #join: Command<'acquire'>
  #request: ResolvedOptions
  #state: LeaseState = 'held'
  /** The holder relies on its lease until then. */
  #goodUntil: number
  /** `maxHold`, and the period of a job, count from here. */
  #heldSince: number
  /** When the job under this lease began, by the wall clock. `undefined`: there is none, or it has succeeded. */
  #jobSince: number | undefined
  /** The longest ttl that was asked for. The coordinator keeps the entry no longer than this after the last request. */
  #longestTtlMs: number
  /** Others wait at least until then, also after the release. */
  #keptUntil = 0
  #loss: LeaseLostError | undefined
  #doubt: unknown
  #releasing: Promise<ReleaseOutcome> | undefined
  #number = 0
  /** The requests to release it that its user has heard of; `undefined`: nobody listens. */
  #asks: Set<number> | undefined

  /** @param join the command that made the entry @param sentAt when the request for this answer was sent */
  constructor(
    session: ClientContext,
    request: ResolvedOptions,
    join: Command<'acquire'>,
    { fencingToken, ttlMs: keptMs, key }: HeldResult,
    sentAt: number,
    wait: AcquireRetry,
  ) {
    const { ttlMs, marginMs } = request
    this.#session = session
    this.#request = request
    this.#join = join
    this.ref = { name: join.request.name, ownerToken: join.request.ownerToken, fencingToken }
    this.key = key
    this.#longestTtlMs = ttlMs
    this.#heldSince = session.clock.now()
    this.confirmedAt = sentAt
    this.#goodUntil = validity(sentAt, ttlMs, keptMs, marginMs)
    this.renewAt = this.#renewal(sentAt, keptMs)
    this.lease = new LeaseHandle(this, wait)
  }

  get name(): string {
    return this.#request.name
  }

  get request(): ResolvedOptions {
    return this.#request
  }

  get fencingToken(): number {
    return this.ref.fencingToken
  }

  /**
   * The TTL to request in a renewal. It covers the rest of a longer lease from `renew(ttl)`,
   * because a failover may keep the entry but lose that renewal.
   */
  get ttlMs(): number {
    const { ttlMs, marginMs } = this.#request
    return Math.max(
      ttlMs,
      Math.floor(getTtlForValidityMs(this.#goodUntil - this.#session.clock.now(), marginMs)),
    )
  }

  get intervalMs(): number {
    return this.#intervalOf(this.#request.ttlMs)
  }

  get endsAt(): number {
    return Math.min(this.#goodUntil, this.#maxHoldUntil)
  }

  /** As it was when the user was last told. */
  get state(): LeaseState {
    return this.#state
  }

  get remainingMs(): number {
    return this.#isHeld ? Math.max(0, this.endsAt - this.#session.clock.now()) : 0
  }

  /** Why it is lost. If that is so by the clock, the user may not have been told yet. */
  get loss(): LeaseLostError | undefined {
    return this.#lossAt(this.#session.clock.now())
  }

  /** `release` was called, perhaps after a loss. */
  get releaseCalled(): boolean {
    return this.#releasing !== undefined
  }

  /** From now on it is renewed, and hears hints. */
  hold(): void {
    this.#number = count += 1
    this.#session.addHeldLock(this)
    this.#session.renewer.plan(this)
    emit('holdfast:acquire', () => ({ ...this.#about(), waitedMs: this.lease.waitedMs }))
  }

  answered(renewal: RenewResult, sentAt: number, askedMs: number = this.ttlMs): void {
    this.expireIfDue()
    // A late answer does not bring back a lease that was lost or released.
    if (!this.#isHeld) return
    if (!this.#isOurs(renewal)) {
      if (renewal.status === 'not-found' && renewal.forceReleased)
        return this.#lose(this.#lossOf('force-released', 'was force-released by an operator.'))
      return this.#lose(this.#lossOf('not-found', GONE))
    }
    this.confirmedAt = Math.max(this.confirmedAt, sentAt)
    // A coordinator may keep it for less than was asked.
    const keptMs = renewal.ttlMs
    this.#goodUntil = Math.max(
      this.#goodUntil,
      validity(sentAt, askedMs, keptMs, this.#request.marginMs),
    )
    this.renewAt = this.#renewal(sentAt, Math.min(askedMs, keptMs))
    this.#session.renewer.plan(this)
    if (this.#state === 'suspended') this.#become('held')
    this.#doubt = undefined
    emit('holdfast:renew', () => ({
      ...this.#about(),
      remainingMs: this.endsAt - this.#session.clock.now(),
    }))
  }

  unanswered(error: unknown): void {
    this.expireIfDue()
    if (!this.#isHeld) return
    this.renewAt = retryAt(this.#session, this.endsAt)
    this.#session.renewer.plan(this)
    // The last tries before the deadline have short timeouts. An earlier error says more than such a timeout, so keep it.
    if (!(error instanceof UnavailableError)) this.#doubt = error
    else this.#doubt ??= error
    if (this.#state !== 'held') return
    const remainingMs = Math.max(0, this.endsAt - this.#session.clock.now())
    emit('holdfast:suspended', () => ({ ...this.#about(), remainingMs, error }))
    this.#become('suspended')
  }

  ended(): void {
    this.expireIfDue()
  }

  /**
   * A hint says that the lease may have ended. So this sends a renewal for it alone, even if another one is on its way: the answer to that one
   * may be older than the hint, or wait for the answers of other leases.
   */
  hear(news: 'ask' | 'missed'): void {
    this.expireIfDue()
    if (!this.#isHeld) return
    // The lease tells its user about a loss. If no answer comes, the next renewal asks again.
    if (news === 'ask') this.renew().catch(() => {})
    else {
      // The server may have lost its data, and the holder must notice before waiters queue again.
      // That includes a lease that needs no more renewals.
      if (this.#lastsUntilMaxHold) this.renewAt = this.endsAt
      this.#session.renewer.renewNow(this)
    }
  }

  handleClose(error: ClosedError): void {
    this.expireIfDue()
    if (!this.#isHeld) return
    // The function is told to end, and keeps the lease until then.
    if (this.running) return this.interrupt(error)
    this.#lose(this.#lossOf('closed', 'ended because the client was closed.', error))
    void this.release()
  }

  interrupt(error: ClosedError): void {
    this.closedError ??= error
    this.lease.abortLeaseSignal(error)
  }

  releaseBeforeExit(): void {
    if (this.#jobSince !== undefined)
      warn(
        'JOB_INTERRUPTED',
        `"${this.name}" was interrupted, because the process is exiting; the next call runs it again.`,
      )
    void this.release()
    if (!this.running) return
    // While the release is in flight, an unreferenced timer or socket can resume the function.
    this.#loss ??= this.#lossOf('released', 'was released, because the event loop ran empty.')
    this.lease.abortLeaseSignal(this.#loss)
  }

  /**
   * Don't make others wait for the end of a long lease: the entry only stays as long as that of a dead process whose child processes are
   * still running. Once our socket is closed, others on this machine cannot see when this process ends.
   */
  outstay(): void {
    const { renewalTtlMs, marginMs } = this.#request
    if (renewalTtlMs === undefined || !this.#isHeld) return
    this.#session.unregister(this)
    this.#goodUntil = Math.min(
      this.#goodUntil,
      this.#session.clock.now() + getValidityMs(renewalTtlMs, marginMs),
    )
    void this.#session.release(this.#leaving(renewalTtlMs), this.#longestTtlMs)
  }

  async renew(ttl?: Duration): Promise<void> {
    const ttlMs = ttl === undefined ? this.ttlMs : parseFiniteDuration(ttl, 'ttl')
    checkTtl(ttlMs, this.#request.marginMs)
    this.#longestTtlMs = Math.max(this.#longestTtlMs, ttlMs)
    const sentAt = this.#session.clock.now()
    this.answered(await this.#ask({ op: 'renew', ref: this.ref, ttlMs }), sentAt, ttlMs)
  }

  /** The user has the lease from now on. */
  restartHoldTimer(request: ResolvedOptions): void {
    this.#request = request
    this.#heldSince = this.#session.clock.now()
    this.#session.renewer.plan(this)
  }

  /** A job begins under this lease, which was granted just now. */
  beginJob(): void {
    this.#jobSince = this.#session.runtime.wallMs()
  }

  /** The job under this lease has succeeded, and is due again after `everyMs`. Call it before the release. */
  succeed(everyMs: number): void {
    const { clock, runtime } = this.#session
    const passedMs = runtime.wallMs() - this.#jobSince!
    this.#jobSince = undefined
    // After a loss, the caller gets an error, and that is no success.
    if (this.expireIfDue()) return
    if (this.#releasing)
      return warn(
        'JOB_COMPLETION_UNCONFIRMED',
        unconfirmed(this.ref.name, 'the job has released its own lease'),
      )
    // On one machine, `clock` stands still while the machine sleeps. The next night comes all the same.
    const sleptMs = Math.max(0, passedMs - (clock.now() - this.#heldSince))
    this.#keptUntil = this.#heldSince + PERIOD_SHARE * everyMs - sleptMs
  }

  /** Tell the user from now on when somebody asks for a release. */
  watchReleaseRequests(): void {
    this.#asks ??= new Set()
  }

  /**
   * Somebody may have flushed the keys, dropped the tables or removed the directory. Otherwise: 1. A holds.  2. The data is deleted.  3. B holds,
   * too, until A renews. If there is no answer, the renewals tell the user.
   */
  check(probesDataLoss: boolean): void {
    const { dispatcher, clock, renewer } = this.#session
    const { name, fencingToken } = this.ref
    const sentAt = clock.now()
    const look = (queue: string, seen: (view: QueueSnapshot | null) => void): void => {
      const heard = (view: QueueSnapshot | null): unknown => this.#isHeld && seen(view)
      dispatcher.send({ op: 'inspect', name: queue, maxWaiters: 0 }).then(heard, () => {})
    }
    if (probesDataLoss)
      look(name, (view) => {
        if (view?.holders.some((each) => each.fencingToken === fencingToken))
          this.confirmedAt = Math.max(this.confirmedAt, sentAt)
        else renewer.missed()
      })
    const asks = this.#asks
    if (!asks) return
    look(getReleaseRequestQueueName(name), (view) => {
      for (const [ask, by] of findReleaseRequests(view, fencingToken)) {
        const isNews = !asks.has(ask)
        asks.add(ask)
        // Whoever hears of the first one may release at once.
        if (isNews && this.#isHeld) this.lease.dispatchEvent('release-requested', by)
      }
    })
  }

  release(): Promise<ReleaseOutcome> {
    const now = this.#session.clock.now()
    this.expireIfDue(now)
    if (this.#releasing) return this.#releasing
    this.#releasing = this.#giveBack(now)
    // This comes last, because a listener may release as well, and gets the same answer.
    if (this.#state === 'released') this.lease.dispatchEvent('released')
    return this.#releasing
  }

  get #isHeld(): boolean {
    return this.#state === 'held' || this.#state === 'suspended'
  }

  get #maxHoldUntil(): number {
    return this.#heldSince + this.#request.maxHoldMs
  }

  get #lastsUntilMaxHold(): boolean {
    return this.#goodUntil >= this.#maxHoldUntil
  }

  #leaving(retainMs: number): Command<'release'> {
    const tombstone = this.#session.dispatcher.mayArrive(this.#join)
    return { op: 'release', ref: this.ref, retainMs, tombstone }
  }

  /** How often to renew a lease of `ttlMs`: after a third of the time for which the holder may rely on it. */
  #intervalOf(ttlMs: number): number {
    const { marginMs, renewalTtlMs = Infinity } = this.#request
    return getValidityMs(Math.min(ttlMs, renewalTtlMs), marginMs) / 3
  }

  /** When to renew. Never, if the lease is certain to last until its `maxHold`. */
  #renewal(sentAt: number, keptMs: number): number {
    if (this.#lastsUntilMaxHold) return Infinity
    return sentAt + this.#intervalOf(Math.min(this.#request.ttlMs, keptMs))
  }

  /** End the lease if its time is over by the clock, and tell the user. @returns why it is lost */
  expireIfDue(now: number = this.#session.clock.now()): LeaseLostError | undefined {
    const loss = this.#lossAt(now)
    if (!loss || !this.#isHeld) return loss
    const isMaxHold = loss.reason === 'max-hold'
    const { marginMs, ttlMs, renewalTtlMs = ttlMs } = this.#request
    // After `maxHold`, the lease is no longer renewed. Give the holder time to stop after its signal has aborted, then let the next one in.
    const retainMs = getMarginMs(renewalTtlMs, marginMs)
    // A listener of the signal may release at once, before the `leave` below.
    if (isMaxHold) this.#keptUntil = now + retainMs
    this.#lose(loss)
    if (isMaxHold) void this.#session.release(this.#leaving(retainMs), this.#longestTtlMs)
    return loss
  }

  #lossAt(now: number): LeaseLostError | undefined {
    // Whoever asks again gets the same error.
    if (this.#isHeld && now >= this.endsAt) this.#loss ??= this.#overdue(now)
    return this.#loss
  }

  #overdue(now: number): LeaseLostError {
    const { maxHoldMs, ttlMs } = this.#request
    // The earlier end counts: after a process was stopped, both may be over.
    if (this.#maxHoldUntil <= this.#goodUntil)
      return this.#lossOf(
        'max-hold',
        `ended: it was held for its maxHold of ${formatDuration(maxHoldMs)}.`,
      )
    if (this.closedError) {
      const text = 'ended: the client was closed, and its function exceeded the grace period.'
      return this.#lossOf('closed', text, this.closedError)
    }
    // Without an error, this process stood still, or the answer was still on its way.
    const why = this.#doubt === undefined ? '' : ` (${getErrorMessage(this.#doubt)})`
    const text = `ended ${formatDuration(now - this.#goodUntil)} ago: no renewal succeeded within its ttl of ${formatDuration(ttlMs)}${why}.`
    return this.#lossOf('expired', text, this.#doubt)
  }

  /**
   * Whether the answer says that this lease holds: the owner token is the same, and so is the fence. Otherwise: 1. an operator evicts our
   * entry;  2. another one holds;  3. our join arrives once more, late or doubled, and draws a new fence;  4. that one holds, and we go on
   * with the old fence, as if we had held all along.
   */
  #isOurs(renewal: RenewResult): renewal is HeldResult {
    return renewal.status === 'held' && renewal.fencingToken === this.ref.fencingToken
  }

  #lossOf(reason: LossReason, detail: string, cause?: unknown): LeaseLostError {
    return new LeaseLostError(
      this.name,
      reason,
      BigInt(this.fencingToken),
      detail,
      cause === undefined ? undefined : { cause },
    )
  }

  #lose(loss: LeaseLostError): void {
    this.#end('lost')
    this.#noteLoss(loss)
    this.lease.dispatchEvent('lost')
  }

  #noteLoss(loss: LeaseLostError): void {
    this.#loss = loss
    const { reason } = loss
    emit('holdfast:lost', () => ({
      ...this.#about(),
      heldMs: this.#session.clock.now() - this.#heldSince,
      reason,
    }))
  }

  async #giveBack(now: number): Promise<ReleaseOutcome> {
    const heldMs = now - this.#heldSince
    const isLate = !this.#isHeld
    if (!isLate) this.#end('released')
    // Leave even after a loss: the user is done now, so the next one doesn't have to wait until the coordinator ends the lease.
    const retainMs = Math.max(0, this.#keptUntil - now)
    const isDone = retainMs > 0 && !isLate
    const wasThere = await this.#session.release(
      this.#leaving(retainMs),
      this.#longestTtlMs,
      now,
      undefined,
      isDone,
    )
    // Somebody else may have held at the same time. Note the loss, so that `run` reports it.
    if (wasThere === false && !isLate) this.#noteLoss(this.#lossOf('not-found', GONE))
    const isLost = isLate || wasThere === false
    const outcome = isLost ? 'lost' : wasThere ? 'released' : 'unconfirmed'
    emit('holdfast:release', () => ({ ...this.#about(), heldMs, outcome }))
    return outcome
  }

  #end(state: 'lost' | 'released'): void {
    this.#state = state
    this.#session.unregister(this)
  }

  #become(state: LeaseState): void {
    this.#state = state
    this.lease.dispatchEvent(state)
  }

  async #ask(command: Command<'renew'>): Promise<RenewResult> {
    try {
      return await this.#session.withTimeout(this.name, () =>
        this.#session.dispatcher.send(command),
      )
    } catch (error) {
      this.expireIfDue()
      if (this.#loss) throw this.#loss
      if (error instanceof UnavailableError) throw error
      const text = `"${this.name}": the server did not respond; the lease expires unless a later renewal succeeds`
      throw new UnavailableError(this.name, text, { cause: error })
    }
  }

  #about(): { name: string; kind: string; fencingToken: bigint; leaseId: number } {
    return {
      name: this.name,
      kind: this.#request.kind,
      fencingToken: BigInt(this.fencingToken),
      leaseId: this.#number,
    }
  }
}

/** Until when a holder may rely on its lease: the ttl counts from before the request was sent, and the margin is taken off. */
function validity(
  sentAt: number,
  askedMs: number,
  keptMs: number,
  marginMs: number | undefined,
): number {
  return sentAt + getValidityMs(Math.min(askedMs, keptMs), marginMs)
}
