/**
 * One acquisition attempt: queues a request, and waits until it is granted. `held-lock.ts` has the
 * state diagram.
 *
 * `join` sends the `acquire` command, after which the lease renewer keeps the request alive.
 * Results of both go to `answered`. A failed `acquire` goes to `#silent`, a failed renewal to
 * `unanswered`.
 */
import type { RequestRef, Command, HeldResult, AcquireResult, WaitingResult } from '../contract.ts'
import type { TimerHandle } from '../runtime/timer-queue.ts'
import { HeldLock } from './held-lock.ts'
import type { ClosedError } from '../errors.ts'
import {
  CapacityMismatchError,
  ForceReleasedError,
  LockHeldError,
  UnavailableError,
} from '../errors.ts'
import { emit } from './events.ts'
import type { Renewable } from './lease-renewer.ts'
import type { ResolvedOptions } from './options.ts'
import type { ClientContext } from './client-context.ts'
import { isPermanentError, retryAt } from './client-context.ts'
import { formatCrashedHolderHint, formatDuration } from '../util/format.ts'
import type { AcquireRetry } from './acquire-retry.ts'
import { formatOwnerFromMetadata } from './owner-info.ts'

/** Ask who holds the lock this long before the caller gives up. */
const FIND_HOLDER_MS = 500

/**
 * The entry, if it holds. Otherwise:
 *
 * - `lapsed`: this process stood still for too long, so its place in the queue is gone, or the grant came too late to be used
 * - `gone`: the server has forgotten the place
 * - `silent`: the server did not answer
 */
type JoinOutcome = HeldLock | 'lapsed' | 'gone' | 'silent'

export class AcquireAttempt implements Renewable {
  readonly ref: RequestRef
  /** 0 until it has a place. */
  fencingToken: number = 0
  readonly ttlMs: number
  readonly intervalMs: number
  renewAt: number = Infinity
  /** If no answer comes by then, the caller's patience decides. */
  endsAt: number = Infinity
  /** After `silent`: resolves when the server has answered the `leave`, or the entry must have ended. */
  released: Promise<void> = Promise.resolve()

  readonly #session: ClientContext
  readonly #request: ResolvedOptions
  readonly #wait: AcquireRetry
  readonly #join: Command<'acquire'>
  #state: 'joining' | 'waiting' | 'held' | 'over' = 'joining'
  /** The server has promised to keep the place until then. */
  #keptUntil = Infinity
  /** The join, while it is on its way. Resolves when its answer has been handled. */
  #joining: Promise<void> | undefined
  /** `keeper.unheard`, as it was when the join was sent. */
  #unheard = 0
  /** A hint came while a renewal was on its way, and the answer to that may be older than the hint. */
  #askAgain = false
  /** When the caller gives up, if nothing changes before that. */
  #timeout: TimerHandle | undefined
  /** Call this to let the process end. */
  #endKeepAlive = (): void => {}
  readonly #giveUp = (): void => this.#fail(this.#request.signal!.reason)
  #resolve!: (outcome: JoinOutcome) => void
  #reject!: (error: unknown) => void

  /** @param info describes the owner to people who look at the queue */
  constructor(session: ClientContext, request: ResolvedOptions, info: string, wait: AcquireRetry) {
    const { queueName: name, weight, capacity, ttlMs, renewalTtlMs, waitMs } = request
    this.#session = session
    this.#request = request
    this.#wait = wait
    this.ttlMs = ttlMs
    this.ref = { name, ownerToken: session.runtime.token() }
    const { waiterTtlMs, claimTimeoutMs } = session.options
    this.intervalMs = Math.min(claimTimeoutMs, ttlMs) / 3
    // Where the coordinator notices that a process has ended, one that does not ask is only busy.
    const timeouts = session.backend.isLocal
      ? {
          waiterTtlMs: Math.min(waiterTtlMs, ttlMs),
          ...(renewalTtlMs !== undefined && { orphanGraceMs: renewalTtlMs }),
        }
      : { waiterTtlMs, claimTimeoutMs: Math.min(claimTimeoutMs, ttlMs) }
    const { ownerToken } = this.ref
    const entry = {
      ...timeouts,
      name,
      ownerToken,
      weight,
      capacity,
      ttlMs,
      blocking: waitMs > 0,
      metadata: info,
    }
    this.#join = { op: 'acquire', request: entry }
  }

  /** Take a place in the queue, and wait until it holds. Rejects with the error for the caller. */
  start(): Promise<JoinOutcome> {
    const { dispatcher, clock, renewer, timeouts, runtime } = this.#session
    const sentAt = clock.now()
    const withinMs = this.#wait.begin()
    this.#endKeepAlive = runtime.stayAlive()
    this.#session.register(this)
    this.#request.signal?.addEventListener('abort', this.#giveUp, { once: true })
    this.#unheard = renewer.unheard
    this.#timeout = timeouts.scheduleAfter(withinMs, () => this.#late())
    this.#joining = dispatcher.send(this.#join, withinMs).then(
      (standing) => {
        this.#joining = undefined
        this.#timeout?.cancel()
        this.answered(standing, sentAt)
      },
      (error: unknown) => {
        this.#joining = undefined
        // The join may have been carried out after our `leave`, so leave again.
        if (this.#state === 'over') this.#leave()
        else this.#silent(error)
      },
    )
    return new Promise((resolve, reject) => {
      this.#resolve = resolve
      this.#reject = reject
    })
  }

  answered(answer: AcquireResult, sentAt: number): void {
    // This renewal was sent before the grant, and may say that we are still waiting.
    if (this.#state === 'held') return
    if (this.#state === 'over') {
      // Leave again. Otherwise: 1. we gave up and left;  2. the join arrived late, and was carried out;  3. an entry without an owner
      // blocks the queue until its lease ends.
      if (answer.status === 'held' || answer.status === 'waiting') this.#leave()
      return
    }
    const wasSilent = this.#wait.isSilent
    this.#wait.answered()
    if (answer.status === 'held') return this.#hold(answer, sentAt)
    if (answer.status === 'waiting') return this.#stand(answer, sentAt)
    this.#end('over')
    const { name, capacity } = this.#request
    if (answer.status === 'rejected')
      this.#reject(
        answer.reason === 'capacity-mismatch'
          ? new CapacityMismatchError(name, capacity, answer.capacity ?? capacity)
          : new LockHeldError(
              name,
              formatOwnerFromMetadata(answer.holderMetadata),
              this.#adviseOnHolder(answer.retryAfterMs),
            ),
      )
    else if (answer.forceReleased) this.#reject(new ForceReleasedError(name))
    else this.#resolve(wasSilent || this.#session.clock.now() < this.#keptUntil ? 'gone' : 'lapsed')
  }

  unanswered(error: unknown): void {
    if (!this.#isTrying) return
    if (isPermanentError(error, true)) return this.#fail(error)
    this.renewAt = retryAt(this.#session, this.endsAt)
    this.#session.renewer.plan(this)
    // The keeper loses patience early if a lease in the same batch is about to end. That is not the server's fault.
    this.#wait.unanswered(error instanceof UnavailableError ? undefined : error)
  }

  /** The place may still be there: perhaps the server is frozen, and its clock with it, or this process was. So keep asking. */
  ended(): void {
    try {
      this.#wait.checkBeforeAttempt()
    } catch (error) {
      return this.#fail(error)
    }
    this.endsAt = this.#session.clock.now() + this.#session.options.requestTimeoutMs
    if (this.renewAt < Infinity) this.renewAt = 0
    this.#session.renewer.plan(this)
  }

  /**
   * Ask where we stand, even if it is our turn now. Only the answer gives us the full ttl. Otherwise: 1. a hint says that we hold;  2. the
   * caller's function blocks this process;  3. the short lease of a waiter ends, and the next one holds as well.
   */
  hear(): void {
    if (this.renewAt === Infinity) this.#askAgain = true
    else this.#session.renewer.renewNow(this)
  }

  busy(): void {
    if (this.#state === 'joining') this.#wait.busy()
  }

  handleClose(error: ClosedError): void {
    this.#fail(error)
  }

  #adviseOnHolder(expiresInMs: number): string {
    const advice = 'To wait for it, set wait.'
    // A local backend frees the lock of a process that has ended.
    return this.#session.backend.isLocal
      ? advice
      : `${advice} ${formatCrashedHolderHint(formatDuration(expiresInMs))}`
  }

  /** It does not hold yet. */
  get #isTrying(): boolean {
    return this.#state === 'joining' || this.#state === 'waiting'
  }

  /** We have a place in the queue. From now on we only renew it. */
  #stand(
    { fencingToken, ahead, ttlMs: keptMs, retryAfterMs }: WaitingResult,
    sentAt: number,
  ): void {
    const { clock, renewer, options, timeouts } = this.#session
    const { name, kind, waitMs } = this.#request
    const isFirst = this.#state === 'joining'
    this.#state = 'waiting'
    this.fencingToken = fencingToken
    this.#wait.stands(fencingToken, ahead)
    this.#keptUntil = sentAt + Math.min(this.#join.request.waiterTtlMs, keptMs)
    this.endsAt = this.#keptUntil + options.requestTimeoutMs
    const pauseMs = this.#askAgain ? 0 : Math.max(retryAfterMs, 0)
    this.#askAgain = false
    this.renewAt = Math.min(sentAt + this.intervalMs, clock.now() + pauseMs)
    renewer.plan(this)
    if (!isFirst) return
    const limit = this.#wait.startedAt + waitMs
    const giveUp = (): void => this.#fail(this.#wait.tooLong())
    if (waitMs < Infinity)
      this.#timeout = timeouts.scheduleAt(limit - Math.min(FIND_HOLDER_MS, waitMs / 2), () => {
        this.#wait.findHolder()
        this.#timeout = timeouts.scheduleAt(limit, giveUp)
      })
    if (renewer.unheard > this.#unheard) this.hear()
    emit('holdfast:queued', () => ({ name, kind, fencingToken: BigInt(fencingToken), ahead }))
  }

  /** It is our turn. */
  #hold(answer: HeldResult, sentAt: number): void {
    const entry = new HeldLock(this.#session, this.#request, this.#join, answer, sentAt, this.#wait)
    const now = this.#session.clock.now()
    // The join has stood behind others for most of the lease. A renewal is faster, and brings a whole one.
    if (this.#state === 'joining' && this.#request.waitMs > 0 && now - sentAt > this.ttlMs / 2)
      return this.#stand({ ...answer, status: 'waiting', ahead: 0, retryAfterMs: 0 }, sentAt)
    if (entry.endsAt <= now) {
      // The answer took longer than the lease lasts. Somebody else may hold by now.
      this.#end('over')
      this.#leave()
      return this.#resolve('lapsed')
    }
    this.#end('held')
    entry.hold()
    this.#resolve(entry)
  }

  /** Give up. Leave the queue even if we do not know whether we have a place in it. */
  #fail(error: unknown): void {
    if (!this.#isTrying) return
    this.#end('over')
    this.#leave()
    this.#reject(error)
  }

  /**
   * The join has had no answer in time. If the server answers others here who want the same name, it is only busy: etcd takes one join after the
   * other.
   */
  #late(): void {
    const { dispatcher, timeouts } = this.#session
    const moreMs = this.#wait.prolong(dispatcher.answeredAt(this.ref.name))
    if (moreMs > 0) this.#timeout = timeouts.scheduleAfter(moreMs, () => this.#late())
    else this.#silent(undefined)
  }

  /** No answer came, so we do not know whether we have a place. Leave it. The next attempt has a new token. */
  #silent(error: unknown): void {
    if (!this.#isTrying) return
    if (isPermanentError(error)) return this.#fail(error)
    this.#end('over')
    this.released = new Promise((resolve) => this.#leave(resolve))
    this.#resolve('silent')
    this.#wait.unanswered(error)
  }

  /** Stop waiting for the grant. */
  #end(state: 'held' | 'over'): void {
    this.#state = state
    this.#timeout?.cancel()
    this.#endKeepAlive()
    this.#request.signal?.removeEventListener('abort', this.#giveUp)
    this.#session.unregister(this)
  }

  /** @param left called when the coordinator has answered, or the entry must have expired */
  #leave(left?: () => void): void {
    const { ttlMs, waiterTtlMs } = this.#join.request
    // A join that was not answered has probably made no place. If it has, that place costs the next one a turn.
    const keptMs = left ? ttlMs : Math.max(ttlMs, waiterTtlMs)
    const tombstone = this.#session.dispatcher.mayArrive(this.#join)
    void this.#session.release(
      { op: 'release', ref: this.ref, retainMs: 0, tombstone },
      keptMs,
      undefined,
      left,
    )
    if (!this.#joining) return
    this.#session.dispatcher.forget(this.#join)
    this.#session.waitForJoin(this.#joining)
  }
}
