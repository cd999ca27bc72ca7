/**
 * Decides whether a job runs now. A job is a mutex, which keeps its runs from overlapping, and a
 * short log of its attempts, which keeps an occurrence from running again. An attempt takes these
 * steps:
 *
 * 1. Read the log, and skip if the occurrence is done or the job is paused. Checking only under
 *    the lock would make concurrent callers report a run that does not exist.
 * 2. Acquire the lock, and read the log again, because another run may have just ended.
 * 3. Record the attempt, so that it counts even if it crashes the process.
 * 4. Run the function, and check that the lock is still held (`attempt.ts`).
 * 5. Record the outcome, and only then release the lock.
 *
 * These seven commands take one round trip each. None can share the previous one's, because each
 * depends on its result, and a server may keep the lock and the log on different shards.
 *
 * The time comes from the server. By their own clocks, the fastest replica would always win.
 */

import type { ClientServices } from '../core/client-services.ts'
import { isHeldByEnclosingCode } from '../core/deadlock-detector.ts'
import { FAIL_FAST, type RetryLimit } from '../core/dispatch/retrier.ts'
import type { LeaseHandle } from '../core/lease/lease-handle.ts'
import { EXCLUSIVE_LOCK_TYPE } from '../core/request/lock-types.ts'
import { type ResolvedOptions, resolveOptions } from '../core/request/options.ts'
import type { Participant } from '../core/request/owner-info.ts'
import { toStoredError } from '../core/request/stored-error.ts'
import { isTimeout } from '../errors/backoff.ts'
import { getErrorCode, getErrorMessage, isLockBusyError } from '../errors/error-info.ts'
import { HoldfastError, LockBusyError, UnavailableError } from '../errors/errors.ts'
import { acquireWithEnclosingLocks } from '../primitives/acquire-in-context.ts'
import type { LockClientDependencies } from '../primitives/lockable.ts'
import { addMs, DISTANT_PAST, msBetween, type TimeoutInstant } from '../runtime/instant.ts'
import { onAbort } from '../util/abort.ts'
import { checkOptionalBoolean } from '../validation/validate.ts'
import { ActiveAttempt } from './attempt.ts'
import {
  type Calendar,
  createCachedCalendar,
  type Period,
  resolveSchedule,
  type Schedule,
} from './cron.ts'
import {
  type JobState,
  MAX_CLOCK_SKEW_MS,
  moveDueAt,
  selectObsolete,
  summarize,
} from './history.ts'
import { KnownRecords } from './known-records.ts'
import { JobLog, type NewRecord } from './log.ts'
import {
  type Attempt,
  type AttemptRecord,
  type Entry,
  findLatest,
  getOriginalAt,
  getRecordTtlMs,
  hasSchedule,
  type LogSnapshot,
  type RetryLimits,
  toJobAttempt,
  toJobOperation,
} from './records.ts'
import { type Expectations, JobReporter, type JobWarner } from './reporter.ts'
import { countFreeShutdowns } from './retries.ts'
import type { Slot } from './slots.ts'
import { type JobLockMetadata, readHolder, toJobRun } from './status.ts'
import type { JobOptions, JobSkip } from './types.ts'

/** An external trigger that is this early waits for its occurrence, instead of skipping. */
const MAX_EARLY_MS = 5000
/** Limits `MAX_EARLY_MS` for short periods. */
const MAX_EARLY_SHARE = 0.1
/** Bounds the size of a record. Further triggers, which are concurrent ones, get the next attempt. */
const MAX_SERVED_TRIGGERS = 20
const OPTION_NAMES: ReadonlySet<string> = new Set([
  'cron',
  'timeZone',
  'storeErrorMessage',
  'ttl',
  'margin',
  'maxHold',
  'label',
])

/** What a caller requires of an attempt. */
export interface AttemptRules extends Expectations {
  /** Returns the occurrence for which an attempt is due. The current one goes before a rerun. */
  readonly selectDue: (state: JobState) => number | undefined
}

/** `run` starts an attempt if an operator wants one, or if the job is neither done nor paused. */
const RUN_RULES: AttemptRules = {
  selectDue: ({ isTriggered, success, pause, period, rerunAt }) =>
    isTriggered || !(success ?? pause) ? period.start : rerunAt,
}

/** When a call stops waiting for the lock or the server. */
interface WaitLimit {
  readonly deadline: TimeoutInstant
  readonly signal: AbortSignal | undefined
  readonly retry: RetryLimit
  readonly slot?: Slot | undefined
}

/** For the scheduler, which has a loop of its own. */
const NO_WAIT: WaitLimit = { deadline: DISTANT_PAST, signal: undefined, retry: FAIL_FAST }

/** The library and the CLI share this class. */
export class JobCoordinator {
  readonly name: string
  readonly calendar: Calendar
  readonly reporter: JobReporter
  readonly #dependencies: LockClientDependencies
  readonly #client: ClientServices
  readonly #request: ResolvedOptions
  readonly #schedule: Schedule
  readonly #storesErrorMessage: boolean
  readonly #log: JobLog
  readonly #known: KnownRecords
  /** The server's time minus the monotonic clock, as of the last read. */
  #serverOffsetMs: number | undefined
  #stopping = new AbortController()

  /** @throws `TypeError` or `RangeError` if an argument is invalid. */
  constructor(
    dependencies: LockClientDependencies,
    name: string,
    options: JobOptions,
    warn: JobWarner,
  ) {
    const defaults = {
      ...dependencies.defaults,
      waitMs: 0,
      maxWaiters: Infinity,
      maxHoldMs: Infinity,
    }
    this.#request = resolveOptions(name, EXCLUSIVE_LOCK_TYPE, options, defaults, OPTION_NAMES)
    const { storeErrorMessage = false } = options
    checkOptionalBoolean(storeErrorMessage, 'storeErrorMessage')
    this.#schedule = resolveSchedule(options)
    this.calendar = createCachedCalendar(this.#schedule)
    this.name = name
    this.#dependencies = dependencies
    this.#client = dependencies.client
    this.#storesErrorMessage = storeErrorMessage
    this.#log = new JobLog(dependencies, name)
    this.#known = KnownRecords.of(dependencies.client)
    this.reporter = new JobReporter(dependencies.client, this, warn)
  }

  get logQueueName(): string {
    return this.#log.queueName
  }

  // External triggers

  /**
   * Starts an attempt at the latest occurrence, unless that is running, done or paused. See `Job.run` for
   * the errors.
   *
   * @param waitMs - If not set, the call does not wait for another run, but outlasts a short outage.
   * @param signal - Cancels the wait.
   * @param slot - Is granted if an attempt starts. The caller must release it.
   */
  async beginAttempt(
    waitMs: number | undefined,
    signal?: AbortSignal,
    slot?: Slot,
  ): Promise<ActiveAttempt | JobSkip> {
    let outcome: ActiveAttempt | JobSkip | undefined
    try {
      const deadline = addMs(this.#client.timing.timeouts.now(), waitMs ?? 0)
      const until = waitMs === undefined ? undefined : deadline
      const retry = { until, signal: signal ?? this.#stopping.signal }
      return (outcome = await this.#beginOrSkip({ deadline, signal, retry, slot }))
    } finally {
      if (outcome?.status !== 'active') this.reporter.emit('skipped')
    }
  }

  /** Makes the calls in progress fail fast in an outage, and while they wait for a slot. */
  stopRetrying(): void {
    this.#stopping.abort()
    this.#stopping = new AbortController()
  }

  async #beginOrSkip(limit: WaitLimit): Promise<ActiveAttempt | JobSkip> {
    let state = await this.#readAfterImminentOccurrence(limit)
    while (RUN_RULES.selectDue(state) !== undefined) {
      const lease = await this.#acquireWithin(state, limit)
      // The slot comes second, so that a call which skips or waits for the lock takes none.
      if (lease && limit.slot?.request() === false) {
        await lease.release()
        await this.#waitForSlot(limit.slot, limit.retry.signal)
        state = await this.read(limit)
        continue
      }
      if (lease) {
        const outcome = await this.#beginIfDue(lease, limit, RUN_RULES)
        if (outcome instanceof ActiveAttempt) return outcome
        state = outcome
        continue
      }
      // Read the holder first. If its run ends in between, the second read finds the record.
      const holder = await this.readHolder(state, limit)
      state = await this.read(limit)
      if (holder && RUN_RULES.selectDue(state) !== undefined) return this.#skipBehind(holder, state)
    }
    const { pause, success, period } = state
    return pause
      ? { status: 'paused', ...toJobOperation(pause), ...toDates(period) }
      : { status: 'done', ...toJobAttempt(success!), ...toDates(period) }
  }

  async #waitForSlot(slot: Slot, signal: AbortSignal | undefined): Promise<void> {
    const { promise, resolve } = Promise.withResolvers<void>()
    slot.onGrant = resolve
    const stopListening = signal && onAbort(signal, () => resolve())
    if (!slot.request() && !signal?.aborted) await promise
    stopListening?.()
    if (signal?.aborted)
      throw new HoldfastError(
        'STOPPED',
        this.name,
        `"${this.name}" was stopped while it waited for its turn under jobConcurrency`,
      )
  }

  /** A trigger fires by this machine's clock, which may be a little ahead of the server's. */
  async #readAfterImminentOccurrence(limit: WaitLimit): Promise<JobState> {
    const { shutdown, timing } = this.#client
    let state = await this.read(limit)
    const { start, end } = state.period
    const maxEarlyMs = Math.min(MAX_EARLY_MS, MAX_EARLY_SHARE * (end - start))
    // Checked after each read, because the server's clock may be set back during the wait.
    const isImminent = ({ now, period }: JobState): boolean => {
      const leadMs = timing.runtime.wallMs() - now
      const triggeredAt = now + (leadMs > 0 && leadMs <= MAX_CLOCK_SKEW_MS ? leadMs : 0)
      return period.end === end && end - triggeredAt <= maxEarlyMs
    }
    for (let waitedMs = 0; isImminent(state) && waitedMs <= MAX_CLOCK_SKEW_MS;) {
      const sleepMs = Math.min(end - state.now, MAX_EARLY_MS)
      const cleanUps: (() => void)[] = []
      await timing.sleep(sleepMs, (wake) => {
        cleanUps.push(shutdown.register({ handleClose: wake }))
        if (limit.signal) cleanUps.push(onAbort(limit.signal, wake))
      })
      for (const cleanUp of cleanUps) cleanUp()
      waitedMs += sleepMs
      state = await this.read(limit)
    }
    return state
  }

  #skipBehind(holder: Participant, { now, period }: JobState): JobSkip {
    // If `holdfast run NAME --cron @daily` starts a program that skips the job NAME and exits with
    // 0, the occurrence would count as done without a run.
    if (isHeldByEnclosingCode(this.name, holder))
      throw new LockBusyError(this.name, {
        holder: String(holder.owner),
        selfDeadlock: 'This job runs under that lock. Acquire the lock only once.',
      })
    const run = toJobRun(holder, now, period.end - period.start)
    return { status: 'running', ...run, ...toDates(period) }
  }

  // Attempts

  /**
   * Tries the lock, and starts an attempt if one is still due under it. Records a crash that it
   * finds there in any case.
   *
   * @returns `'busy'` if another caller has the lock.
   */
  async tryBeginAttempt(
    state: JobState,
    rules: AttemptRules,
  ): Promise<ActiveAttempt | 'busy' | 'not-due'> {
    const lease = await this.#acquire(state, 0)
    if (!lease) return 'busy'
    const outcome = await this.#beginIfDue(lease, NO_WAIT, rules)
    return outcome instanceof ActiveAttempt ? outcome : 'not-due'
  }

  /** Returns the holder of the job's lock, and reports it if its run is overdue. */
  async readHolder(
    { now, period }: JobState,
    limit: WaitLimit = NO_WAIT,
  ): Promise<Participant | undefined> {
    const holder = await this.#send(
      (retry) => readHolder(this.#dependencies, this.name, retry),
      limit,
    )
    if (holder && toJobRun(holder, now, period.end - period.start).isOverdue)
      this.reporter.reportOverdue({
        fencingToken: holder.fencingToken,
        owner: String(holder.owner),
        runningMs: holder.heldMs ?? 0,
        maxHoldMs: holder.owner.maxHoldMs,
      })
    return holder
  }

  /**
   * Tries the lock before it waits. What the reads of the log have left of `wait` may be shorter
   * than a round trip, and that must not cost the run if the lock is free.
   */
  async #acquireWithin(state: JobState, limit: WaitLimit): Promise<LeaseHandle | undefined> {
    const { timing, limits } = this.#client
    const { until = addMs(timing.timeouts.now(), limits.requestTimeoutMs), signal } = limit.retry
    try {
      const lease = await this.#acquire(state, 0, limit.signal)
      if (lease) return lease
    } catch (error) {
      const remainingMs = msBetween(timing.timeouts.now(), until)
      if (getErrorCode(error) !== 'UNAVAILABLE' || remainingMs <= 0) throw error
      // The failed try may hold the lock until its cancellation arrives. Another try would take it
      // for a run in progress, and skip the occurrence.
      return this.#acquire(state, remainingMs, signal).catch((thrown: unknown) => {
        limit.signal?.throwIfAborted()
        throw signal?.aborted ? error : thrown
      })
    }
    limit.slot?.release()
    const waitMs = msBetween(timing.timeouts.now(), limit.deadline)
    return waitMs > 0 ? this.#acquire(state, waitMs, limit.signal, true) : undefined
  }

  /** Returns `undefined` if the lock is busy. */
  async #acquire(
    { period }: JobState,
    waitMs: number,
    signal?: AbortSignal,
    wasRefused = false,
  ): Promise<LeaseHandle | undefined> {
    const request = { ...this.#request, waitMs, signal }
    const metadata: JobLockMetadata = { jobPeriodMs: period.end - period.start }
    // A grant that is held back would look like a run, and soon like an overdue one.
    const extras = { metadata, wasRefused, isUnordered: true }
    try {
      return await acquireWithEnclosingLocks(this.#client, request, [], extras)
    } catch (error) {
      if (isLockBusyError(error)) return undefined
      throw error
    }
  }

  /** Returns the state in which no attempt was due. Releases the lease unless one begins. */
  async #beginIfDue(
    lease: LeaseHandle,
    limit: WaitLimit,
    rules: AttemptRules,
  ): Promise<ActiveAttempt | JobState> {
    let state: JobState
    try {
      state = await this.read(limit)
      // An attempt records its outcome under the lock, so this one has crashed or lost its lease.
      if (state.unfinished && !lease.loss) {
        await this.#recordCrash(state.unfinished, state, limit)
        state = await this.read(limit)
      }
      // The record of an attempt hides the gap before it, so this is the last chance to report one.
      this.reporter.reportIfMissed(state, rules)
      const scheduledAt = rules.selectDue(state)
      if (scheduledAt !== undefined) {
        const attempt = planAttempt(lease, state, scheduledAt, rules.retryLimits)
        return await this.#begin(lease, state, limit, attempt)
      }
    } catch (error) {
      void lease.release()
      throw error
    }
    await lease.release()
    return state
  }

  async #begin(
    lease: LeaseHandle,
    state: JobState,
    limit: WaitLimit,
    attempt: Attempt,
  ): Promise<ActiveAttempt> {
    const { reporter } = this
    const { period } = state
    const start = this.#createRecord({ type: 'started', ...attempt })
    throwIfLost(lease)
    try {
      await this.#send((retry) => this.#log.append(start, retry), limit)
      throwIfLost(lease)
    } catch (error) {
      // The function has not started, so this must neither use up an attempt nor look like a crash.
      this.#log.retract(start.stored)
      throw error
    }
    reporter.update({ dueAt: attempt.dueAt })
    reporter.watchForOverdue(lease, period, this.#request.maxHoldMs)
    reporter.emit('started')
    const finish = (outcome: Entry & Attempt) => ({
      record: this.#createRecord(outcome),
      discardObsolete: () => this.#log.discard([...selectObsolete(state, outcome), start.stored]),
    })
    return new ActiveAttempt(this.#client, this.#log, lease, attempt, {
      prepareSuccess: () => finish({ type: 'succeeded', ...attempt }),
      prepareFailure: (thrown, interruption) => {
        const error = toStoredError(thrown, this.#storesErrorMessage)
        return finish({ type: 'failed', ...attempt, error: { ...error, ...interruption } })
      },
      onSucceeded: (record) => {
        if (!attempt.isRerun) {
          this.#known.recordOwnSuccess(this.logQueueName, record, state)
          reporter.update({ lastSuccessAt: record.stored.at, dueAt: period.end })
        }
        reporter.emit('succeeded')
      },
      onFailed: () => reporter.emit('failed'),
    })
  }

  async #recordCrash(crashed: AttemptRecord, state: JobState, limit: WaitLimit): Promise<void> {
    // The record gets this schedule, for which nothing is due because of another one's crash.
    const isSameSchedule = hasSchedule(crashed, this.#schedule)
    const dueAt = Math.min(state.dueAt, isSameSchedule ? crashed.dueAt : Infinity)
    const { owner, writtenAt: _, elapsedTtlMs: __, position: ___, ...attempt } = crashed
    const failure = { ...attempt, type: 'failed', dueAt } as const
    const record = { ...this.#createRecord(failure), owner: { label: undefined, ...owner } }
    await this.#send((retry) => this.#log.append(record, retry), limit)
    this.#log.discard(selectObsolete(state, failure))
    this.reporter.reportCrash(crashed)
  }

  // The log

  /**
   * Reads the state of the job. It first writes back what the server has lost. If the log has
   * another schedule or none, it records this one.
   */
  async read(limit: WaitLimit = NO_WAIT): Promise<JobState> {
    const readLog = (retry: RetryLimit): Promise<LogSnapshot> => this.#log.readConsistently(retry)
    const known = this.#known.get(this.logQueueName)
    let snapshot = await this.#send(readLog, limit)
    // The same ID lets any number of replicas write one record. But a repeated `pauseJob` may have
    // left a tombstone for it, and have lost its own record.
    for (const hasNewId of [false, true]) {
      const readAt = snapshot.isServerTime ? snapshot.now : this.now
      const lost = this.#known.findLost(this.logQueueName, known, snapshot.records, readAt)
      if (lost.length === 0) break
      for (const record of lost)
        await this.#send((retry) => this.#log.restore(record, hasNewId, retry), limit)
      snapshot = await this.#send(readLog, limit)
    }
    const latest = findLatest(snapshot.records)
    if (!hasSchedule(latest, this.#schedule)) {
      const dueAt = latest && moveDueAt(latest, this.#schedule, snapshot.now)
      const definition = this.#createRecord({ type: 'defined', dueAt })
      await this.#send((retry) => this.#log.append(definition, retry), limit)
      this.#log.discard(snapshot.records.filter(({ type }) => type === 'defined'))
      // An empty queue has no snapshot, so only this read may tell the server's time.
      snapshot = await this.#send(readLog, limit)
    }
    const { records, now, isServerTime } = snapshot
    // The log was lost in between, and this machine's clock must not stand in.
    if (records.length === 0)
      throw new UnavailableError(this.name, `"${this.name}": its log was removed`)
    const { runtime } = this.#client.timing
    this.#serverOffsetMs = isServerTime ? now - runtime.monotonicMs() : undefined
    if (!isServerTime) this.reporter.warnOfClockSkew(snapshot)
    const history = summarize(snapshot, this.#schedule, this.calendar)
    const { lastSuccess, dueAt, pause } = history
    this.reporter.update({ lastSuccessAt: lastSuccess?.at, dueAt, pausedAt: pause?.at })
    const state = { ...snapshot, ...history }
    this.#known.recordRead(this.logQueueName, known, state, () =>
      getRecordTtlMs(this.calendar, now),
    )
    return state
  }

  /** Records the schedule for a call of `Admin`, which outlasts a short outage. */
  async register(): Promise<void> {
    await this.read({ ...NO_WAIT, retry: {} })
  }

  #createRecord(entry: Entry): NewRecord {
    const at = this.now
    return {
      stored: { ...entry, ...this.#schedule, id: this.#client.timing.runtime.token(), at },
      ttlMs: getRecordTtlMs(this.calendar, at),
      owner: { label: this.#request.label },
    }
  }

  /** Sends one command within the limits of a call, and names the job in the error of an outage. */
  async #send<T>(
    send: (retry: RetryLimit) => Promise<T>,
    { retry, signal }: WaitLimit,
  ): Promise<T> {
    signal?.throwIfAborted()
    try {
      return await send(retry)
    } catch (cause) {
      signal?.throwIfAborted()
      if (getErrorCode(cause) !== 'UNAVAILABLE' || isTimeout(cause)) throw cause
      const message = `"${this.name}": the server (${this.#client.backend.kind}) is unavailable: ${getErrorMessage(cause)}`
      throw new UnavailableError(this.name, message, { cause })
    }
  }

  /** The server's time, as far as it is known. */
  get now(): number {
    const { runtime } = this.#client.timing
    const offsetMs = this.#serverOffsetMs
    return Math.floor(offsetMs === undefined ? runtime.wallMs() : runtime.monotonicMs() + offsetMs)
  }
}

function planAttempt(
  lease: LeaseHandle,
  state: JobState,
  scheduledAt: number,
  retryLimits: RetryLimits | undefined,
): Attempt {
  const previous = state.attempts.findLast((each) => each.scheduledAt === scheduledAt)
  const triggers = state.triggers.filter((trigger) => trigger.scheduledAt === scheduledAt)
  const triggerIds = triggers.slice(0, MAX_SERVED_TRIGGERS).map(({ record }) => record.id)
  // An operator may have named the occurrence by its time in another zone.
  const named = triggers.map(({ record }) => record).find((record) => record.type === 'rerun')
  const originalAt = getOriginalAt(previous ?? named ?? { scheduledAt })
  const isRerun = scheduledAt < state.period.start
  // A started replica also retries an attempt of `run`.
  const limits = retryLimits ?? previous?.retryLimits
  return {
    runId: String(lease.fencingToken),
    scheduledAt,
    originalAt: originalAt === scheduledAt ? undefined : originalAt,
    attempt: (previous?.attempt ?? 0) + 1,
    shutdowns: (previous && countFreeShutdowns(previous, limits)) || undefined,
    startedAt: state.now,
    dueAt: state.success || isRerun ? state.dueAt : Math.min(state.dueAt, scheduledAt),
    triggerIds: triggerIds.length > 0 ? triggerIds : previous?.triggerIds && [],
    isRerun: isRerun || undefined,
    removalId: state.removal?.id ?? previous?.removalId,
    retryLimits: limits,
  }
}

/** The function has not started, so a closed client must not be reported as a lost lease. */
function throwIfLost({ loss }: LeaseHandle): void {
  if (loss) throw loss.reason === 'closed' ? loss.cause : loss
}

function toDates({ start, end }: Period): { readonly scheduledAt: Date; readonly dueAt: Date } {
  return { scheduledAt: new Date(start), dueAt: new Date(end) }
}
