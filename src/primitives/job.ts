/**
 * Scheduled jobs. A job is a mutex, which keeps its runs from overlapping, and a record of its last
 * success, which keeps a period from running again. One call takes these steps:
 *
 * 1. Read the record, and skip if the period is done. Checking only under the lock would make
 *    concurrent callers report a run that does not exist.
 * 2. Acquire the lock, and read the record again, because another run may have just ended.
 * 3. Run the function.
 * 4. If it succeeded, write the new record, remove the older ones, and only then release the lock.
 *
 * A record is a shared, detached request in the queue `job:NAME`, so backends need no extra command.
 * It stores when the run started, which stays meaningful if `every` changes. graphile-worker's
 * `last_execution` is the closest precedent.
 */
import { channel } from 'node:diagnostics_channel'
import { inspectQueue, listQueues, toParticipant } from '../admin/inspect.ts'
import type { LockRequest, QueueSnapshot, RequestRef } from '../contract.ts'
import { MAX_CAPACITY } from '../contract.ts'
import type { Client } from '../core/client.ts'
import type { Lease, LeaseHandle } from '../core/lease/lease.ts'
import type { LeaseOptions, ResolvedOptions } from '../core/request/options.ts'
import { EXCLUSIVE_LOCK_TYPE, formatQueueName, resolveOptions } from '../core/request/options.ts'
import type { OwnerInfo, Participant } from '../core/request/owner-info.ts'
import { decodeOwnerInfo } from '../core/request/owner-info.ts'
import {
  ClockSkewError,
  ClosedError,
  LeaseLostError,
  LockHeldError,
  ReleaseRequestedError,
  UnavailableError,
} from '../errors.ts'
import { isHeldByEnclosingCode } from '../observability/deadlock-detector.ts'
import type { TimeoutInstant } from '../runtime/instant.ts'
import { addMs, msBetween } from '../runtime/instant.ts'
import { waitForPendingSignals } from '../runtime/pending-signals.ts'
import { realRuntime } from '../runtime/runtime.ts'
import {
  getBackoffMs,
  isPermanentError,
  isServerError,
  isTimeout,
  withJitter,
} from '../util/backoff.ts'
import type { Calendar, Period, PeriodLength } from '../util/calendar.ts'
import { createCalendar } from '../util/calendar.ts'
import type { Duration } from '../util/duration.ts'
import { getErrorCode, getErrorMessage, isLockBusyError } from '../util/error-info.ts'
import { formatElapsed } from '../util/format.ts'
import { DAY_MS } from '../util/time-units.ts'
import { checkFunction, checkName } from '../util/validate.ts'
import type { Log } from '../util/log.ts'
import { acquireWithEnclosingLocks } from './acquire-in-context.ts'
import type { LockClientDependencies } from './lockable.ts'
import { isCausedByAbort, runAndRelease } from './lockable.ts'

/**
 * A call this close to the end of a period belongs to the next one, because timers can fire early.
 * It is not a whole number of seconds, at which schedulers fire.
 */
const MAX_EARLY_MS = 2500
/** Limits `MAX_EARLY_MS` for short periods. */
const MAX_EARLY_SHARE = 0.1
/** A run is overdue just before it has taken a whole period, so that the next call reports it. */
const OVERDUE_SHARE = 0.9
/** How far another replica's clock may be ahead. The default of Kerberos. */
const MAX_CLOCK_SKEW_MS = 5 * 60_000
/** A record outlives two periods by this much, so that operators can see it after an outage. */
const RECORD_RETENTION_MS = 7 * DAY_MS
const RECORD_QUEUE_PREFIX = 'job:'
const OPTION_NAMES: ReadonlySet<string> = new Set([
  'every',
  'timeZone',
  'wait',
  'ttl',
  'margin',
  'maxHold',
  'label',
])

/**
 * Options for `locks.job()`. A run that exceeds `maxHold` is aborted, and its lock is freed one
 * `margin` later.
 */
export interface JobOptions extends LeaseOptions {
  /**
   * The length of the job's periods, which are aligned to the calendar: a duration that divides a
   * day, such as `'15m'` or `'1d'`, a week from Monday (`'1w'`), or a month (`'1mo'`).
   */
  readonly every: PeriodLength
  /**
   * The IANA time zone in which days, weeks and months start, such as `'Europe/Berlin'`. Not
   * allowed for periods shorter than a day, which are aligned to UTC. The host's time zone is never
   * used, because replicas may differ.
   *
   * @defaultValue `'UTC'`
   */
  readonly timeZone?: string | undefined
  /**
   * How long a call waits for a run in progress, in order to take over if that run fails or belongs
   * to an earlier period. It also covers server outages. Numbers are milliseconds. The `wait` of
   * `connect()` does not apply.
   *
   * @defaultValue `0`
   */
  readonly wait?: Duration | undefined
}

/** The argument of a job's function. */
export interface JobContext {
  /** The period of this run. `period.start` can serve as an idempotency key. */
  readonly period: Period
  /**
   * Aborts if the lease is lost, `maxHold` has elapsed, the client is closed, or an operator has
   * requested a release. The run then does not count as a success, even if the function returns.
   */
  readonly signal: AbortSignal
  /** The lease on the job's lock, with its fencing token. Do not release it. */
  readonly lease: Lease
}

/** A run that is in progress. */
export interface JobRun {
  /** The process that holds the job's lock. */
  readonly owner: Partial<OwnerInfo>
  /** When it acquired the lock. */
  readonly startedAt: Date
  /** Whether it has been running for 90% of a period or longer, which suggests that it hangs. */
  readonly isOverdue: boolean
}

/** The record of a successful run. Its times are from the clock of its process. */
export interface JobSuccess {
  /** The period for which it ran. */
  readonly period: Period
  /** The process that ran it. */
  readonly owner: Partial<OwnerInfo>
  /** When the run started, or the start of its period if it was slightly early. */
  readonly startedAt: Date
  /** When the function returned. */
  readonly finishedAt: Date
}

/**
 * The result of a call that did not run the function. `period` is the period of the call.
 *
 * - `'running'`: another call holds the job's lock.
 * - `'done'`: the job has already succeeded in this period.
 */
export type JobSkip =
  | ({ readonly status: 'running'; readonly period: Period } & JobRun)
  | ({ readonly status: 'done' } & JobSuccess)

/**
 * The result of {@link Job.run}: `'ran'` with the `value` of the function, or the reason for
 * skipping it.
 */
export type JobResult<T> =
  | { readonly status: 'ran'; readonly period: Period; readonly value: T }
  | JobSkip

/** A function that succeeds at most once per period, and never overlaps, across all replicas. */
export interface Job<T> {
  /**
   * Runs the function, unless the job is running or has succeeded in the current period. A run that
   * throws, crashes or is interrupted does not count, so the next call runs the function again.
   *
   * @returns What happened. See {@link JobResult}.
   * @throws Any error thrown by the function.
   * @throws `LeaseLostError` if the lease may have been lost before the function returned.
   * @throws `ClosedError` if the client was closed before the function returned, or up to 50 ms
   *   later, because a termination signal can end a subprocess before it reaches this process.
   * @throws `ReleaseRequestedError` if a release was requested before the function returned.
   * @throws `ClockSkewError` if the recorded success is from a future period.
   * @throws `LockHeldError` if the calling code or its parent process holds the job's lock.
   * @throws `UnavailableError` if the server did not respond in time.
   * @throws `BackendError` if the server reported an error, such as `PERMISSION_DENIED`.
   */
  readonly run: () => Promise<JobResult<T>>
  /**
   * Like {@link run}, as a callback for a scheduler. Problems with the lock become the warnings
   * `HOLDFAST_JOB_SKIPPED`, `HOLDFAST_JOB_INTERRUPTED` and `HOLDFAST_LEASE_LOST`, so that an outage
   * cannot crash the process from a timer.
   *
   * @throws Any error thrown by the function, unless it is a response to the aborted signal.
   */
  readonly tick: () => Promise<void>
  /**
   * Waits until no call of {@link run} or {@link tick} on this object is in progress. For a graceful
   * shutdown, stop the scheduler and await this before `locks.close()`, which would interrupt a run.
   * The job's own function must not await it.
   *
   * @returns A promise that never rejects.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * const report = locks.job('report', { every: '1d' }, () => console.log('reporting'))
   * const timer = setInterval(report.tick, 600_000)
   * process.once('SIGTERM', async () => {
   *   clearInterval(timer)
   *   await report.waitUntilIdle()
   *   await locks.close()
   * })
   * ```
   */
  readonly waitUntilIdle: () => Promise<void>
}

/** The state of a job on the server. It may already be stale, so use it for monitoring only. */
export interface JobStatus {
  /** The job's name, without the client's prefix. */
  readonly name: string
  /** The latest success. It is kept for two periods plus a week. */
  readonly lastSuccess: JobSuccess | undefined
  /** The run in progress, if there is one. */
  readonly currentRun: JobRun | undefined
}

/** The payload of the `holdfast:job` channel of `node:diagnostics_channel`. */
export interface JobEvent {
  /** The job's name, which is also the name of its lock, without the client's prefix. */
  readonly lockName: string
  /**
   * What happened in this process. `'skipped'` includes calls that fail in an outage, and a run
   * that fails has no event after `'started'`. `'overdue'` is emitted at most once per run and
   * period, by the process that runs the job and by those that skip it.
   */
  readonly type: 'started' | 'succeeded' | 'skipped' | 'overdue'
  /** When the latest success of any replica finished, as far as this process knows. */
  readonly lastSuccessAt: Date | undefined
}

/** The fields that jobs add to the metadata of a request. Times are Unix milliseconds. */
interface JobMetadata {
  /** In the request for a job's lock: the length of the period. */
  readonly jobPeriodMs?: number
  /** In a record. */
  readonly jobSuccess?: Readonly<Record<'start' | 'end' | 'startedAt' | 'finishedAt', number>>
}

/** When a job's function or command ended, and whether its lease had been lost by then. */
interface RunEnd {
  /** Unix milliseconds. */
  readonly finishedAt: number
  readonly wasLost: boolean
  /** A renewal that asks the server whether the lock was removed during the run. Never rejects. */
  readonly confirmation: Promise<void>
}

/** The right to run a job for one period. The caller must release its lease. */
export interface JobClaim {
  readonly status: 'claimed'
  readonly lease: LeaseHandle
  readonly period: Period
  /** Call this as soon as the work has ended. A later expiry does not invalidate the run. */
  captureEnd(): RunEnd
  /**
   * Records the run as a success, and retries for one TTL at most.
   *
   * @returns A message for the operator if the server has not confirmed the record.
   * @throws `LeaseLostError` if the lease may have ended before `end`. Nothing is recorded then.
   */
  recordSuccess(end: RunEnd): Promise<string | undefined>
}

const jobChannel = channel('holdfast:job')

/** Implements `Locks.job`. */
export function createJob<T>(
  scope: LockClientDependencies,
  name: string,
  options: JobOptions,
  fn: (context: JobContext) => T | Promise<T>,
): Job<T> {
  checkFunction(fn, 'a job')
  const coordinator = new JobCoordinator(scope, name, options, (message) =>
    scope.client.log.warn('JOB_OVERDUE', message),
  )
  const callsInProgress = new Set<Promise<unknown>>()
  const begin = (onClaimed?: (lease: Lease) => void): Promise<JobResult<T>> => {
    const call = coordinator.claim().then((claim) => {
      if (claim.status !== 'claimed') return claim
      onClaimed?.(claim.lease)
      return runClaimed(scope.client, claim, fn)
    })
    callsInProgress.add(call)
    return call.finally(() => callsInProgress.delete(call))
  }
  return {
    run: () => begin(),
    async waitUntilIdle() {
      while (callsInProgress.size > 0) await Promise.allSettled(callsInProgress)
    },
    async tick() {
      let lease: Lease | undefined
      try {
        await begin((claimed) => (lease = claimed))
      } catch (error) {
        if (lease) warnOfInterruptionOrThrow(scope.client.log, lease, error)
        else warnOfSkip(scope.client.log, name, error)
      }
    },
  }
}

async function runClaimed<T>(
  client: Client,
  claim: JobClaim,
  fn: (context: JobContext) => T | Promise<T>,
): Promise<JobResult<T>> {
  const { lease, period } = claim
  const stopWatchingExit = lease.addInternalListener('exiting', () =>
    client.log.warn('JOB_INTERRUPTED', describeInterruption(lease.name, 'the process is exiting')),
  )
  const stopWatchingRequests = lease.on('release-requested', (requester) =>
    lease.interrupt(new ReleaseRequestedError(lease.name, requester)),
  )
  let returned: { readonly result: T } | undefined
  let result: JobResult<T> | undefined
  let finishing: Promise<JobResult<T>> | undefined
  const finish = async (value: T): Promise<JobResult<T>> => {
    const end = claim.captureEnd()
    await throwIfShuttingDown(client, lease)
    result = { status: 'ran', period, value }
    // Without this, a shutdown during a server restart would let another replica repeat the run.
    client.shutdown.extendGracePeriod(Promise.allSettled([running]))
    const problem = await claim.recordSuccess(end)
    // Synchronous, because many programs call `process.exit` as soon as the job has ended.
    if (problem) client.log.warnSync('JOB_COMPLETION_UNCONFIRMED', problem)
    return result
  }
  const running = runAndRelease(client, lease, async () => {
    const value = await fn({ period, signal: lease.signal, lease })
    returned = { result: value }
    stopWatchingExit()
    stopWatchingRequests()
    // A function that was told to stop may have returned without finishing its work.
    lease.signal.throwIfAborted()
    lease.assertHeld()
    finishing = finish(value)
    return finishing
  })
  try {
    return await running
  } catch (error) {
    // With a short `grace`, a lost lease rejects `running` before the outcome is decided.
    if (finishing) await Promise.allSettled([finishing])
    // A lease that expired after the function had returned has still covered the whole run.
    if (result && !wasRemovedEarly(lease)) return result
    throw returned && error instanceof LeaseLostError ? error.withOutcome(returned) : error
  }
}

/**
 * Interrupts a run whose function may have returned only because a termination signal ended its
 * subprocess. An application that handles signals itself reports them by calling `close()`.
 */
async function throwIfShuttingDown(
  { shutdown, timing }: Client,
  lease: LeaseHandle,
): Promise<void> {
  // Simulated processes receive no signals.
  if (timing.runtime === realRuntime) {
    let unregister = (): void => {}
    const closed = new Promise((resolve) => {
      unregister = shutdown.register({ handleClose: resolve })
    })
    await Promise.race([waitForPendingSignals(), closed])
    unregister()
  }
  if (!shutdown.isTerminating && !shutdown.isClosed) return
  lease.interrupt(new ClosedError())
  throw lease.signal.reason
}

/** Whether the server has removed a lease before its deadline, at an unknown time. */
function wasRemovedEarly({ loss }: LeaseHandle): boolean {
  return loss?.reason === 'not-found' || loss?.reason === 'force-released'
}

/** Reports why a tick could not start the job. A closed client is not worth a warning. */
function warnOfSkip(log: Log, name: string, error: unknown): void {
  if (getErrorCode(error) === 'CLOSED') return
  const reason = getErrorMessage(error).replace(`"${name}": `, '')
  log.warn('JOB_SKIPPED', `"${name}" was skipped: ${reason}`)
}

/** Reports a run whose signal has aborted, and rethrows an error that the abort does not explain. */
function warnOfInterruptionOrThrow(log: Log, { name, signal }: Lease, error: unknown): void {
  if (!signal.aborted) throw error
  const cause =
    signal.reason instanceof ClosedError ? 'the client was closed' : 'its release was requested'
  if (!(signal.reason instanceof LeaseLostError))
    // Synchronous, because many programs call `process.exit` as soon as `close` has resolved.
    log.warnSync('JOB_INTERRUPTED', describeInterruption(name, cause))
  // `runAndRelease` has already warned if the thrown value cannot carry the loss.
  else if (Object.isExtensible(error)) log.warn('LEASE_LOST', getErrorMessage(signal.reason))
  if (!isCausedByAbort(error, signal)) throw error
}

function describeInterruption(name: string, cause: string): string {
  return `"${name}" was interrupted, because ${cause}; the next call runs it again.`
}

/** When a call stops waiting for the lock or the server. */
interface WaitLimit {
  readonly deadline: TimeoutInstant
  readonly signal: AbortSignal | undefined
}

/** What a caller has learned from one read of a job's records. */
interface PeriodCheck {
  readonly period: Period
  readonly records: readonly JobSuccess[]
  /** Set if the job has succeeded in `period`. */
  readonly skip: JobSkip | undefined
}

/** Decides whether a call runs a job, and records its success. The library and the CLI share it. */
export class JobCoordinator {
  readonly #client: Client
  readonly #request: ResolvedOptions
  readonly #recordQueue: string
  readonly #calendar: Calendar
  readonly #onOverdue: (message: string) => void
  #lastSuccessAt: Date | undefined
  /** The run and the period of the last call of `#onOverdue`. */
  #lastOverdueReport = ''

  /**
   * @param onOverdue - Receives a message about an overdue run, of this or another process.
   * @throws `TypeError` or `RangeError` if an argument is invalid.
   */
  constructor(
    scope: LockClientDependencies,
    name: string,
    options: JobOptions,
    onOverdue: (message: string) => void,
  ) {
    const defaults = { ...scope.defaults, waitMs: 0 }
    this.#request = resolveOptions(name, EXCLUSIVE_LOCK_TYPE, options, defaults, OPTION_NAMES)
    this.#calendar = createCalendar(options.every, options.timeZone)
    this.#client = scope.client
    this.#recordQueue = getRecordQueueName(scope, name)
    this.#onOverdue = onOverdue
  }

  /**
   * Acquires the job's lock if the current period still needs a run. See `Job.run` for the errors.
   *
   * @param signal - Cancels the wait for the lock.
   */
  async claim(signal?: AbortSignal): Promise<JobClaim | JobSkip> {
    const outcome = await this.#claimOrSkip(signal).catch((error: unknown) => {
      this.#emit('skipped')
      throw error
    })
    this.#emit(outcome.status === 'claimed' ? 'started' : 'skipped')
    return outcome
  }

  async #claimOrSkip(signal: AbortSignal | undefined): Promise<JobClaim | JobSkip> {
    const { timeouts } = this.#client.timing
    const limit = { signal, deadline: addMs(timeouts.now(), this.#request.waitMs) }
    let check = await this.#checkPeriod(limit)
    while (!check.skip) {
      const waitMs = Math.max(0, msBetween(timeouts.now(), limit.deadline))
      const lease = await this.#acquire({ ...this.#request, waitMs, signal }, check.period)
      if (lease) return this.#claimUnderLock(lease, limit)
      // Read the holder first. If its run ends in between, the second read finds the record.
      const holder = await readHolder(this.#client, this.#request.name, this.#request.queueName)
      check = await this.#checkPeriod(limit)
      if (holder && !check.skip) return this.#skipBehind(holder, check.period)
    }
    return check.skip
  }

  /** Returns `undefined` if the lock is busy. */
  async #acquire(request: ResolvedOptions, period: Period): Promise<LeaseHandle | undefined> {
    const metadata: JobMetadata = { jobPeriodMs: getLengthMs(period) }
    try {
      return await acquireWithEnclosingLocks(this.#client, request, [], metadata)
    } catch (error) {
      if (isLockBusyError(error)) return undefined
      throw error
    }
  }

  async #claimUnderLock(lease: LeaseHandle, limit: WaitLimit): Promise<JobClaim | JobSkip> {
    const checking = this.#checkPeriod(limit)
    const { period, records, skip } = await checking.catch((error: unknown) => {
      void lease.release()
      throw error
    })
    if (skip || lease.loss) await lease.release()
    if (skip) return skip
    // The function has not started, so a closed client must not be reported as a lost lease.
    if (lease.loss) throw lease.loss.reason === 'closed' ? lease.loss.cause : lease.loss
    const startedAt = Math.max(this.#now, period.start.getTime())
    this.#watchForOverdue(lease, period)
    const captureEnd = (): RunEnd => ({
      finishedAt: Math.max(this.#now, startedAt),
      wasLost: lease.loss !== undefined,
      // If the server does not reply, the local deadline has to suffice.
      confirmation: lease.renew().catch(() => {}),
    })
    const recordSuccess = async (end: RunEnd): Promise<string | undefined> => {
      const { finishedAt, wasLost, confirmation } = end
      if (wasLost) throw lease.loss
      await confirmation
      if (wasRemovedEarly(lease)) throw lease.loss
      const problem = await this.#writeRecord(lease, period, startedAt, finishedAt)
      if (problem) return problem
      this.#removeRecords(records)
      this.#lastSuccessAt = new Date(finishedAt)
      this.#emit('succeeded')
      return undefined
    }
    return { status: 'claimed', lease, period: copyPeriod(period), captureEnd, recordSuccess }
  }

  #skipBehind(holder: Participant, period: Period): JobSkip {
    const { name } = this.#request
    // If `holdfast run NAME --every 1d` starts a program that skips the job NAME and exits with 0,
    // the period would count as done without a run.
    if (isHeldByEnclosingCode(name, holder))
      throw new LockHeldError(
        name,
        String(holder.owner),
        'This job runs under that lock. Acquire the lock only once.',
      )
    const run = toJobRun(holder, this.#now, getLengthMs(period))
    if (run.isOverdue)
      this.#reportOverdue(holder.fencingToken, String(run.owner), holder.heldMs ?? 0)
    return { status: 'running', period, ...run }
  }

  /** @throws `ClockSkewError` if the last success would suppress later periods too. */
  async #checkPeriod(limit: WaitLimit): Promise<PeriodCheck> {
    const { name } = this.#request
    const records = await this.#readRecords(limit)
    const period = this.#getCurrentPeriod()
    const last = records.at(-1)
    if (!last || last.startedAt < period.start) {
      this.#lastSuccessAt = last?.finishedAt
      return { period, records, skip: undefined }
    }
    const aheadMs = last.startedAt.getTime() - this.#now
    if (last.startedAt >= period.end && aheadMs > MAX_CLOCK_SKEW_MS)
      throw new ClockSkewError(name, String(last.owner), aheadMs)
    this.#lastSuccessAt = last.finishedAt
    return { period, records, skip: { status: 'done', ...last, period } }
  }

  #getCurrentPeriod(): Period {
    const now = this.#now
    const period = this.#calendar(now)
    const earlyAt = now + Math.min(MAX_EARLY_MS, MAX_EARLY_SHARE * getLengthMs(period))
    return earlyAt < period.end.getTime() ? period : this.#calendar(earlyAt)
  }

  // Records

  /** Retries during an outage until `wait` ends, as an acquisition does. */
  async #readRecords({ deadline, signal }: WaitLimit): Promise<JobSuccess[]> {
    const { backend, dispatcher, log, timing } = this.#client
    const { name } = this.#request
    for (let retryCount = 0; ; retryCount += 1) {
      signal?.throwIfAborted()
      try {
        return await readRecordsConsistently(this.#client, name, this.#recordQueue)
      } catch (cause) {
        const isNotReplicated = getErrorCode(cause) === 'NOT_REPLICATED'
        if (getErrorCode(cause) !== 'UNAVAILABLE' && !isNotReplicated) throw cause
        const remainingMs = msBetween(timing.timeouts.now(), deadline)
        if (remainingMs <= 0 && (isTimeout(cause) || isNotReplicated)) throw cause
        const message = `"${name}": the server (${backend.kind}) cannot be reached: ${getErrorMessage(cause)}`
        if (remainingMs <= 0) throw new UnavailableError(name, message, { cause })
        const backoffMs = withJitter(getBackoffMs(retryCount), timing.runtime.random())
        log.retry(`the read of job "${name}"`, backoffMs, cause)
        const delayMs = Math.min(backoffMs, remainingMs)
        await dispatcher.recovery.sleep({
          name: this.#recordQueue,
          cause,
          delayMs,
          keepsAlive: true,
        })
      }
    }
  }

  /** Returns a message if the server has not confirmed the record within one TTL. */
  async #writeRecord(
    lease: LeaseHandle,
    period: Period,
    startedAt: number,
    finishedAt: number,
  ): Promise<string | undefined> {
    const { dispatcher, log, metadataEncoder, timing } = this.#client
    const { name, label } = this.#request
    const ttlMs = 2 * getLengthMs(period) + RECORD_RETENTION_MS
    const metadata: JobMetadata = {
      jobSuccess: {
        start: period.start.getTime(),
        end: period.end.getTime(),
        startedAt,
        finishedAt,
      },
    }
    const request: LockRequest = {
      ...getRecordRef(this.#recordQueue, period),
      weight: 1,
      capacity: MAX_CAPACITY,
      ttlMs,
      waiterTtlMs: ttlMs,
      blocking: false,
      detached: true,
      metadata: metadataEncoder.encode({ label, ttlMs, renewalTtlMs: undefined }, { ...metadata }),
    }
    const options = { priority: 'urgent', lockName: name } as const
    // A full server refuses the record but renews the lease, so its end is not a sufficient limit.
    const giveUpAt = addMs(timing.clock.now(), lease.remainingMs)
    // The lease's last renewal may reset the connection, which must not hide the server's answer.
    let refusal: string | undefined
    for (let retryCount = 0; ; retryCount += 1) {
      let reason: string
      let cause: unknown
      try {
        const { status } = await dispatcher.send({ op: 'acquire', request }, options)
        if (status === 'held') return undefined
        reason = `the record was ${status}`
      } catch (error) {
        cause = error
        reason = getErrorMessage(error).replace(`"${name}": `, '')
        if (isPermanentError(error, true)) return describeUnconfirmedRun(name, reason)
        if (isServerError(error)) refusal = reason
      }
      if (lease.loss || timing.clock.now() >= giveUpAt)
        return describeUnconfirmedRun(name, refusal ?? reason)
      const backoffMs = withJitter(getBackoffMs(retryCount), timing.runtime.random())
      log.retry(`the success record of job "${name}"`, backoffMs)
      await dispatcher.recovery.sleep({
        name: request.name,
        cause,
        delayMs: backoffMs,
        keepsAlive: true,
      })
    }
  }

  /** A record that cannot be removed is harmless: the latest one decides, and all of them expire. */
  #removeRecords(records: readonly JobSuccess[]): void {
    const { releaser, timing, limits } = this.#client
    for (const { period } of records)
      void releaser.release(
        { op: 'release', ref: getRecordRef(this.#recordQueue, period), retainMs: 0 },
        addMs(timing.clock.now(), limits.requestTimeoutMs),
      )
  }

  // Reports

  /** Reports this process's own run, because a scheduler may not call again while it lasts. */
  #watchForOverdue(lease: LeaseHandle, period: Period): void {
    const overdueMs = OVERDUE_SHARE * getLengthMs(period)
    const timer = this.#client.timing.timeouts.scheduleAfter(overdueMs, () =>
      lease.runInContext(() => this.#reportOverdue(lease.fencingToken, 'this process', overdueMs)),
    )
    lease.addInternalListener('released', () => timer.cancel())
    lease.addInternalListener('lost', () => timer.cancel())
  }

  #reportOverdue(fencingToken: bigint, owner: string, runningMs: number): void {
    const report = `${fencingToken} ${this.#getCurrentPeriod().start.getTime()}`
    if (report === this.#lastOverdueReport) return
    this.#lastOverdueReport = report
    this.#emit('overdue')
    this.#onOverdue(
      `"${this.#request.name}" is overdue: ${owner} has been running it for ${formatElapsed(runningMs)}, and no other run can start until it ends.`,
    )
  }

  #emit(type: JobEvent['type']): void {
    const event: JobEvent = {
      lockName: this.#request.name,
      type,
      lastSuccessAt: this.#lastSuccessAt,
    }
    jobChannel.publish(event)
  }

  get #now(): number {
    return this.#client.timing.runtime.wallMs()
  }
}

// Monitoring and administration

/** Implements `Locks.inspectJob`. */
export async function inspectJob(
  scope: LockClientDependencies,
  name: string,
): Promise<JobStatus | undefined> {
  checkName(name)
  const records = await inspectQueue(scope.client, name, getRecordQueueName(scope, name))
  const status = await readStatus(scope, name, records)
  return status.lastSuccess || status.currentRun ? status : undefined
}

/** Implements `Locks.listJobs`. */
export async function* listJobs(
  scope: LockClientDependencies,
  prefix: string,
): AsyncGenerator<JobStatus> {
  const nameOffset = getRecordQueueName(scope, '').length
  for await (const page of listQueues(scope.client, [getRecordQueueName(scope, prefix)], 0))
    yield* await Promise.all(
      page.map((records) => readStatus(scope, records.name.slice(nameOffset), records)),
    )
}

/** Implements `Locks.resetJob`. */
export async function resetJob(scope: LockClientDependencies, name: string): Promise<boolean> {
  checkName(name)
  const queue = getRecordQueueName(scope, name)
  const records = await readRecordsConsistently(scope.client, name, queue)
  for (const { period } of records)
    await scope.client.releaser.releaseOrThrow(
      { op: 'release', ref: getRecordRef(queue, period), retainMs: 0, durable: true },
      name,
    )
  return records.length > 0
}

/** Describes the holder of a lock as the run of a job. Returns `undefined` for any other holder. */
export function findJobRun(holder: Participant, now: number): JobRun | undefined {
  const { jobPeriodMs } = holder.owner as JobMetadata
  if (typeof jobPeriodMs !== 'number' || holder.retained) return undefined
  return toJobRun(holder, now, jobPeriodMs)
}

async function readStatus(
  { client, defaults }: LockClientDependencies,
  name: string,
  records: QueueSnapshot | undefined,
): Promise<JobStatus> {
  const holder = await readHolder(client, name, formatQueueName('lock', defaults.prefix, name))
  return {
    name,
    lastSuccess: parseRecords(records).at(-1),
    currentRun: holder && findJobRun(holder, client.timing.runtime.wallMs()),
  }
}

async function readHolder(
  client: Client,
  name: string,
  queueName: string,
): Promise<Participant | undefined> {
  const snapshot = await inspectQueue(client, name, queueName)
  const holder = snapshot?.holders[0]
  return holder && toParticipant(holder, snapshot.capacity)
}

function toJobRun(holder: Participant, now: number, periodMs: number): JobRun {
  const { owner, heldMs = 0, retained } = holder
  // A retained run has been aborted by `maxHold`, and its lock is about to become free.
  const isOverdue = !retained && heldMs >= OVERDUE_SHARE * periodMs
  return { owner, startedAt: new Date(now - heldMs), isOverdue }
}

/** A stale result would repeat a run, skip one after a reset, or make the reset miss a record. */
async function readRecordsConsistently(
  client: Client,
  name: string,
  queue: string,
): Promise<JobSuccess[]> {
  return parseRecords(await inspectQueue(client, name, queue, 0, { linearizable: true }))
}

/** Returns the valid records in a job's queue, oldest first. */
function parseRecords(snapshot: QueueSnapshot | undefined): JobSuccess[] {
  const records = (snapshot?.holders ?? []).flatMap(({ metadata }) => {
    const owner = decodeOwnerInfo(metadata)
    const { jobSuccess: times } = owner as JobMetadata
    if (!times) return []
    for (const key of ['jobSuccess', 'ttlMs']) Reflect.deleteProperty(owner, key)
    const period = { start: new Date(times.start), end: new Date(times.end) }
    const [startedAt, finishedAt] = [new Date(times.startedAt), new Date(times.finishedAt)]
    const isValid = [period.start, period.end, startedAt, finishedAt].every(
      (at) => at.getTime() >= 0,
    )
    return isValid ? { period, owner, startedAt, finishedAt } : []
  })
  return records.sort((a, b) => a.startedAt.getTime() - b.startedAt.getTime())
}

/**
 * Derives the owner token of a record from its period. `acquire` is idempotent, so a period gets
 * only one record, even if the write of a paused process arrives after that of its successor.
 */
function getRecordRef(queue: string, { start, end }: Period): RequestRef {
  const hash = process.getBuiltinModule('node:crypto').createHash('sha256')
  hash.update(`${start.getTime()} ${end.getTime()} ${queue}`)
  return { name: queue, ownerToken: hash.digest().toString('base64url', 0, 16) }
}

function getRecordQueueName({ defaults }: LockClientDependencies, name: string): string {
  return `${RECORD_QUEUE_PREFIX}${defaults.prefix}${name}`
}

function describeUnconfirmedRun(name: string, reason: string): string {
  return `"${name}" has succeeded, but the server has not confirmed its record (${reason}). It may run again in this period.`
}

function getLengthMs({ start, end }: Period): number {
  return end.getTime() - start.getTime()
}

/** `Date` objects are mutable, and the job's function must not change what is recorded. */
function copyPeriod({ start, end }: Period): Period {
  return { start: new Date(start), end: new Date(end) }
}
