/**
 * Sends releases, and retries them in the background until the server confirms them or the request
 * must have expired. Abort signals do not stop a release, because a request without an owner would
 * block its queue.
 */

import type { ReleaseCommand } from '../../contract.ts'
import { getBackoffMs, isPermanentError, withJitter } from '../../errors/backoff.ts'
import { getErrorCode } from '../../errors/error-info.ts'
import type { Log } from '../../log/log.ts'
import {
  addMs,
  DISTANT_PAST,
  type LeaseInstant,
  NEVER,
  type TimeoutInstant,
} from '../../runtime/instant.ts'
import type { Timing } from '../../runtime/timing.ts'
import type { Dispatcher, SendOptions } from '../dispatch/dispatcher.ts'
import { ReleaseReplayer } from './release-replayer.ts'
import { endRetention, type RetainedRef } from './retention.ts'

/** The outcome of the first attempt. After `unconfirmed`, retries continue in the background. */
export type ReleaseReply = 'removed' | 'not-found' | 'unconfirmed'

/** How long a detached request's release keeps the process alive for retries. No other one does. */
const DETACHED_EXIT_DELAY_MS = 5000
const FLUSH_RETRY_MS = 250

interface ReleaseOptions {
  /** Called when the release has succeeded, or its retries have ended. */
  readonly onFinished?: (() => void) | undefined
  /**
   * Whether the request is detached. If it was granted, it would hold the lock for its whole TTL,
   * so its release is not left to the process exit or to its expiry.
   */
  readonly isDetached?: boolean
  /** Set to `false` if the process may exit even before the first attempt has ended. */
  readonly keepsAlive?: boolean
  /**
   * The holder, if its work has ended. A request that is missing may be retained to give that work
   * time to stop, and the release then ends the retention.
   */
  readonly stoppedHolder?: RetainedRef | undefined
}

export class Releaser {
  readonly #dispatcher: Dispatcher
  readonly #timing: Timing
  readonly #log: Log
  readonly #replayer: ReleaseReplayer
  #pendingCount = 0
  #onPendingFinished: (() => void) | undefined
  /** Whether `flushBeforeExit` has been called. Until then, a release need not read the clock. */
  #isExiting = false
  /** When the first attempt of a release last succeeded since then. */
  #confirmedAt: TimeoutInstant = DISTANT_PAST
  #retriesCancellations = true
  #sendsPlainReleases = true

  constructor(dispatcher: Dispatcher, timing: Timing, log: Log) {
    this.#dispatcher = dispatcher
    this.#timing = timing
    this.#log = log
    this.#replayer = new ReleaseReplayer(dispatcher, timing, log)
  }

  /**
   * Removes a holder or waiter. Never rejects.
   *
   * @param retryUntil - When retries and replays end, normally because the request must have expired.
   */
  async release(
    command: ReleaseCommand,
    retryUntil: LeaseInstant,
    { onFinished, isDetached = false, keepsAlive = true, stoppedHolder }: ReleaseOptions = {},
  ): Promise<ReleaseReply> {
    if (!this.#sendsPlainReleases && command.retainMs === 0 && !isDetached) {
      onFinished?.()
      return 'removed'
    }
    this.#pendingCount += 1
    let allowExit: (() => void) | undefined
    if (isDetached && keepsAlive)
      void this.#timing.sleep(DETACHED_EXIT_DELAY_MS, (wake) => (allowExit = wake))
    const finish = (isConfirmed = false): void => {
      allowExit?.()
      this.#finish(onFinished, isConfirmed)
    }
    try {
      // The lease is no longer renewed, so a short one must not expire behind longer ones.
      const existed = await this.#dispatcher.send(command, {
        priority: 'urgent',
        deadline: retryUntil,
        keepsAlive,
      })
      this.#replayer.record(command, retryUntil)
      if (!existed && stoppedHolder) await endRetention(this.#dispatcher, stoppedHolder)
      finish(true)
      return existed ? 'removed' : 'not-found'
    } catch (error) {
      if (isPermanentError(error, true)) finish()
      else
        void this.#retry(command, retryUntil, isDetached, error).then((isConfirmed) => {
          if (isConfirmed) this.#replayer.record(command, retryUntil)
          finish()
        })
      // The request was removed, but a failover could restore it, so the retries still run.
      return getErrorCode(error) === 'NOT_REPLICATED' ? 'removed' : 'unconfirmed'
    }
  }

  /**
   * Sends a release without retrying it in the background, for a caller that has to learn of a
   * failure. Returns whether the request existed.
   */
  async releaseOrThrow(command: ReleaseCommand, options: SendOptions): Promise<boolean> {
    this.#pendingCount += 1
    let isConfirmed = false
    try {
      const existed = await this.#dispatcher.send(command, { ...options, priority: 'urgent' })
      isConfirmed = true
      // Only the server knows the expiry. Made-up tokens must not displace real releases.
      if (existed) this.#replayer.record(command, NEVER)
      return existed
    } finally {
      this.#finish(undefined, isConfirmed)
    }
  }

  /**
   * Keeps `waitUntilIdle` and the process waiting for the reply to a cancelled `acquire`, which may
   * need another release. Without this, the following race would leave an orphaned holder:
   *
   * 1. The caller cancels, and its release overtakes the `acquire`.
   * 2. The process exits.
   * 3. The `acquire` is executed.
   *
   * @returns A function to call once, when the reply has been handled or has timed out.
   */
  expectLateReply(): () => void {
    const allowExit = this.#timing.runtime.stayAlive()
    this.#pendingCount += 1
    return () => this.#finish(allowExit)
  }

  /**
   * Stops retrying the cancellations of waiters, which expire soon. The releases of holders are
   * still retried, because a restarting server may be back before `close` gives up.
   */
  stopRetryingCancellations(): void {
    this.#retriesCancellations = false
  }

  /** From now on, only releases with a retention are sent. The rest is left to the process exit. */
  deferToProcessExit(): void {
    this.#sendsPlainReleases = false
  }

  /** Whether a release is so recent that `flushBeforeExit` would wait for it. */
  get hasRecentRelease(): boolean {
    return this.#replayer.hasRecentRelease
  }

  /** Sends the recent releases again, because the server may have lost them. */
  handleFailover(isPartial = false): void {
    this.#replayer.handleFailover(isPartial)
  }

  /**
   * Waits until no release is pending and the recent ones are replicated, or until none has been
   * confirmed for a request timeout.
   */
  async waitUntilIdle(): Promise<void> {
    const idle = new Promise<void>((resolve) => {
      this.#onPendingFinished = () => {
        if (this.#pendingCount === 0) resolve()
      }
      this.#onPendingFinished()
    })
    await this.flushBeforeExit([idle])
  }

  /**
   * Keeps the process alive until its last releases are safe from a failover, or until none has been
   * confirmed for a request timeout.
   */
  async flushBeforeExit(releases: readonly Promise<unknown>[]): Promise<void> {
    this.#isExiting = true
    const flushed = Promise.all(releases).then(() => this.#flush())
    await this.#dispatcher.waitWhileProgressing(flushed, () => this.#confirmedAt)
  }

  /**
   * Protects the confirmed releases from a failover after the exit of this process: waits for their
   * replication, and then replays them if there has been a failover. Does not keep the process alive,
   * or reject.
   */
  async #flush(): Promise<void> {
    while (this.#replayer.hasRecentRelease) {
      // The wait must also cover the replays.
      await this.#replayer.flush()
      try {
        await this.#dispatcher.flush()
        break
      } catch (error) {
        if (isPermanentError(error)) break
        this.#log.retry('the wait for the replication of releases', FLUSH_RETRY_MS, error)
      }
      await this.#timing.sleep(FLUSH_RETRY_MS, undefined, false)
    }
    await this.#replayer.flush()
  }

  #finish(onFinished: (() => void) | undefined, isConfirmed = false): void {
    this.#pendingCount -= 1
    if (isConfirmed && this.#isExiting) this.#confirmedAt = this.#timing.timeouts.now()
    this.#onPendingFinished?.()
    onFinished?.()
  }

  /** Returns whether the server has confirmed the release. */
  async #retry(
    command: ReleaseCommand,
    retryUntil: LeaseInstant,
    isDetached: boolean,
    firstError: unknown,
  ): Promise<boolean> {
    const { clock, runtime } = this.#timing
    const isHolder = isDetached || command.ref.fencingToken !== undefined
    // Cancellations pile up while a shard hangs, and must not keep new callers of other names out.
    const options: SendOptions = isHolder
      ? { priority: 'urgent', deadline: retryUntil }
      : { priority: 'background' }
    const { name } = command.ref
    let cause = firstError
    for (let retryCount = 0; ; retryCount += 1) {
      if (!isHolder && !this.#retriesCancellations) break
      const backoffMs = getBackoffMs(retryCount)
      if (addMs(clock.now(), backoffMs) >= retryUntil) break
      const delayMs = withJitter(backoffMs, runtime.random())
      this.#log.retry(`the release of "${name}"`, delayMs)
      await this.#dispatcher.recovery.sleep({ name, cause, delayMs })
      try {
        await this.#dispatcher.send(command, { ...options, keepsAlive: false })
        return true
      } catch (error) {
        if (isPermanentError(error, true)) break
        cause = error
      }
    }
    return false
  }
}
