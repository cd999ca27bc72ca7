/**
 * The state that all locks of one client share: the backend, the clocks, the lease renewer, and the
 * holders and waiters that `close` must end.
 */
import type { Backend, RequestRef, Command, QueueSnapshot } from '../contract.ts'
import type { BackendErrorCode } from '../errors.ts'
import { BackendError, ClosedError, UnavailableError } from '../errors.ts'
import { getErrorCode, getErrorMessage } from '../util/error-info.ts'
import type { Runtime } from '../runtime/runtime.ts'
import type { TimerHandle } from '../runtime/timer-queue.ts'
import { TimerQueue } from '../runtime/timer-queue.ts'
import { Dispatcher } from './dispatcher.ts'
import { LeaseClock } from '../runtime/lease-clock.ts'
import { nextLoopIteration } from '../runtime/next-tick.ts'
import { StallAwareTimerQueue } from '../runtime/timeout-clock.ts'
import { warnSync } from '../util/warnings.ts'
import { formatDuration } from '../util/format.ts'
import { LeaseRenewer } from './lease-renewer.ts'
import type { ResolvedOptions } from './options.ts'
import type { OwnerMetadata } from './owner-info.ts'
import { PARENT_PROCESS_LOCK, encodeOwnerInfo } from './owner-info.ts'

export interface ClientContextOptions {
  /** How long one request may take. */
  readonly requestTimeoutMs: number
  /** How long a waiter's place is kept if it does not ask. */
  readonly waiterTtlMs: number
  /** How long it is kept when its turn has come. So it asks three times as often. */
  readonly claimTimeoutMs: number
  /** How long `run` waits for its function after a loss, and `close` for the functions that hold a lease. */
  readonly graceMs: number
  /** After how long a program hears whom it waits for, and how often after that. */
  readonly slowAcquireAfterMs: number
  readonly slowAcquireIntervalMs: number
}

/** Something that ends when the locks are closed: a lease that is held, a waiter in a queue. */
export interface Resource {
  readonly name?: string
  /** A function runs under this lease, and releases it when it has ended. */
  running?: boolean
  handleClose(error: ClosedError): void
  /** Its function runs on after the grace, and from now on nobody renews the lease. */
  outstay?(): void
}

/** A held lock, as the periodic check sees it. */
interface Monitored extends Resource {
  /** When the last request was sent that found the lock on the server, by the elapsed clock. */
  readonly confirmedAt: number
  /**
   * Called once a second.
   *
   * @param probesDataLoss - Whether this lock should check that it still exists on the server.
   */
  check(probesDataLoss: boolean): void
  /** Aborts the signal of the lease, which stays held. */
  interrupt(error: ClosedError): void
  /** Releases the lock, because the process is about to exit. */
  releaseBeforeExit(): void
}

/** The part of a request that goes into the info of an entry. */
type Described = Pick<ResolvedOptions, 'label' | 'ttlMs' | 'renewalTtlMs'>

/** The pause before a retry doubles each time, from the first value up to the second. */
export const RETRY_FIRST_MS = 50
export const RETRY_LONGEST_MS = 2000
/**
 * The longest pause between renewals while the server does not answer. If the server restarts
 * without its data, holders thus notice before waiters queue again (`DATA_LOSS_GRACE_MS`).
 */
const RENEWAL_RETRY_MS = 1000
/**
 * How often a process asks about what it holds. Whoever asks for a release, or deletes the data of the locks, is noticed this soon.
 */
export const HOLDER_POLL_INTERVAL_MS = 1000
/**
 * How many held locks each check probes for data loss. One is enough to detect a total loss. The
 * others detect a partial loss, such as one flushed shard, at a bounded cost.
 */
const PROBES_PER_CHECK = 10
/** After this many calls on a closed client, the next rejection waits for a tick. */
const REJECTIONS_PER_TICK = 16

export class ClientContext {
  readonly backend: Backend
  readonly runtime: Runtime
  readonly clock: LeaseClock
  /** The ends of leases, by `clock`. */
  readonly leaseTimers: TimerQueue
  /** How long callers wait, by a separate clock. */
  readonly timeouts: StallAwareTimerQueue
  readonly dispatcher: Dispatcher
  readonly renewer: LeaseRenewer
  readonly options: ClientContextOptions

  readonly #stopListening: () => void
  /** All that ends with the locks: entries and loops. Never empty, because V8 makes a new table each time that a set is emptied. */
  readonly #open = new Set<Resource>([{ handleClose() {} }])
  /** Called when a function has ended, while the locks are being closed. */
  readonly #functionEnded = new Set<() => void>()
  /** How many answers `close` waits for: to each `leave`, and to each join that was given up. `#left` is called after the last one. */
  #leaving = 0
  #left = (): void => {}
  /** Resolves when the coordinator knows of all jobs that are done, or when that or their leases must be over. */
  #owed: Promise<unknown> = Promise.resolve()
  /** Removes the `beforeExit` listener. Set while a lock may be held. */
  #removeExitListener: (() => void) | undefined
  readonly #afterClose: (() => Promise<void>)[] = []
  #isCheckDue = false
  #closed = false
  #rejectionCount = 0
  #closing: Promise<void> | undefined
  /** Set by `drain`. Resolves when running functions have ended, or their grace has. */
  #draining: Promise<void> | undefined
  #usualInfo: (Described & { readonly text: string }) | undefined

  constructor(backend: Backend, runtime: Runtime, options: ClientContextOptions) {
    this.backend = backend
    this.runtime = runtime
    this.options = options
    // If the coordinator sleeps when its users do, a sleep ends no lease. So this hides sleeps, with a wall clock that never moves.
    const clocks = { monotonicMs: () => runtime.monotonicMs(), wallMs: () => 0 }
    this.clock = new LeaseClock(backend.isLocal ? clocks : runtime)
    this.leaseTimers = new TimerQueue(runtime, this.clock)
    this.timeouts = new StallAwareTimerQueue(runtime)
    this.dispatcher = new Dispatcher(backend, this.timeouts, options.requestTimeoutMs)
    this.renewer = new LeaseRenewer(
      this.#open,
      this.dispatcher,
      this.clock,
      this.leaseTimers,
      options.requestTimeoutMs,
    )
    this.#stopListening = backend.subscribe((hint) => this.renewer.take(hint))
  }

  get closed(): boolean {
    return this.#closed
  }

  /** The info of an entry, which describes this process to people. The usual text is cached: making it takes a tenth of an acquisition. */
  encodeMetadata({ label, ttlMs, renewalTtlMs }: Described, more?: Partial<OwnerMetadata>): string {
    const usual = this.#usualInfo
    if (
      !more &&
      usual?.label === label &&
      usual?.ttlMs === ttlMs &&
      usual.renewalTtlMs === renewalTtlMs
    )
      return usual.text
    // JSON leaves out what is undefined.
    const text = encodeOwnerInfo({
      ...this.runtime.identity,
      label,
      ttlMs,
      renewalTtlMs,
      parentLock: PARENT_PROCESS_LOCK,
      ...more,
    })
    if (!more) this.#usualInfo = { label, ttlMs, renewalTtlMs, text }
    return text
  }

  /** `close` ends this member, unless it is removed before. */
  register(member: Resource): void {
    this.#open.add(member)
  }

  /** Adds a held lock, which is also checked periodically, and released before the process exits. */
  addHeldLock(lock: Monitored): void {
    this.#open.add(lock)
    // A local backend notices the exit by itself, and waits for the child processes of the holder.
    if (!this.backend.isLocal)
      this.#removeExitListener ??= this.runtime.onBeforeExit?.(() => this.#releaseBeforeExit())
    if (this.#isCheckDue) return
    this.#isCheckDue = true
    this.leaseTimers.scheduleAfter(HOLDER_POLL_INTERVAL_MS, () => this.#check())
  }

  /** Runs `cleanUp` as the last step of `close`. */
  afterClose(cleanUp: () => Promise<void>): void {
    this.#afterClose.push(cleanUp)
  }

  /** All questions travel in one request, however many locks are held. */
  #check(): void {
    const held = [...this.#open].filter(isMonitored)
    this.#isCheckDue = held.length > 0
    if (!this.#isCheckDue) return this.#stopWatchingExit()
    this.leaseTimers.scheduleAfter(HOLDER_POLL_INTERVAL_MS, () => this.#check())
    // Probe the least recently confirmed locks. A lock that was confirmed after a data loss says
    // nothing about the locks that were confirmed before it.
    held.sort((one, other) => one.confirmedAt - other.confirmedAt)
    for (const [index, lock] of held.entries()) lock.check(index < PROBES_PER_CHECK)
  }

  /**
   * A release keeps the process alive for one request timeout at most, and its retries do not. The
   * client stays open, because the application may still get new work.
   */
  #releaseBeforeExit(): void {
    this.#stopWatchingExit()
    for (const lock of [...this.#open].filter(isMonitored)) lock.releaseBeforeExit()
  }

  #stopWatchingExit(): void {
    this.#removeExitListener?.()
    this.#removeExitListener = undefined
  }

  unregister(member: Resource): void {
    this.#open.delete(member)
  }

  /** A function runs under `leases` from now on. Call the returned function when it has ended and the leases are released. */
  enterCriticalSection(leases: readonly Required<Resource>[]): () => void {
    for (const lease of leases) lease.running = true
    return () => {
      for (const look of this.#functionEnded) look()
    }
  }

  /** Send a request to the coordinator. It rejects if there is no answer within `requestTimeoutMs`. */
  send<T>(lock: string | undefined, op: () => Promise<T>): Promise<T> {
    return this.closed ? this.rejectClosed(lock) : this.withTimeout(lock, op)
  }

  /**
   * Rejects a call on a closed client. It yields now and then: a loop that retries on any error
   * would otherwise starve the event loop, and the shutdown would never finish.
   */
  async rejectClosed(lock: string | undefined): Promise<never> {
    this.#rejectionCount += 1
    if (this.#rejectionCount % REJECTIONS_PER_TICK === 0) await new Promise<void>(nextLoopIteration)
    throw new ClosedError(lock)
  }

  /**
   * Send a request that is not a command, and that is never sent twice. So a small command goes first, to find out whether the connection
   * still works.
   */
  sendWithoutRetry<T>(request: () => Promise<T>): Promise<T> {
    return this.send(undefined, async () => {
      // If there is no answer, the request itself says why.
      if (this.backend.resetConnections)
        await this.dispatcher.send({ op: 'inspect', name: 'diagnose:' }).catch(() => {})
      return request()
    })
  }

  /**
   * Remove an entry. If the coordinator does not answer, retry in the background until it does, or until the entry must have expired.
   *
   * The caller's signal does not stop this. Otherwise an entry without an owner would block the queue.
   *
   * @param ttlMs how long the coordinator keeps the entry without this
   * @param left called when the coordinator has answered, or the entry must have expired
   * @param isDone a job has succeeded, and only this says so to the others. If they may not know, people get a warning
   * @returns whether the entry was there; `undefined` if there was no answer within the request timeout
   */
  async release(
    command: Command<'release'>,
    ttlMs: number,
    now: number = this.clock.now(),
    left?: () => void,
    isDone = false,
  ): Promise<boolean | undefined> {
    const { ref, retainMs } = command
    if (this.#leavesLocksToKernel && retainMs === 0) {
      left?.()
      return true
    }
    const leave = (): Promise<boolean> =>
      this.withTimeout(ref.name, () => this.dispatcher.send(command))
    const over = (): void => {
      this.#hasLeft()
      left?.()
    }
    this.#leaving += 1
    try {
      const wasThere = await leave()
      over()
      return wasThere
    } catch (error) {
      const answered = isPermanentError(error, true)
        ? Promise.resolve(false)
        : this.#leaveAgain(leave, now + ttlMs, ref.fencingToken !== undefined)
      const again = answered.then(async (isAnswered) => {
        const isKnown =
          !isDone || (isAnswered && (await this.#lingers(ref))) || this.clock.now() > now + retainMs
        over()
        if (!isKnown)
          warnSync('JOB_COMPLETION_UNCONFIRMED', unconfirmed(ref.name, getErrorMessage(error)))
      })
      // Meanwhile, the program stays alive. When the job is due again, nobody has to be kept out.
      if (isDone) {
        const isOver = this.sleep(retainMs, (end) => void again.then(end))
        this.#owed = Promise.all([this.#owed, isOver]).then(() => {})
      }
      // It was removed, but a failover may bring it back. So this goes on.
      return getErrorCode(error) === 'NOT_REPLICATED' || undefined
    }
  }

  /** Whether an entry that has left is still there. It is not if it had expired before the request came through. */
  async #lingers({ name, fencingToken }: RequestRef): Promise<boolean> {
    const look = (): Promise<QueueSnapshot | null> =>
      this.dispatcher.send({ op: 'inspect', name, maxWaiters: 0 })
    const view = await this.withTimeout(name, look).catch(() => null)
    return view?.holders.some((each) => each.fencingToken === fencingToken) ?? false
  }

  /**
   * A caller has given up on this join, and leaves once more when it is answered. `close` and the end of the program wait for the answer,
   * but no longer than a request may take. Otherwise: 1. a join is on its way;  2. its caller gives up, and leaves, which overtakes the
   * join;  3. the program ends;  4. the join is carried out, and an entry without an owner holds.
   */
  waitForJoin(answer: Promise<unknown>): void {
    this.#leaving += 1
    const over = (): void => this.#hasLeft()
    this.withTimeout(undefined, () => answer).then(over, over)
  }

  /**
   * Resolve after `ms`. `waker` gets a function that ends the pause early.
   *
   * @param keepsAlive the process stays alive until then
   */
  sleep(ms: number, waker?: (wake: () => void) => void, keepsAlive = true): Promise<void> {
    return new Promise((resolve) => {
      const alive = keepsAlive ? this.runtime.stayAlive() : () => {}
      const end = (): void => {
        alive()
        alarm.cancel()
        resolve()
      }
      const alarm = this.timeouts.scheduleAfter(ms, end)
      waker?.(end)
    })
  }

  /**
   * Give up every place, release every lease, close the backend. A lease that a function runs under is released when the function
   * has ended: until then it is renewed, for `graceMs` at most. After that it expires at the coordinator.
   *
   * @param own the leases of the code that calls `close`. It does not wait for their functions, because they wait for it
   */
  close(own: readonly Resource[] = []): Promise<void> {
    // Set this first: the members call user code, which may ask for a lock or call `close` again.
    const isFirst = !this.#closed
    this.#closed = true
    if (isFirst) for (const member of this.#open) member.handleClose(new ClosedError())
    this.#closing ??= this.#finish()
    return own.length === 0
      ? this.#closing
      : Promise.race([this.#closing, this.#functionsEnded(own)])
  }

  /**
   * The first phase of a shutdown on a signal. Unlike `close`, it keeps the leases from `acquire`,
   * because the application has had no chance to finish its work under them.
   */
  drain(): Promise<void> {
    this.#closed = true
    this.#draining ??= this.#functionsEnded([])
    for (const member of this.#open) {
      if (isMonitored(member)) member.interrupt(new ClosedError())
      else member.handleClose(new ClosedError())
    }
    return this.#draining
  }

  /** The second phase, right before the process ends. */
  async terminate(): Promise<void> {
    for (const lock of [...this.#open].filter(isMonitored))
      if (!lock.running) lock.releaseBeforeExit()
    await this.close()
  }

  /**
   * A local backend frees the locks of a process when it and its children have exited. A release
   * would come too early, because an aborted function usually ends before its child does.
   */
  get #leavesLocksToKernel(): boolean {
    return this.#draining !== undefined && this.backend.isLocal === true
  }

  async #finish(): Promise<void> {
    await (this.#draining ?? this.#functionsEnded([]))
    for (const lease of [...this.#open].filter(({ running }) => running)) {
      if (!this.#leavesLocksToKernel) lease.outstay?.()
      // Many programs call `process.exit` as soon as `close` has resolved.
      warnSync(
        'GRACE_PERIOD_EXCEEDED',
        `the function under "${lease.name}" is still running after the grace period of ${formatDuration(this.options.graceMs)}, and may be interrupted. ` +
          'Make it stop when the signal of its lease aborts, or set a longer grace.',
      )
    }
    await this.#atMost(this.#allLeft())
    // This may take until the end of a lease. Otherwise: 1. `once` has done its job, but the server is away.  2. We give up, and the server comes back.
    // 3. The job is done once more elsewhere. A `file:` store is never away, but its disk may be full for hours.
    if (!this.backend.isLocal) await this.#owed
    this.#stopListening()
    this.#stopWatchingExit()
    // Closing a local backend would remove the socket that proves the exit of this process.
    if (!this.#leavesLocksToKernel) await this.#atMost(this.backend.close())
    for (const cleanUp of this.#afterClose) await cleanUp()
  }

  /** Wait until no function holds a lease, except those that hold one of `own`; for `graceMs` at most. */
  async #functionsEnded(own: readonly Resource[]): Promise<void> {
    const others = (): boolean =>
      [...this.#open].some((lease) => lease.running && !own.includes(lease))
    if (!others()) return
    let look = (): void => {}
    await this.sleep(this.options.graceMs, (end) => {
      look = () => void (others() || end())
      this.#functionEnded.add(look)
    })
    this.#functionEnded.delete(look)
  }

  /** Wait for `work`, but no longer than a request may take. The coordinator may be out of reach, and leases expire by themselves. */
  async #atMost(work: Promise<unknown>): Promise<void> {
    await this.withTimeout(undefined, () => work).catch(() => {})
  }

  #hasLeft(): void {
    this.#leaving -= 1
    if (this.#leaving === 0) this.#left()
  }

  #allLeft(): Promise<void> {
    return new Promise((resolve) => {
      this.#left = resolve
      if (this.#leaving === 0) resolve()
    })
  }

  /**
   * Retry a `leave`. The end of the program stops the retries, because the lease expires by itself. But only the release says that a job is
   * done, so nothing stops the retries for that. Otherwise: 1. `once` has done its job, and the server restarts;  2. the program ends;  3. the
   * job is done once more elsewhere.
   *
   * `close` stops them for a waiter, whose place soon ends. For a holder, they go on until `close` has waited for as long as a request may take,
   * because a server that was restarted is back by then.
   *
   * @param hasHeld it is the release of a holder
   * @returns whether the coordinator has carried it out
   */
  async #leaveAgain(
    leave: () => Promise<boolean>,
    until: number,
    hasHeld: boolean,
  ): Promise<boolean> {
    for (let pauseMs = RETRY_FIRST_MS; ; pauseMs = Math.min(2 * pauseMs, RETRY_LONGEST_MS)) {
      if ((this.closed && !hasHeld) || this.clock.now() + pauseMs >= until) return false
      const ms = pauseMs * (0.5 + this.runtime.random() / 2)
      await this.sleep(ms, undefined, false)
      try {
        await leave()
        return true
      } catch (error) {
        // The entry may be gone or not. A second `leave` does no harm, so retry until the lease must have expired.
        if (isPermanentError(error, true)) return false
      }
    }
  }

  /**
   * Wait for an answer, but no longer than `requestTimeoutMs`. Then this rejects. It also works while the locks are being closed, so that a
   * running function can renew its lease.
   */
  async withTimeout<T>(lock: string | undefined, op: () => Promise<T>): Promise<T> {
    const { requestTimeoutMs } = this.options
    let limit: TimerHandle | undefined
    // The caller must hear that no answer came. Otherwise a program could end in the middle of `close`.
    const alive = this.runtime.stayAlive()
    try {
      return await new Promise<T>((resolve, reject) => {
        limit = this.timeouts.scheduleAfter(requestTimeoutMs, () => {
          const text = `the server (${this.backend.kind}) did not respond within ${formatDuration(requestTimeoutMs)}`
          reject(new UnavailableError(lock, text))
        })
        op().then(resolve, reject)
      })
    } finally {
      alive()
      limit?.cancel()
    }
  }
}

function isMonitored(member: Resource): member is Monitored {
  return 'check' in member
}

/** People should know if a job is done, but the server may not know that. */
export function unconfirmed(queue: string, why: string): string {
  const name = queue.slice(queue.indexOf(':') + 1)
  return `the work under "${name}" has completed, but the server has not acknowledged the completion (${why}). It may run again before its period has ended.`
}

/**
 * When to renew an entry again after an error. Soon, but never in a hot loop: each pause is a share of the time that is left, and at least
 * 10 ms.
 */
export function retryAt({ clock, runtime }: ClientContext, endsAt: number): number {
  const now = clock.now()
  const leftMs = Math.max(0, endsAt - now)
  return now + Math.max(10, Math.min(RENEWAL_RETRY_MS, leftMs / 8) * (0.5 + runtime.random() / 2))
}

const MAY_PASS: ReadonlySet<string> = new Set<BackendErrorCode>([
  'UNAVAILABLE',
  'NOT_REPLICATED',
  'STORE_FULL',
])

/**
 * Whether the coordinator answered with an error that a retry cannot fix.
 *
 * @param hasWorked the coordinator has answered this caller before, so an unknown error may pass
 */
export function isPermanentError(error: unknown, hasWorked = false): boolean {
  if (!(error instanceof BackendError) || MAY_PASS.has(error.code)) return false
  return !hasWorked || error.code !== 'UNKNOWN'
}
