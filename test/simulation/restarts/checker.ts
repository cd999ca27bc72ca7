/**
 * Checks two promises of the guide to jobs:
 *
 * - A graceful shutdown costs no attempt and no backoff, and another replica takes over at once.
 * - A process that has seen the current success or a pause writes that record again, if the log has
 *   neither it nor a later resume or removal.
 *
 * It goes by what the simulation has done to a run, and by the order in which the server has first
 * stored the records. It trusts neither the counts nor the times in those records.
 */

import { MINUTE_MS } from '../../../src/util/time-units.ts'
import type { CaseCounter } from '../../harness/history/exemptions.ts'
import type { Violation } from '../../harness/history/history.ts'
import { overlaps, type Span } from '../daily/history.ts'
import { MAX_FREE_SHUTDOWNS } from '../occurrences.ts'
import type { Process, RestartHistory, Run, Write } from './history.ts'
import { DURATION_MS, MAX_SKEW_MS, PERIOD_MS, type RestartPlan } from './plan.ts'

/** The difference between two clocks, and a few round trips. */
const ERROR_MS = 2 * MAX_SKEW_MS + 200
/** Enough for the round trips of a takeover, or of writing a record again. */
const AT_ONCE_MS = 500
/** How often a replica checks whether the run of another one has ended. */
const RUNNING_POLL_MS = 5000
const GRACE_MS = 5000
const TTL_MS = 15_000
/** Until a crash is recorded: the lease, two polls, and the wait for a late outcome. */
const CRASH_NOTICE_MS = TTL_MS + 2 * RUNNING_POLL_MS + 10_000
/** After a partition, a client needs a request timeout and a backoff. */
const RECONNECT_MS = 20_000
/** How soon an idle replica notices a loss. On a new server, that is within the lock delay. */
const LOSS_NOTICE_MS = { 'new-server': 0, resync: 1000, none: 5 * MINUTE_MS }

export class RestartChecker {
  readonly #plan: RestartPlan
  readonly #history: RestartHistory
  readonly #cases: CaseCounter
  /** The first write of each record. */
  readonly #records: readonly Write[]
  readonly #violations: Violation[] = []

  constructor(plan: RestartPlan, history: RestartHistory, cases: CaseCounter) {
    this.#plan = plan
    this.#history = history
    this.#cases = cases
    const { writes } = history
    this.#records = writes.filter((write) => write === writes.find(({ id }) => id === write.id))
  }

  check(): Violation[] {
    const { runs, writes } = this.#history
    for (const run of runs) {
      const earlier = runs.filter(
        ({ scheduledAt, from }) => scheduledAt === run.scheduledAt && from < run.from,
      )
      this.#checkAttempt(run, earlier)
      this.#checkNextAttempt(run, [...earlier, run])
      this.#checkKnownRecords(run)
    }
    for (const write of writes) this.#checkRestoration(write)
    return this.#violations
  }

  // Shutdowns

  #checkAttempt(run: Run, earlier: readonly Run[]): void {
    const previous = earlier.at(-1)
    if (!previous) return
    // From when the first run has acquired the lock.
    const span = { from: earlier[0]!.readAt - AT_ONCE_MS, until: run.from }
    if (this.#cases.skips('job-attempt', { 'data-loss': this.#hasLoss(span) })) return
    const report = (problem: string): void => this.#reportRun('job-attempt', run, problem)
    if (run.attempt <= previous.attempt) report('without counting an earlier attempt')
    if (this.#countAttempts(earlier) >= this.#plan.attempts)
      report('more often than `attempts` allows')
    // A shutdown that cannot reach the server counts as a crash, and leaves a free one for later.
    const outage = previous.ending === 'shutdown' && this.#hasPartition(span)
    if (this.#cases.excuses('job-attempt', { outage })) return
    if (run.from < previous.until + this.#getBackoffMs(earlier) - ERROR_MS)
      report('before the end of its backoff')
  }

  /** @param runs - The runs for the occurrence, up to and including `run`. */
  #checkNextAttempt(run: Run, runs: readonly Run[]): void {
    const { processes, writes } = this.#history
    if (run.ending === 'return' || this.#countAttempts(runs) >= this.#plan.attempts) return
    const backoffMs = this.#getBackoffMs(runs)
    const notice = this.#getNotice(run, backoffMs)
    // By another replica's clock, the occurrence may not have begun yet.
    const from = Math.max(notice.from, run.scheduledAt + MAX_SKEW_MS)
    // The first time by which one replica has been up for long enough.
    const deadline = Math.min(
      ...processes.flatMap((process) => {
        const until = Math.max(from, process.from) + notice.forMs + backoffMs
        return until < process.until ? until : []
      }),
    )
    if (deadline > Math.min(run.scheduledAt + PERIOD_MS - ERROR_MS, DURATION_MS)) return
    const later = writes.filter(({ at }) => run.readAt < at && at < deadline)
    if (later.some(({ type }) => type === 'paused' || type === 'removed')) return
    // Replicas whose clocks differ can disagree on whether such a removal has ended the occurrence.
    const isNear = (at: number): boolean => Math.abs(at - run.scheduledAt) < ERROR_MS
    if (writes.some(({ type, at }) => type === 'removed' && isNear(at))) return

    const hasBegun = later.some(({ type, at }) => type === 'started' && at > run.from)
    const span = { from: run.scheduledAt - RECONNECT_MS, until: deadline }
    const check = backoffMs === 0 ? 'job-takeover' : 'job-retry'
    const isSkipped = this.#cases.skips(check, {
      'data-loss': this.#hasLoss(span),
      outage: this.#hasPartition(span),
      // An attempt may end before its function, and a process may end with the lock but no attempt.
      unobservable:
        run.attempt > runs.length ||
        (!hasBegun && processes.some(({ until }) => run.until < until && until < deadline)),
    })
    if (!isSkipped && !hasBegun)
      this.#reportRun(check, run, `until a ${run.ending}, and none followed by ${deadline}`)
  }

  /** Returns from when and for how long a replica must be up to see that a run has ended. */
  #getNotice(run: Run, backoffMs: number): { readonly from: number; readonly forMs: number } {
    const { ending, until, stoppedAt } = run
    if (ending === 'crash') return { from: until, forMs: CRASH_NOTICE_MS + ERROR_MS }
    // The lock of a function that exceeds the grace period is left to expire.
    const isReleased = stoppedAt < until + GRACE_MS - AT_ONCE_MS
    const from = isReleased ? stoppedAt : until + GRACE_MS + TTL_MS
    const isWoken = isReleased && backoffMs === 0 && this.#plan.hasNotifications
    return { from, forMs: isWoken ? AT_ONCE_MS : RUNNING_POLL_MS + ERROR_MS }
  }

  /** Returns how many of the runs for an occurrence count against `attempts`. */
  #countAttempts(runs: readonly Run[]): number {
    const shutdownCount = runs.filter(({ ending }) => ending === 'shutdown').length
    const maxFreeCount = this.#plan.attempts === 1 ? 0 : MAX_FREE_SHUTDOWNS
    return runs.length - Math.min(shutdownCount, maxFreeCount)
  }

  /** Returns the backoff after the last of the runs for an occurrence. */
  #getBackoffMs(runs: readonly Run[]): number {
    const count = this.#countAttempts(runs)
    const isFree = count === this.#countAttempts(runs.slice(0, -1))
    return isFree ? 0 : this.#plan.backoffMs * 2 ** (count - 1)
  }

  // Data loss

  #checkKnownRecords(run: Run): void {
    const current = this.#records.filter(
      (record) => record.at < run.readAt && !this.#listSuccessors(record, run.from).length,
    )
    const pauses = current.filter(({ type }) => type === 'paused')
    const successes = current.filter(
      ({ type, scheduledAt }) => type === 'succeeded' && scheduledAt >= run.scheduledAt,
    )
    if (pauses.length > 0 && !this.#mayIgnore('job-lost-pause', run, pauses))
      this.#reportRun('job-lost-pause', run, 'while the job was paused')
    if (successes.length > 0 && !this.#mayIgnore('job-lost-success', run, successes))
      this.#reportRun('job-lost-success', run, 'after a success')
  }

  /** Whether the server has lost these records, and no process could write one again in time. */
  #mayIgnore(check: string, run: Run, records: readonly Write[]): boolean {
    const { processes, losses } = this.#history
    const lostAt = losses.findLast((at) => records[0]!.at < at && at < run.from)
    if (lostAt === undefined) return false
    const hasSeen = ({ sightings }: Process, before: number): boolean =>
      sightings.some(
        ({ receivedAt, ids }) => receivedAt < before && records.some(({ id }) => ids.includes(id)),
      )
    const witnesses = processes.filter((each) => each.until > lostAt && hasSeen(each, lostAt))
    const isInTime = (witness: Process): boolean =>
      this.#getRestoredAt(witness, lostAt) < Math.min(run.readAt, witness.until)
    return (
      !hasSeen(run.process, run.from) &&
      this.#cases.skips(check, {
        'data-loss': !witnesses.some(isInTime),
      })
    )
  }

  /** Returns by when a process has noticed a loss and written its records again. */
  #getRestoredAt(process: Process, lostAt: number): number {
    const forMs = LOSS_NOTICE_MS[this.#plan.lossEvent] + AT_ONCE_MS
    const reconnects = process.partitions.map(({ until }) => until + RECONNECT_MS)
    const starts = [lostAt, ...reconnects.filter((at) => at > lostAt)].filter(
      (from) => !isPartitioned(process, { from: from - RECONNECT_MS + 1, until: from + forMs }),
    )
    return Math.min(...starts) + forMs
  }

  /** A process that has seen a resume or a removal does not write again what that has ended. */
  #checkRestoration(write: Write): void {
    const { process, id, type, at } = write
    const record = this.#records.find((each) => each.id === id)!
    if (record === write || (type !== 'paused' && type !== 'succeeded')) return
    this.#cases.count(type === 'paused' ? 'job-lost-pause' : 'job-lost-success')
    const successors = this.#listSuccessors(record, at)
    if (successors.length === 0) return
    // A rollback may have brought the record back, so only what the process saw last counts.
    const relevantIds = [id, ...successors.map((each) => each.id)]
    const last = process.sightings.findLast(
      ({ receivedAt, ids }) => receivedAt < at && ids.some((each) => relevantIds.includes(each)),
    )
    if (this.#cases.skips('job-undone', { 'data-loss': last?.ids.includes(id) ?? true })) return
    const text = `${process.name} wrote ${type} ${id} again at ${at}, after it saw what ended that`
    this.#violations.push({ checker: 'job-undone', text, events: [] })
  }

  /** Returns the resumes and removals that have ended a pause or a success by a time. */
  #listSuccessors(record: Write, until: number): Write[] {
    return this.#records.filter(
      ({ type, at }) =>
        record.at < at &&
        at < until &&
        (type === 'removed' || (type === 'resumed' && record.type === 'paused')),
    )
  }

  #hasLoss({ from, until }: Span): boolean {
    return this.#history.losses.some((at) => from <= at && at <= until)
  }

  #hasPartition(span: Span): boolean {
    return this.#history.processes.some((process) => isPartitioned(process, span))
  }

  #reportRun(checker: string, { process, attempt, scheduledAt }: Run, problem: string): void {
    const text = `${process.name} ran attempt ${attempt} for ${scheduledAt} ${problem}`
    this.#violations.push({ checker, text, events: [] })
  }
}

function isPartitioned({ partitions }: Process, span: Span): boolean {
  return partitions.some((partition) => overlaps(partition, span))
}
