/** Implements the lease that the application receives, with its abort signal and listeners. */

import { AsyncLocalStorage } from 'node:async_hooks'
import type { LeaseLostError } from '../../errors/errors.ts'
import type { Log } from '../../log/log.ts'
import { type AsyncContext, backgroundContext } from '../../runtime/async-context.ts'
import { msBetween } from '../../runtime/instant.ts'
import type { Timing } from '../../runtime/timing.ts'
import { DeadlineController, onAbort } from '../../util/abort.ts'
import { toJsonRecord } from '../../util/json.ts'
import { checkArguments } from '../../validation/check-arguments.ts'
import type { Duration } from '../../validation/duration.ts'
import { checkOneOf, parseFiniteDuration } from '../../validation/validate.ts'
import type { Retrier } from '../dispatch/retrier.ts'
import type { LockTrace } from '../request/lock-trace.ts'
import type { Mode } from '../request/lock-types.ts'
import type { ResolvedOptions } from '../request/options.ts'
import { LONG_HOLD_MS } from '../request/owner-info.ts'
import { checkTtl } from '../request/validity.ts'
import { emit, type HoldfastEvents, type LeaseEventFields, unboundedHoldChannel } from './events.ts'
import { GuardedTransactions } from './guarded-transactions.ts'
import {
  type Grant,
  HeldLock,
  type HeldLockDeps,
  type HeldLockObserver,
  type LeaseState,
  type ReleaseOutcome,
} from './held-lock.ts'
import type { BaseLease, Lease } from './lease.ts'
import type { CriticalSection, LongHoldReporter } from './long-hold-reporter.ts'

/** The events of a lease: each state that it enters, and a request to release it. */
type LeaseEvent = LeaseState | 'release-requested'

/**
 * Adds the events that only the library receives.
 *
 * - `exiting`: the lease is about to be released because the process is exiting.
 * - `releasing`: `release` was called, and has not sent anything yet. Emitted for every call.
 * - `release-completed`: the server has replied to the release, or the client has stopped waiting.
 */
type InternalLeaseEvent = LeaseEvent | 'exiting' | 'releasing' | 'release-completed'

/** Connects a lease to the modules that act on it from outside. */
export interface LeaseDeps extends HeldLockDeps {
  readonly timing: Timing
  readonly retrier: Retrier
  readonly log: Log
  readonly longHolds: LongHoldReporter
  /**
   * Returns a function that is called when the lease is lost or released, before its listeners. It
   * is called again when the grace period after `maxHold` ends.
   */
  onStart(lease: LeaseHandle): () => void
  /** Called when the application first listens for `release-requested`. */
  watchReleaseRequests(lease: LeaseHandle): void
}

/** The properties of a lease that `JSON.stringify` includes, if present. */
const SERIALIZED_LEASE_KEYS = [
  'name',
  'names',
  'prefix',
  'mode',
  'state',
  'fencingToken',
  'fencingTokens',
  'remainingMs',
  'waitedMs',
  'waited',
]

/**
 * The base class of all lease handles. Applications log leases, so subclasses must keep the owner
 * token and anything that cannot be cloned in private fields.
 */
export abstract class BaseLeaseHandle implements AsyncDisposable {
  abstract readonly parts: readonly LeaseHandle[]
  abstract readonly loss: LeaseLostError | undefined
  #transactions: GuardedTransactions | undefined
  #refusesTransactions = false

  abstract release(): Promise<ReleaseOutcome>

  /** See {@link InternalLease.transactions}. */
  get transactions(): GuardedTransactions | undefined {
    return this.#transactions
  }

  /** See {@link InternalLease.beginTransaction}. */
  beginTransaction(): (hasCommitted: boolean) => void {
    this.#transactions ??= new GuardedTransactions(this.parts[0]!.timing)
    // A refused transaction counts as one that has failed, in case the function ignores the error.
    const end = this.#transactions.begin()
    if (!this.#refusesTransactions && this.#allowsTransaction()) return end
    end(false)
    throw this.#createRefusal()
  }

  /** See {@link InternalLease.assertAllowsTransaction}. */
  assertAllowsTransaction(): void {
    if (!this.#allowsTransaction()) throw this.#createRefusal()
  }

  #allowsTransaction(): boolean {
    return !this.loss && !this.parts.some(({ releaseCalled }) => releaseCalled)
  }

  #createRefusal(): LeaseLostError {
    const { loss, parts } = this
    return loss ?? parts[0]!.heldLock.createError('released', 'was released before this call.')
  }

  /** See {@link InternalLease.refuseTransactions}. */
  refuseTransactions(): void {
    this.#refusesTransactions = true
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.release()
  }

  toJSON(): object {
    return toJsonRecord(this, SERIALIZED_LEASE_KEYS)
  }
}

/** A lease on one or several names, with additional members that only the library uses. */
export interface InternalLease extends BaseLease {
  /** One lease per lock name. */
  readonly parts: readonly LeaseHandle[]
  /** Set if the lease on any of the names was lost. */
  readonly loss: LeaseLostError | undefined
  /** Whether `release` was called. Independent of `loss`: a lost lease can still be released. */
  readonly releaseCalled: boolean
  /** Set if a tracer follows the lease. */
  readonly trace: LockTrace | undefined
  /** Set once the lease has been passed to `guard.transaction`. */
  readonly transactions: GuardedTransactions | undefined
  /**
   * Tells `run` that a guarded transaction begins. A guard calls it before its first `await`.
   *
   * @returns A function to call when the transaction has ended.
   * @throws `LeaseLostError` if the lease was lost or released, or if its `run` is ending.
   */
  beginTransaction(): (hasCommitted: boolean) => void
  /**
   * Repeats the check of `beginTransaction` after a wait, and before the commit.
   *
   * @throws `LeaseLostError` if the lease was lost or released.
   */
  assertAllowsTransaction(): void
  /** Lets no further guarded transaction begin. */
  refuseTransactions(): void
}

type LeaseEventListener = (detail?: string) => void

/** Reports a lost lease. It may be called several times for one loss. */
export type LossReporter = (lease: LeaseHandle, loss: LeaseLostError) => void

const LEASE_EVENTS: readonly LeaseEvent[] = [
  'held',
  'suspended',
  'lost',
  'released',
  'release-requested',
]

let lastLeaseId = 0

/** A lease on one name. Owns the signal and the listeners, and delegates the rest to `HeldLock`. */
export class LeaseHandle extends BaseLeaseHandle implements Lease, InternalLease, HeldLockObserver {
  readonly name: string
  readonly prefix: string
  readonly fencingToken: bigint
  readonly waitedMs: number
  readonly waited: boolean
  readonly #deps: LeaseDeps
  readonly #options: ResolvedOptions
  readonly #key: string | undefined
  readonly #lock: HeldLock
  readonly #parts: readonly LeaseHandle[] = [this]
  /** The async context of the call that acquired the lease, until the release has completed. */
  #context: AsyncContext
  /**
   * The lease's event listeners. The array is copied on write, because a listener may add or remove
   * listeners during dispatch.
   */
  #listeners: readonly {
    readonly event: InternalLeaseEvent
    readonly listener: LeaseEventListener
  }[] = []
  #controller: DeadlineController | undefined
  #abort: ((reason: unknown) => void) | undefined
  /** Set if the signal was aborted although the lease was not lost. */
  #interruption: unknown
  #isWatchingReleaseRequests = false
  #onEnd: (() => void) | undefined
  #isInCriticalSection = false
  #fn: CriticalSection | undefined
  #isReportedAsLong = false
  #lossReporter: LossReporter | undefined
  #id = 0

  /** Has no side effects. Call `start` if the grant is still valid. */
  constructor(
    deps: LeaseDeps,
    options: ResolvedOptions,
    grant: Grant,
    { waited, waitedMs, context }: Pick<Lease, 'waited' | 'waitedMs'> & { context: AsyncContext },
  ) {
    super()
    this.#deps = deps
    this.#options = options
    this.#context = context
    this.#key = grant.result.key
    this.#lock = new HeldLock(deps, options, grant, this)
    this.name = options.name
    this.prefix = options.prefix
    this.fencingToken = BigInt(grant.result.fencingToken)
    this.waitedMs = waitedMs
    this.waited = waited
  }

  get heldLock(): HeldLock {
    return this.#lock
  }

  get timing(): Timing {
    return this.#deps.timing
  }

  /** The client's log, for the warnings of a guard. */
  get log(): Log {
    return this.#deps.log
  }

  /** Whether a critical section runs under this lease, and will release it. Set by `Shutdown`. */
  get isInCriticalSection(): boolean {
    return this.#isInCriticalSection
  }

  set isInCriticalSection(value: boolean) {
    this.#isInCriticalSection = value
  }

  /** Records the function of `run`, so that the warning of a long hold can name it. */
  setFunction(fn: CriticalSection): void {
    this.#fn = fn
  }

  /** Sets how a loss is reported, if no rejection can report it. See `loss-warning.ts`. */
  setLossReporter(reporter: LossReporter | undefined): void {
    this.#lossReporter = reporter
  }

  /** Whether `acquire` has returned this lease to the application, which sets its loss reporter. */
  get isReceived(): boolean {
    return this.#lossReporter !== undefined
  }

  /** The stack of the call that acquired the lease, if `NODE_DEBUG` includes `holdfast`. */
  get callSite(): string | undefined {
    return this.#options.callSite
  }

  /** Identifies the lock's record on the server. See `HeldResult.key`. */
  get serverKey(): string | undefined {
    return this.#key
  }

  get parts(): readonly LeaseHandle[] {
    return this.#parts
  }

  get releaseCalled(): boolean {
    return this.#lock.releaseCalled
  }

  get trace(): LockTrace | undefined {
    return this.#options.trace
  }

  get mode(): Mode {
    return this.#options.mode
  }

  /** The share of the lock's capacity that this lease takes. */
  get weight(): number {
    return this.#options.weight
  }

  get state(): LeaseState {
    return this.loss ? 'lost' : this.#lock.state
  }

  get loss(): LeaseLostError | undefined {
    return this.#lock.lossError
  }

  get remainingMs(): number {
    if (!this.#lock.isActive) return 0
    return Math.max(0, msBetween(this.#deps.clock.now(), this.#lock.deadline))
  }

  get signal(): AbortSignal {
    const reason = this.loss ?? this.#interruption
    if (!this.#controller) {
      // A loss that only the reply to the release has revealed does not abort the signal.
      const controller = new DeadlineController(() =>
        this.#lock.state === 'released' ? undefined : this.loss,
      )
      // Run abort listeners in the async context that first read `lease.signal`, so that they see
      // its `AsyncLocalStorage` values and not those of whatever triggered the abort.
      const runInContext = AsyncLocalStorage.snapshot()
      this.#abort = (abortReason) => runInContext(() => controller.abort(abortReason))
      this.#controller = controller
      if (reason) controller.abort(reason)
    }
    // The native code of Bun and workerd ignores a due abort, so return a new signal for it.
    const { hasAborted, signal } = this.#controller
    return reason && !hasAborted ? AbortSignal.abort(reason) : signal
  }

  assertHeld(): void {
    const loss = this.#lock.expireIfDue()
    if (loss) throw loss
    if (this.#lock.state === 'released')
      throw this.#lock.createError('released', 'was released before this call.')
  }

  async renew(ttl?: Duration): Promise<void> {
    checkArguments(arguments, ['any'], "lease.renew('30s')")
    this.assertHeld()
    const ttlMs = ttl === undefined ? this.#lock.ttlMs : parseFiniteDuration(ttl, 'ttl')
    checkTtl(ttlMs, this.#options.marginMs)
    // Not the lease's signal, which also aborts while the lease is still held, as in a shutdown.
    const ended = new AbortController()
    const cleanUps = (['lost', 'released'] as const).map((event) =>
      this.addInternalListener(event, () => ended.abort()),
    )
    const retry = { queueName: this.#lock.ref.name, lockName: this.name, signal: ended.signal }
    await new Promise<void>((resolve, reject) => {
      onAbort(ended.signal, resolve)
      this.#deps.retrier
        .run(retry, (attempt) => this.#lock.renew(ttlMs, attempt))
        .then(resolve, reject)
    }).finally(() => cleanUps.forEach((cleanUp) => cleanUp()))
    this.assertHeld()
  }

  on(event: LeaseEvent, listener: LeaseEventListener): () => void {
    checkArguments(arguments, ['any', 'fn'], "lease.on('lost', fn)")
    checkOneOf(event, LEASE_EVENTS, 'event')
    // Call the listener in the async context that registered it, with the same enclosing locks and
    // `AsyncLocalStorage` values, and not in the context of whatever triggered the event.
    const runInContext = AsyncLocalStorage.snapshot()
    if (event === 'release-requested' && !this.#isWatchingReleaseRequests) {
      this.#isWatchingReleaseRequests = true
      this.#deps.watchReleaseRequests(this)
    }
    // As with `EventTarget`, a listener that throws must not affect other listeners or the emitter.
    return this.addInternalListener(event, (requester) =>
      runInContext(() => {
        try {
          listener(requester)
        } catch (error) {
          queueMicrotask(() => {
            throw error
          })
        }
      }),
    )
  }

  /**
   * Adds a lease event listener for the library's own use. It runs in the async context of the
   * acquisition. Unlike with `on`, its errors are not caught, so it must not throw.
   */
  addInternalListener(event: InternalLeaseEvent, listener: LeaseEventListener): () => void {
    const subscription = { event, listener }
    this.#listeners = [...this.#listeners, subscription]
    return () => void (this.#listeners = this.#listeners.filter((each) => each !== subscription))
  }

  /**
   * Calls the listeners of an event.
   *
   * @param detail - For `'release-requested'`, the process that made the request. For
   *   `'release-completed'`, the outcome.
   */
  dispatchEvent(event: InternalLeaseEvent, detail?: string): void {
    // A listener that is added during dispatch only receives later events.
    for (const each of this.#listeners)
      if (each.event === event && this.#listeners.includes(each))
        this.runInContext(() => each.listener(detail))
  }

  /** Calls `fn` in the async context of the call that acquired the lease. */
  runInContext(fn: () => void): void {
    this.#context.runInAsyncScope(fn)
  }

  release(): Promise<ReleaseOutcome> {
    this.dispatchEvent('releasing')
    const outcome = this.#lock.release()
    this.#reportLoss(this.loss)
    return outcome
  }

  start(): void {
    this.#onEnd = this.#deps.onStart(this)
    this.#lock.start()
  }

  /** Emits `holdfast:acquire`. Until then, the lease is tentative and emits no events. */
  announce(): void {
    this.#id = lastLeaseId += 1
    if (unboundedHoldChannel.hasSubscribers) this.#publishIfUnbounded()
    this.#emit('holdfast:acquire', () => ({
      ...this.#getEventFields(),
      waitedMs: this.waitedMs,
      ...(this.#options.isDetached && { detached: true }),
    }))
  }

  /** Aborts the signal. The lease stays held, so that its critical section can clean up. */
  interrupt(reason: unknown): void {
    this.#interruption ??= reason
    // The deadline may have passed before the expiry timer has fired. The loss then came first.
    this.#abort?.(this.loss ?? reason)
  }

  /** Releases the lock, and reports that as a loss to a critical section that is still running. */
  releaseAsLost(error: LeaseLostError): void {
    void this.#lock.release(error)
    this.#abort?.(this.loss)
  }

  onStateChange(state: LeaseState, renewError?: unknown): void {
    if (!this.#lock.isActive) this.#onEnd?.()
    if (state === 'suspended') {
      this.#emit('holdfast:suspended', () => ({
        ...this.#getEventFields(),
        remainingMs: this.remainingMs,
        error: renewError,
      }))
      // A subscriber may have released the lease.
      if (this.#lock.state !== state) return
    }
    const loss = state === 'lost' ? this.#lock.lossError : undefined
    if (loss) this.#emitLoss(loss)
    // `close` is a normal end for a lease. Only a later `release` shows that it was still in use.
    // The report comes before the listeners, which may exit the process.
    if (loss?.reason !== 'closed') this.#reportLoss(loss)
    this.dispatchEvent(state)
    if (loss) this.#abort?.(loss)
  }

  onRenewed(): void {
    if (!this.#lock.hasMaxHold && this.#heldMs > LONG_HOLD_MS) this.#reportLongHold()
    this.#emit('holdfast:renew', () => ({
      ...this.#getEventFields(),
      remainingMs: this.remainingMs,
    }))
  }

  onGracePeriodEnded(): void {
    this.#onEnd?.()
  }

  #publishIfUnbounded(): void {
    if (this.#options.maxHoldMs !== undefined) return
    const readHeldMs = (): number => (this.#lock.hasMaxHold ? 0 : this.#heldMs)
    unboundedHoldChannel.publish({ ...this.#getEventFields(), readHeldMs })
  }

  #reportLoss(loss: LeaseLostError | undefined): void {
    if (loss) this.#lossReporter?.(this, loss)
  }

  #reportLongHold(): void {
    if (this.#isReportedAsLong || this.releaseCalled) return
    // In the caller's context, a logger can add the ID of the request or the trace.
    this.runInContext(() => {
      this.#isReportedAsLong = this.#deps.longHolds.report(this.#options, this.#heldMs, this.#fn)
    })
  }

  get #heldMs(): number {
    return msBetween(this.#lock.heldSince, this.#deps.clock.now())
  }

  onReleaseCompleted(outcome: ReleaseOutcome, heldMs: number, lateLoss?: LeaseLostError): void {
    if (lateLoss) this.#emitLoss(lateLoss)
    this.#reportLoss(lateLoss)
    this.#emit('holdfast:release', () => ({ ...this.#getEventFields(), heldMs, outcome }))
    this.dispatchEvent('release-completed', outcome)
    // The context refers to the enclosing leases. In a chain of calls that each start the next one,
    // every lease would keep its predecessor in memory.
    this.#context = backgroundContext
    this.#fn = undefined
  }

  #emitLoss({ reason }: LeaseLostError): void {
    this.#emit('holdfast:lost', () => ({
      ...this.#getEventFields(),
      heldMs: this.#heldMs,
      reason,
    }))
  }

  #emit<K extends keyof HoldfastEvents>(event: K, createPayload: () => HoldfastEvents[K]): void {
    if (this.#id !== 0) emit(event, this.#context, createPayload)
  }

  #getEventFields(): LeaseEventFields {
    const { name, fencingToken } = this
    return { lockName: name, kind: this.#options.kind, fencingToken, leaseId: this.#id }
  }
}
