/**
 * Plans in which the processes call one scheduled job, and the checks that no occurrence runs early
 * or again after its success, and that every attempt counts. The ordinary checkers verify that runs do not overlap.
 */

import { AsyncLocalStorage } from 'node:async_hooks'
import { subscribe } from 'node:diagnostics_channel'
import type { JobEvent } from '../../src/core/lease/events.ts'
import type { Lease } from '../../src/core/lease/lease.ts'
import type { JobContext } from '../../src/jobs/types.ts'
import type { CaseCounter } from '../harness/history/exemptions.ts'
import { type History, requestKey, type Violation } from '../harness/history/history.ts'
import { generateCasPlan } from './cas/plan.ts'
import { generateEtcdPlan } from './etcd/plan.ts'
import { generateSingleServerPlan } from './memory/plan.ts'
import type { Mutant } from './mutant.ts'
import type { Plan, TaskPlan } from './plan.ts'
import { Random } from './random.ts'

/** Separates the random streams of the jobs from those of the plan. */
const STREAM_ID = 7000
const GENERATORS = [generateSingleServerPlan, generateCasPlan, generateEtcdPlan]
/** A record is kept for two periods plus a week. */
export const RECORD_LIFETIME_MS = 8 * 86_400_000
/** The record of a pause is kept for ten years. */
export const PAUSE_LIFETIME_MS: number = 10 * 366 * 86_400_000

export function generateJobPlan(seed: number): Plan {
  const plan = GENERATORS[seed % GENERATORS.length]!(Math.ceil(seed / GENERATORS.length))
  const jobPeriodMs = new Random(seed, STREAM_ID).pick([1000, 1000, 2000])
  const processes = plan.processes.map((process) => {
    const random = new Random(seed, STREAM_ID, process.stream)
    const maybeToJob = (task: TaskPlan): TaskPlan =>
      random.chance(0.8)
        ? { ...task, primitive: 'mutex', name: 'job', jobPeriodMs, throws: random.chance(0.4) }
        : task
    return { ...process, lanes: process.lanes.map((lane) => lane.map(maybeToJob)) }
  })
  // A process notices a system suspend only later, and may start a run with an expired lease.
  return { ...plan, seed, processes, faults: plan.faults.filter(({ kind }) => kind !== 'sleep') }
}

/** A call of the job. Times are on the history's clock. */
interface JobCall {
  readonly hold: string
  readonly calledAt: number
  run?: {
    readonly lease: Lease
    /** In Unix milliseconds. */
    readonly scheduledAt: number
    readonly attempt: number
    readonly startedAt: number
    readonly isEarly: boolean
  }
  returnedAt?: number
  /** When the server confirmed the record, and whether the lease had lasted until then. */
  success?: { readonly confirmedAt: number; readonly isUnderLock: boolean }
}

/** An event does not identify its call, but is published in the call's async context. */
const successListeners = new AsyncLocalStorage<() => void>()
subscribe('holdfast:job', (event) => {
  if ((event as JobEvent).type === 'succeeded') successListeners.getStore()?.()
})

type JobFunction = (context: JobContext) => Promise<void>

/** Records the calls of one schedule. */
export class JobChecker {
  readonly #now: () => number
  readonly #readServerClock: () => number
  /** The calls whose function has started, in that order. */
  readonly #calls: JobCall[] = []

  /** @param readServerClock - Returns the latest time that the server can have reported so far. */
  constructor(now: () => number, readServerClock: () => number) {
    this.#now = now
    this.#readServerClock = readServerClock
  }

  /** Passes an instrumented `work` to `runJob`. */
  record<T>(hold: string, work: JobFunction, runJob: (fn: JobFunction) => Promise<T>): Promise<T> {
    const call: JobCall = { hold, calledAt: this.#now() }
    const onSuccess = (): void => {
      const { remainingMs, state } = call.run!.lease
      const isUnderLock = remainingMs > 0 || state === 'released'
      call.success = { confirmedAt: this.#now(), isUnderLock }
    }
    return successListeners.run(onSuccess, () =>
      runJob(async (context) => {
        const { lease, attempt } = context
        const scheduledAt = context.scheduledAt.getTime()
        const isEarly = scheduledAt > this.#readServerClock()
        call.run = { lease, scheduledAt, attempt, isEarly, startedAt: this.#now() }
        this.#calls.push(call)
        await work(context)
        call.returnedAt = this.#now()
      }),
    )
  }

  check(history: History, cases: CaseCounter): Violation[] {
    const violations: Violation[] = []
    cases.count('job-repeat', this.#calls.length)
    for (const [index, call] of this.#calls.entries()) {
      const report = (checker: string, text: string): void =>
        void violations.push({ checker, text: `${call.hold} ran the job ${text}`, events: [] })
      const succeeded = this.#calls.find((other) => repeatsSuccess(call, other, history, cases))
      if (succeeded)
        report(
          'job-repeat',
          `after ${succeeded.hold} had succeeded for that occurrence or a later one`,
        )
      if (call.run?.isEarly) report('job-early', "before its occurrence, by the server's clock")
      const previous = this.#calls[index - 1]
      if (previous && ignoresAttempt(call, previous))
        report('job-attempt', `without counting the attempt of ${previous.hold}`)
    }
    return violations
  }
}

/** A call that began earlier may have read the log before a force release let `previous` start. */
function ignoresAttempt({ run, calledAt }: JobCall, { run: previous }: JobCall): boolean {
  if (!run || run.scheduledAt !== previous?.scheduledAt) return false
  return calledAt > previous.startedAt && run.attempt <= previous.attempt
}

function repeatsSuccess(
  call: JobCall,
  succeeded: JobCall,
  history: History,
  cases: CaseCounter,
): boolean {
  if (call === succeeded || !call.run || !succeeded.run || !succeeded.success) return false
  if (call.run.scheduledAt > succeeded.run.scheduledAt) return false
  if (call.run.startedAt < succeeded.returnedAt!) return false
  // A holder does not learn of a force release while its renewals are lost.
  const { name, fencingToken } = succeeded.run.lease
  const request = requestKey({ name: `lock:${name}`, fencingToken: Number(fencingToken) })
  const forceReleasedAt = history.forceReleases.get(request)?.at ?? Infinity
  // A force-released holder with a slow reply may even start after its successor has ended.
  const ownToken = call.run.lease.fencingToken
  const ownRequest = requestKey({ name: `lock:${name}`, fencingToken: Number(ownToken) })
  const isSuperseded = ownToken < fencingToken && history.forceReleases.has(ownRequest)
  // A record that arrives after the end of its lease only stops the calls that begin later.
  const { confirmedAt, isUnderLock } = succeeded.success
  const isConcurrent = call.calledAt <= confirmedAt
  // A client that ends its lease too early must not excuse itself, so the server has to agree.
  const isRemoved = history.events.some(
    (event) => event.kind === 'removed' && requestKey(event) === request && event.at <= confirmedAt,
  )
  return !cases.excuses('job-repeat', {
    'job-force-release': isSuperseded || (isConcurrent && forceReleasedAt <= confirmedAt),
    'job-unrecorded': isConcurrent && !isUnderLock && isRemoved,
  })
}

const COORDINATOR = 'jobs/coordinator.ts'
const ATTEMPT = 'jobs/attempt.ts'

export const jobMutants: readonly Mutant[] = [
  {
    name: 'job-ignores-second-read',
    description: 'a job relies on the read before the lock, and repeats a run that has just ended',
    patches: [
      {
        file: COORDINATOR,
        find: 'limit, RUN_RULES)',
        replace: 'limit, { selectDue: ({ period }) => period.start })',
      },
    ],
    maxSeeds: 50,
  },
  {
    name: 'job-releases-before-record',
    description: 'a job releases its lock before it writes the record',
    patches: [
      {
        file: ATTEMPT,
        find: 'const problem = await this.#write(',
        replace: 'await lease.release()\n    const problem = await this.#write(',
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'job-assumes-record',
    description: 'a job reports a success although the write of its record has failed',
    patches: [
      { file: ATTEMPT, find: 'if (isPermanentError(cause, true)) return reason', replace: 'break' },
    ],
    maxSeeds: 600,
    firstSeed: 240,
  },
  {
    name: 'job-record-expires-with-lease',
    description: 'the record of a job only lasts as long as a lease',
    patches: [
      {
        file: COORDINATOR,
        find: 'getRecordTtlMs(this.calendar, at)',
        replace: 'this.#request.ttlMs',
      },
    ],
    maxSeeds: 200,
  },
  {
    name: 'job-starts-unrecorded',
    description: 'an attempt is not recorded before it starts, so a crash does not count',
    patches: [
      {
        file: COORDINATOR,
        find: 'await this.#send((retry) => this.#log.append(start, retry), limit)',
        replace: '',
      },
    ],
    maxSeeds: 200,
  },
  {
    name: 'job-uses-local-clock',
    description: "a job goes by the clock of its process instead of the server's",
    patches: [{ file: 'jobs/log.ts', find: 'snapshot?.nowMs ?? ', replace: '' }],
    maxSeeds: 200,
  },
]
