/**
 * Checks the runs of a daily job by their local dates:
 *
 * - With the same `cron`, the run for 02:00 on the 5th is one occurrence in any zone, with its
 *   success, attempts and pending retry, also while replicas disagree on the zone.
 * - A replica that has a job started never begins an occurrence from before its removal.
 *
 * As in occurrences.ts, a run must respect all that was stored before it acquired the lock. A run
 * is required only of a replica that has been up for long enough, without any network fault.
 */

import { DAY_MS, MINUTE_MS } from '../../../src/util/time-units.ts'
import type { CaseCounter } from '../../harness/history/exemptions.ts'
import type { Violation } from '../../harness/history/history.ts'
import { formatDate, LocalCalendar } from './calendar.ts'
import {
  type Call,
  type DailyHistory,
  overlaps,
  type Replica,
  type Run,
  type Span,
  type StoredAttempt,
} from './history.ts'
import { type DailyPlan, MAX_SKEW_MS } from './plan.ts'

/** The difference between two clocks, the resolution of a TTL, and the delay of a message. */
const ERROR_MS = 2 * MAX_SKEW_MS + 1000 + 3000
/** Covers a backoff after an outage, the lease of a crashed run, and the wait for other runs. */
const RECOVERY_MS = 5 * MINUTE_MS

type DatedRun = Run & StoredAttempt & { readonly date: number }

export class DailyChecker {
  readonly #plan: DailyPlan
  readonly #history: DailyHistory
  readonly #cases: CaseCounter
  readonly #calendar: LocalCalendar
  readonly #removals: readonly Call[]
  readonly #runs: DatedRun[] = []
  readonly #violations: Violation[] = []

  constructor(plan: DailyPlan, history: DailyHistory, cases: CaseCounter) {
    this.#plan = plan
    this.#history = history
    this.#cases = cases
    this.#calendar = new LocalCalendar(plan.schedule)
    this.#removals = history.calls.filter(
      ({ kind, errorCode }) => kind === 'remove' && errorCode !== 'JOB_NOT_FOUND',
    )
  }

  check(): Violation[] {
    const { runs, attempts, calls, concurrentRuns } = this.#history
    for (const run of runs) {
      const date = this.#findDate(run.scheduledAt, run.from)
      if (date !== undefined) this.#runs.push({ ...run, ...attempts.get(run.fencingToken)!, date })
      else this.#report('job-date', `${formatTime(run.scheduledAt)} is no occurrence of any zone`)
    }
    for (const run of this.#runs) {
      if (run.scheduledAt > run.from + ERROR_MS) this.#reportRun('job-date', run, 'too early')
      if (run.isTriggered) this.#checkTriggeredRun(run)
      else this.#checkScheduledRun(run)
    }
    for (const date of this.#calendar.listDates(this.#plan.from, this.#plan.until + DAY_MS))
      this.#checkFirstAttempt(date)
    for (const call of calls) this.#checkCall(call)
    if (this.#plan.hasSecondJob && concurrentRuns.length > 0)
      this.#report('job-concurrency', `a client ran two jobs at ${formatTime(concurrentRuns[0]!)}`)
    return this.#violations
  }

  // Safety

  #checkScheduledRun(run: DatedRun): void {
    const { attempts, backoffMs } = this.#plan
    const report = (checker: string, problem: string): void =>
      this.#reportRun(checker, run, problem)
    const removals = this.#removals.filter(({ from }) => from < run.from)
    if (removals.length > 0) this.#cases.count('job-removed')
    if (removals.some((removal) => this.#ignoresRemoval(run, removal)))
      report('job-removed', 'although that is from before a removal')

    // A job that was started anew has none of the records from before the removal.
    const renewal = removals.findLast((removal) => this.#isStartedAnew(run, removal))
    const known = this.#runs.filter(
      ({ from, lockedAt }) => from < run.lockedAt && lockedAt > (renewal?.until ?? 0),
    )
    const succeeded = known.filter(({ succeededAt = Infinity }) => succeededAt < run.lockedAt)
    this.#cases.count('job-repeat')
    if (succeeded.some(({ date }) => date >= run.date))
      report('job-repeat', 'after a success for that date or a later one')

    const earlier = known.filter(({ date }) => date === run.date)
    if (earlier.some(({ attempt }) => attempt >= run.attempt))
      report('job-attempt', 'without counting an earlier attempt')
    if (run.attempt > attempts) report('job-attempt', 'more often than `attempts` allows')
    if (earlier.some(({ scheduledAt }) => scheduledAt !== run.scheduledAt))
      report('job-attempt', 'with another `scheduledAt` than before')
    if (earlier.some((other) => run.from < other.from + getBackoffMs(other, backoffMs) - ERROR_MS))
      report('job-attempt', 'before the end of its backoff')
    this.#checkRetry(run)
  }

  /**
   * While replicas disagree, a date may be due in one zone and still ahead in another. It is from
   * before a removal if it had begun, or was due in each zone that had been in use.
   */
  #ignoresRemoval(run: DatedRun, removal: Call): boolean {
    if (!removal.isConfirmed || run.lockedAt < removal.until) return false
    if (this.#isStartedAnew(run, removal)) return false
    const hadBegun = this.#runs.some(({ date, from }) => date >= run.date && from < removal.from)
    const wasDue = this.#listTimes(run.date, removal.until).every(
      (at) => at < removal.from - ERROR_MS,
    )
    return hadBegun || wasDue
  }

  /** Whether a run may be due to `immediately` after a removal. Any replica may retry that one. */
  #isStartedAnew({ replica, attempt, lockedAt }: DatedRun, removal: Call): boolean {
    return (attempt > 1 ? this.#history.replicas : [replica]).some(
      ({ immediately, from }) => immediately && removal.from - ERROR_MS < from && from < lockedAt,
    )
  }

  /** A removal cancels the triggers before it, and the retries for a date from before it. */
  #checkTriggeredRun(run: DatedRun): void {
    const removal = this.#removals.findLast((each) =>
      run.attempt > 1
        ? this.#ignoresRemoval(run, each)
        : each.isConfirmed && each.until < run.lockedAt,
    )
    const hasTrigger = this.#history.calls.some(
      ({ kind, scheduledAt, from, until }) =>
        kind !== 'remove' &&
        from < run.from &&
        until > (removal?.from ?? 0) &&
        (scheduledAt === undefined || this.#findDate(scheduledAt, from) === run.date),
    )
    if (!hasTrigger) this.#reportRun('job-trigger', run, 'although no trigger asks for that')
  }

  // Liveness

  #checkFirstAttempt(date: number): void {
    const nextDate = this.#calendar.getNextDate(date)
    const chance = this.#findChance(({ zone }) => ({
      from: this.#calendar.getTime(date, zone),
      until: this.#calendar.getTime(nextDate, zone),
    }))
    const successor = this.#runs.find((run) => run.date > date)
    const deadline = Math.min(chance?.until ?? Infinity, successor?.from ?? Infinity)
    if (deadline === Infinity || !this.#isOwed(date, deadline)) return
    const hasRun = this.#runs.some((run) => run.date === date && run.from <= deadline)
    const dueAt = Math.min(...this.#listTimes(date, deadline))
    const unobservable = !hasRun && this.#hasAttemptWithoutRun({ from: dueAt, until: deadline })
    if (this.#cases.skips('job-missed', { unobservable }) || hasRun) return
    if (deadline === chance?.until)
      return this.#report('job-missed', `no replica ran ${formatDate(date)} in time`)
    // After an outage, or a move east by more than a day, a warning names the last skipped date.
    const isReported = this.#history.missed.some((at) => this.#findDate(at, Infinity) === date)
    if (successor?.date === nextDate && !isReported)
      this.#report('job-missed', `no replica ran ${formatDate(date)}, or reported that`)
  }

  /** Whether a replica has made the job known before the date was due, and after any removal. */
  #isOwed(date: number, deadline: number): boolean {
    const removals = this.#removals.filter(({ from }) => from < deadline)
    const from = Math.max(0, ...removals.map(({ until }) => until))
    const known = this.#findChance(() => ({ from, until: deadline }))
    return known !== undefined && this.#listTimes(date, known.until).every((at) => at > known.until)
  }

  #checkRetry(run: DatedRun): void {
    const { attempts, backoffMs } = this.#plan
    if (run.failedAt === undefined || run.succeededAt || run.attempt >= attempts) return
    const from = run.failedAt + getBackoffMs(run, backoffMs)
    const chance = this.#findChance(({ zone }) => ({
      from,
      until: this.#calendar.getTime(this.#calendar.getNextDate(run.date), zone),
    }))
    if (!chance) return
    const span = { from: run.lockedAt, until: chance.until }
    if (this.#removals.some((removal) => overlaps(removal, span))) return
    const isSettled = this.#runs.some(
      (other) =>
        other.from < chance.until &&
        (other.date > run.date ||
          (other.date === run.date && (other.from > run.from || other.succeededAt))),
    )
    const unobservable = !isSettled && this.#hasAttemptWithoutRun(span)
    if (!this.#cases.skips('job-retry', { unobservable }) && !isSettled)
      this.#reportRun('job-retry', run, 'without success, and no replica retried it in time')
  }

  #checkCall(call: Call): void {
    const { kind, from, errorCode, isConfirmed, scheduledAt } = call
    const report = (checker: string, problem: string): void =>
      this.#report(checker, `the ${kind} at ${formatTime(from)} ${problem}`)
    const hasFault = this.#history.faults.some((fault) => overlaps(fault, call))
    // A time of the previous zone is refused once the log has dropped its attempt.
    const expected = [undefined, 'JOB_NOT_FOUND', kind === 'rerun' ? 'RangeError' : undefined]
    if (!expected.includes(errorCode) && !(hasFault && errorCode === 'UNAVAILABLE'))
      report('operator', `failed with ${errorCode}`)
    const isRemoved = this.#removals.some((removal) => removal.isConfirmed && removal.until < from)
    if (kind === 'remove' && errorCode === 'JOB_NOT_FOUND' && isRemoved)
      report('operator', 'did not find the job that an earlier call had removed')
    if (kind === 'remove' || !isConfirmed) return

    const chance = this.#findChance(() => ({ from, until: Infinity }))
    const span = chance && { from, until: chance.until }
    if (!span || this.#removals.some((removal) => overlaps(removal, span))) return
    const date = scheduledAt && this.#findDate(scheduledAt, from)
    const isServed = this.#runs.some(
      (run) => run.isTriggered && run.from > from && run.date === (date ?? run.date),
    )
    const unobservable = !isServed && this.#hasAttemptWithoutRun(span)
    if (!this.#cases.skips('job-trigger', { unobservable }) && !isServed)
      report('job-trigger', 'was not served')
  }

  /** Returns the first span within `getLimits` in which some replica must notice what is due. */
  #findChance(getLimits: (replica: Replica) => Span): Span | undefined {
    const { replicas, faults } = this.#history
    const spans = replicas.flatMap((replica) => {
      const limits = getLimits(replica)
      const earliest = Math.max(limits.from, replica.from)
      return [earliest, ...faults.map(({ until }) => until).filter((at) => at > earliest)]
        .map((from) => ({ from, until: from + this.#plan.pollMs + RECOVERY_MS }))
        .filter(({ until }) => until < Math.min(limits.until, replica.until))
    })
    return spans
      .filter((span) => !faults.some((fault) => overlaps(fault, span)))
      .toSorted((a, b) => a.from - b.from)[0]
  }

  /** An attempt counts from its record on, even if a fault keeps its function from beginning. */
  #hasAttemptWithoutRun({ from, until }: Span): boolean {
    return [...this.#history.attempts].some(
      ([token, { startedAt = Infinity }]) =>
        from - ERROR_MS < startedAt &&
        startedAt < until &&
        !this.#runs.some(({ fencingToken }) => fencingToken === token),
    )
  }

  // Dates

  #listZones(usedBy: number): string[] {
    return this.#history.replicas.filter(({ from }) => from <= usedBy).map(({ zone }) => zone)
  }

  #listTimes(date: number, usedBy: number): number[] {
    return this.#listZones(usedBy).map((zone) => this.#calendar.getTime(date, zone))
  }

  #findDate(scheduledAt: number, usedBy: number): number | undefined {
    return this.#calendar.findDate(scheduledAt, this.#listZones(usedBy))
  }

  #reportRun(checker: string, { replica, date, attempt }: DatedRun, problem: string): void {
    const text = `${replica.process} ran attempt ${attempt} for ${formatDate(date)} ${problem}`
    this.#report(checker, text)
  }

  #report(checker: string, text: string): void {
    this.#violations.push({ checker, text, events: [] })
  }
}

function getBackoffMs({ attempt }: Run, firstBackoffMs: number): number {
  return firstBackoffMs * 2 ** (attempt - 1)
}

function formatTime(at: number): string {
  return new Date(at).toISOString()
}
