/**
 * Sends recent releases again after a failover. The new primary may lack the last writes of the old
 * one, and a request that it restores would block its queue for a whole TTL.
 *
 * A replay is idempotent, and cannot end a later hold, because its owner token is never used again.
 */

import type { ReleaseCommand } from '../../contract.ts'
import { getBackoffMs, isPermanentError, withJitter } from '../../errors/backoff.ts'
import type { Log } from '../../log/log.ts'
import { addMs, DISTANT_PAST, type LeaseInstant, msBetween } from '../../runtime/instant.ts'
import type { TimerHandle } from '../../runtime/timer-queue.ts'
import type { Timing } from '../../runtime/timing.ts'
import { formatCount } from '../../util/format.ts'
import type { Dispatcher } from '../dispatch/dispatcher.ts'
import type { Backoff } from '../dispatch/recovery-monitor.ts'
import {
  type ConfirmedRelease,
  MAX_AGE_MS,
  MAX_LAG_MS,
  MAX_RELEASES,
  ReleaseLog,
} from './release-log.ts'

/** Lets renewals go first, and merges the events of several connections into one replay. */
const REPLAY_DELAY_MS = 50
/** A shard that is down causes an event with each attempt to reach it. This spares the others. */
const PARTIAL_REPLAY_INTERVAL_MS = 5000
/** The polls of waiters have the same priority, and wait behind at most this many replays. */
const BATCH_SIZE = 100

type Failure = Pick<Backoff, 'name' | 'cause'>

export class ReleaseReplayer {
  readonly #dispatcher: Dispatcher
  readonly #timing: Timing
  readonly #log: Log
  /** A replay leaves its releases here, because it may still have reached the old primary. */
  readonly #recent = new ReleaseLog()
  /** What the new server has yet to confirm, by owner token and in the order of sending. */
  readonly #pending = new Map<string, ConfirmedRelease>()
  #timer: TimerHandle | undefined
  #isReplaying = false
  /** How far back from the last release the next replay reaches. */
  #lagMs = MAX_LAG_MS
  #replayedAt: LeaseInstant = DISTANT_PAST

  constructor(dispatcher: Dispatcher, timing: Timing, log: Log) {
    this.#dispatcher = dispatcher
    this.#timing = timing
    this.#log = log
  }

  /** Whether a release is so recent that it may not have been replicated. */
  get hasRecentRelease(): boolean {
    return msBetween(this.#recent.lastConfirmedAt, this.#timing.clock.now()) < MAX_LAG_MS
  }

  /** Records a release that the server has just confirmed. */
  record(command: ReleaseCommand, expiresAt: LeaseInstant): void {
    this.#recent.add(command, this.#timing.clock.now(), expiresAt)
  }

  /** Starts to replay the recent releases in the background. */
  handleFailover(isPartial: boolean): void {
    // The last release may have gone to a healthy shard, long after another one was lost.
    if (isPartial) this.#lagMs = MAX_AGE_MS
    const intervalMs = isPartial ? PARTIAL_REPLAY_INTERVAL_MS : 0
    const dueInMs = msBetween(this.#timing.clock.now(), addMs(this.#replayedAt, intervalMs))
    this.#timer ??= this.#timing.timeouts.scheduleAfter(Math.max(REPLAY_DELAY_MS, dueInMs), () => {
      this.#addRecentToPending()
      if (!this.#isReplaying) void this.#replayUntilConfirmed()
    })
  }

  /** Sends what is left to replay at once, because the process may be about to exit. */
  async flush(): Promise<void> {
    if (this.#timer) this.#addRecentToPending()
    await this.#send([...this.#pending.values()])
  }

  #addRecentToPending(): void {
    this.#timer?.cancel()
    this.#timer = undefined
    this.#replayedAt = this.#timing.clock.now()
    const oldestAt = addMs(this.#replayedAt, -MAX_AGE_MS)
    // The newest release is the most likely to be lost.
    for (const release of this.#recent.read(this.#lagMs)) {
      const { ownerToken } = release.command.ref
      const isDue = release.confirmedAt > oldestAt && !this.#pending.has(ownerToken)
      if (isDue && this.#pending.size < MAX_RELEASES) this.#pending.set(ownerToken, release)
    }
  }

  async #replayUntilConfirmed(): Promise<void> {
    this.#isReplaying = true
    for (let retryCount = 0; this.#pending.size > 0;) {
      const failure = await this.#send([...this.#pending.values()].slice(0, BATCH_SIZE))
      if (!failure) continue
      const delayMs = withJitter(getBackoffMs(retryCount++), this.#timing.runtime.random())
      this.#log.retry(`the replay of ${formatCount(this.#pending.size, 'release')}`, delayMs)
      await this.#dispatcher.recovery.sleep({ ...failure, delayMs })
    }
    this.#isReplaying = false
  }

  /** Returns one of the failures, if there are any. Failed releases move to the back. */
  async #send(releases: readonly ConfirmedRelease[]): Promise<Failure | undefined> {
    const failures = await Promise.all(releases.map((release) => this.#sendOne(release)))
    return failures.find((failure) => failure !== undefined)
  }

  async #sendOne(release: ConfirmedRelease): Promise<Failure | undefined> {
    const { ref, retainMs } = release.command
    const now = this.#timing.clock.now()
    if (now >= release.expiresAt) return void this.#pending.delete(ref.ownerToken)
    const remainingMs = Math.max(0, retainMs - msBetween(release.confirmedAt, now))
    const command = { ...release.command, retainMs: remainingMs }
    const outcome = await this.#dispatcher.sendInBackground(command)
    this.#pending.delete(ref.ownerToken)
    if (outcome.status === 'fulfilled') {
      // The release had been lost. This one is a new write, which the next failover could lose too.
      if (outcome.value) this.record(command, release.expiresAt)
      return undefined
    }
    if (isPermanentError(outcome.reason, true)) return undefined
    this.#pending.set(ref.ownerToken, release)
    return { name: ref.name, cause: outcome.reason }
  }
}
