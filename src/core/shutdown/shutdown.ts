/**
 * Ends a client's waiters and leases: on `close()`, on a signal, or when the event loop runs empty.
 */

import type { BackendPolicy } from '../../contract.ts'
import { ClosedError } from '../../errors/errors.ts'
import type { Log } from '../../log/log.ts'
import { addMs } from '../../runtime/instant.ts'
import { nextLoopIteration } from '../../runtime/next-tick.ts'
import { afterDespiteFakeTimers } from '../../runtime/runtime.ts'
import type { Timing } from '../../runtime/timing.ts'
import { formatDuration } from '../../util/format.ts'
import { LinkedList } from '../../util/linked-list.ts'
import type { LeaseHandle } from '../lease/lease-handle.ts'
import type { Releaser } from '../lease/releaser.ts'

/** After this many calls on a closed client, the next rejection waits for an event loop iteration. */
const REJECTIONS_PER_TICK = 16
/** The `beforeExit` listener is removed within this time once it has nothing left to do. */
const EXIT_LISTENER_CHECK_MS = 1000

/** A waiter or a polling loop, which ends when the client is closed. */
export interface Closable {
  handleClose(error: ClosedError): void
}

export interface ShutdownOptions {
  /** How long to wait for running critical sections. */
  readonly graceMs: number
  readonly policy: Pick<
    BackendPolicy,
    'detectsProcessExit' | 'hasTransientOutages' | 'timeToStopMs'
  >
  /** Stops receiving the backend's events. */
  unsubscribe(): void
  /** Closes the backend. */
  disconnect(): Promise<void>
}

export class Shutdown {
  readonly #timing: Timing
  readonly #releaser: Releaser
  readonly #log: Log
  readonly #options: ShutdownOptions
  readonly #closables = new LinkedList<Closable>()
  readonly #leases = new LinkedList<LeaseHandle>()
  readonly #sectionEndListeners = new Set<() => void>()
  readonly #extensions = new Set<Promise<unknown>>()
  readonly #cleanUps: (() => Promise<void>)[] = []
  #removeExitListener: (() => void) | undefined
  /** How many of `#leases` are in a critical section. */
  #runningCount = 0
  #isClosed = false
  #isDisconnected = false
  #isTerminating = false
  /** Whether a signal is ending the process, and the backend will then free its locks. */
  #isFreedByExit = false
  #rejectionCount = 0
  #closing: Promise<void> | undefined
  /** Set by `drain`. Resolves when the critical sections or their grace period have ended. */
  #draining: Promise<void> | undefined
  /** Set by `close`. Resolves when the leases from `acquire` have had their time to stop. */
  #stopping: Promise<void> | undefined

  constructor(timing: Timing, releaser: Releaser, log: Log, options: ShutdownOptions) {
    this.#timing = timing
    this.#releaser = releaser
    this.#log = log
    this.#options = options
  }

  get isClosed(): boolean {
    return this.#isClosed
  }

  /** Whether `close` has got past the grace period of the critical sections, and of the releases. */
  get isDisconnected(): boolean {
    return this.#isDisconnected
  }

  /**
   * Rejects a call on a closed client. It yields now and then: a loop that retries on any error
   * would otherwise starve the event loop, and the shutdown would never finish.
   */
  async rejectClosed(lockName?: string): Promise<never> {
    this.#rejectionCount += 1
    if (this.#rejectionCount % REJECTIONS_PER_TICK === 0) await new Promise<void>(nextLoopIteration)
    throw new ClosedError(lockName)
  }

  /** Returns a function that unregisters. */
  register(closable: Closable): () => void {
    const node = this.#closables.push(closable)
    return () => this.#closables.remove(node)
  }

  /** Returns a function to call when the lease has ended, and so has any grace period. */
  addLease(lease: LeaseHandle): () => void {
    const node = this.#leases.push(lease)
    if (!this.#removeExitListener && !this.#options.policy.detectsProcessExit) this.#watchExit()
    return () => {
      this.#leases.remove(node)
      if (lease.isInCriticalSection) this.#runningCount -= 1
      lease.isInCriticalSection = false
    }
  }

  /**
   * Marks leases as used by a critical section, which `close` then waits for.
   *
   * @returns A function to call when the section has ended and its leases are released.
   */
  enterCriticalSection(leases: readonly LeaseHandle[]): () => void {
    for (const lease of leases) {
      if (!lease.heldLock.isActive) continue
      lease.isInCriticalSection = true
      this.#runningCount += 1
    }
    return this.#notifySectionEnded
  }

  /**
   * Makes `close` wait for `work` even after the grace period. It is meant for a critical section
   * that only waits for the server, and must resolve when the section's lease ends at the latest.
   */
  extendGracePeriod(work: Promise<unknown>): void {
    this.#extensions.add(work)
    void work.then(() => this.#extensions.delete(work))
  }

  /** Runs `cleanUp` as the last step of `close`. */
  afterClose(cleanUp: () => Promise<void>): void {
    this.#cleanUps.push(cleanUp)
  }

  /**
   * Cancels all waiters, releases all leases, and disconnects. A lease with a running critical
   * section is renewed until the section ends, for `graceMs` at most, and is then left to expire.
   * A lease from `acquire` is lost, and blocks its lock until its holder has had time to stop.
   *
   * @param callerLeases - The leases of the code that calls `close`. The returned promise does not
   *   wait for their critical sections, because those are waiting for it.
   */
  close(callerLeases: readonly LeaseHandle[] = []): Promise<void> {
    if (!this.#isClosed) {
      this.#stopAcceptingCalls()
      const retained = [...this.#leases].filter((lease) => this.#closeLease(lease) === 'retained')
      if (retained.length > 0) this.#stopping = this.#releaseAfterTimeToStop(retained)
    }
    this.#closing ??= this.#finish()
    return callerLeases.length === 0
      ? this.#closing
      : Promise.race([this.#closing, this.#waitForCriticalSections(callerLeases)])
  }

  /** Whether a termination signal has arrived. The signals of the leases abort a moment later. */
  get isTerminating(): boolean {
    return this.#isTerminating
  }

  expectDrain(): void {
    this.#isTerminating = true
  }

  /**
   * The first phase of a shutdown on a signal. Unlike `close`, it keeps the leases from `acquire`
   * valid, because the application has had no chance to finish its work under them.
   */
  async drain(): Promise<void> {
    this.#isFreedByExit = this.#options.policy.detectsProcessExit
    // An aborted function usually ends before its child process does, so a release would be early.
    if (this.#isFreedByExit) this.#releaser.deferToProcessExit()
    this.#draining ??= this.#waitForCriticalSections([])
    this.#stopAcceptingCalls()
    for (const lease of this.#leases) lease.interrupt(new ClosedError())
    const received = [...this.#leases].filter(
      (each) => each.isReceived && !each.isInCriticalSection,
    )
    await Promise.all([this.#draining, this.#waitForReleases(this.#isFreedByExit ? [] : received)])
  }

  /** The second phase, right before the process ends. */
  async terminate(): Promise<void> {
    for (const lease of this.#leases) if (!lease.isInCriticalSection) this.#releaseBeforeExit(lease)
    await this.close()
  }

  #stopAcceptingCalls(): void {
    // Set this first: cancellations run application code, which may acquire or close again.
    this.#isClosed = true
    this.#releaser.stopRetryingCancellations()
    for (const closable of this.#closables) closable.handleClose(new ClosedError())
  }

  #closeLease(lease: LeaseHandle): 'retained' | void {
    const lock = lease.heldLock
    const error = new ClosedError()
    const loss = lock.expireIfDue()
    if (lease.isInCriticalSection) return lease.interrupt(error)
    if (loss) return lock.leaveGracePeriodToServer()
    const hasTimeToStop = lease.isReceived && this.#timeToStopMs > 0
    if (hasTimeToStop) this.#excuseTimelyRelease(lease)
    lock.markLost(lock.createError('closed', 'ended because the client was closed.', error))
    // An abort listener may have released the lease.
    if (!hasTimeToStop || lease.releaseCalled) return void lock.release()
    // The server times the retention, because the process may exit without waiting for `close`.
    lock.retain(this.#timeToStopMs)
    return 'retained'
  }

  /** A holder that stops in time has overlapped with no other, so its release logs no loss. */
  #excuseTimelyRelease(lease: LeaseHandle): void {
    const { clock } = this.#timing
    const blockedUntil = addMs(clock.now(), this.#timeToStopMs)
    lease.addInternalListener('releasing', () => {
      if (!lease.releaseCalled && clock.now() < blockedUntil) lease.setLossReporter(undefined)
    })
  }

  get #timeToStopMs(): number {
    return Math.min(this.#options.policy.timeToStopMs, this.#options.graceMs)
  }

  async #releaseAfterTimeToStop(leases: readonly LeaseHandle[]): Promise<void> {
    await this.#waitForReleases(leases)
    for (const { heldLock } of leases) void heldLock.release()
  }

  /** Waits until the application has released these leases, or has had its time to stop. */
  async #waitForReleases(leases: readonly LeaseHandle[]): Promise<void> {
    const releases = leases
      .filter(({ releaseCalled }) => !releaseCalled)
      .map((lease) => new Promise((resolve) => lease.addInternalListener('releasing', resolve)))
    if (releases.length === 0 || this.#timeToStopMs === 0) return
    const { runtime } = this.#timing
    const { promise, resolve } = Promise.withResolvers<void>()
    const timer = afterDespiteFakeTimers(runtime, this.#timeToStopMs, resolve)
    await Promise.race([promise, Promise.all(releases)]).finally(runtime.stayAlive())
    timer.cancel()
  }

  async #finish(): Promise<void> {
    const { hasTransientOutages } = this.#options.policy
    await (this.#draining ?? this.#waitForCriticalSections([]))
    if (this.#stopping) await this.#stopping
    if (hasTransientOutages && this.#extensions.size > 0) await Promise.all(this.#extensions)
    for (const lease of this.#leases) if (lease.isInCriticalSection) this.#abandon(lease)
    await this.#releaser.waitUntilIdle()
    this.#stopWatchingExit()
    this.#isDisconnected = true
    this.#options.unsubscribe()
    // The backend could not detect the exit of a process that has disconnected.
    if (!this.#isFreedByExit) await this.#options.disconnect()
    for (const cleanUp of this.#cleanUps) await cleanUp()
  }

  #abandon(lease: LeaseHandle): void {
    const { heldLock: lock, name } = lease
    const { graceMs } = this.#options
    const detail = 'ended: the client was closed, and its function exceeded the grace period.'
    if (!this.#isFreedByExit)
      lock.abandon(() => lock.createError('closed', detail, new ClosedError()))
    // Synchronous, because many programs call `process.exit` as soon as `close` has resolved.
    lease.runInContext(() =>
      this.#log.warnSync(
        'GRACE_PERIOD_EXCEEDED',
        `the function under "${name}" is still running after the grace period of ${formatDuration(graceMs)}, and may be interrupted. ` +
          'Make it stop when the signal of its lease aborts, or set a longer grace.',
      ),
    )
  }

  readonly #notifySectionEnded = (): void => {
    if (this.#isClosed) for (const listener of this.#sectionEndListeners) listener()
  }

  /** Waits for all critical sections except those of `ignored`, for `graceMs` at most. */
  async #waitForCriticalSections(ignored: readonly LeaseHandle[]): Promise<void> {
    const isDone = (): boolean =>
      this.#runningCount === ignored.filter((lease) => lease.isInCriticalSection).length
    if (isDone()) return
    let listener = (): void => {}
    await this.#timing.sleep(this.#options.graceMs, (wake) => {
      listener = () => void (isDone() && wake())
      this.#sectionEndListeners.add(listener)
    })
    this.#sectionEndListeners.delete(listener)
  }

  /**
   * Releases all locks when the event loop runs empty. The client stays open, because the
   * application may still get new work.
   */
  #watchExit(): void {
    const { runtime, leaseTimers } = this.#timing
    const removeListener = runtime.onBeforeExit?.(() => {
      this.#stopWatchingExit()
      const releases = [...this.#leases].map((lease) => {
        this.#releaseBeforeExit(lease)
        return lease.heldLock.release()
      })
      void this.#releaser.flushBeforeExit(releases)
    })
    // Check periodically, because adding and removing the listener for each lock would be slow.
    const check = (): void => {
      if (this.#leases.size === 0 && !this.#releaser.hasRecentRelease) this.#stopWatchingExit()
      else timer = leaseTimers.scheduleAfter(EXIT_LISTENER_CHECK_MS, check)
    }
    let timer = leaseTimers.scheduleAfter(EXIT_LISTENER_CHECK_MS, check)
    this.#removeExitListener = () => {
      removeListener?.()
      timer.cancel()
    }
  }

  #stopWatchingExit(): void {
    this.#removeExitListener?.()
    this.#removeExitListener = undefined
  }

  #releaseBeforeExit(lease: LeaseHandle): void {
    lease.dispatchEvent('exiting')
    if (!lease.isInCriticalSection) return void lease.release()
    // While the release is in flight, an unreferenced timer or socket can resume the function.
    const detail = 'was released, because the event loop ran empty.'
    lease.releaseAsLost(lease.heldLock.createError('released', detail))
  }
}
