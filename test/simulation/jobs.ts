/**
 * Plans in which the processes call one scheduled job, and the check that no period runs again
 * after its success. The ordinary checkers verify that runs do not overlap.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import { subscribe } from 'node:diagnostics_channel'
import type { Lease } from '../../src/core/lease/lease.ts'
import type { JobContext, JobEvent } from '../../src/primitives/job.ts'
import type { Violation } from '../../harness/history/history.ts'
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

export function generateJobPlan(seed: number): Plan {
  const plan = GENERATORS[seed % GENERATORS.length]!(Math.ceil(seed / GENERATORS.length))
  const everyMs = new Random(seed, STREAM_ID).pick([100, 500, 2000])
  const processes = plan.processes.map((process) => {
    const random = new Random(seed, STREAM_ID, process.stream)
    const maybeToJob = (task: TaskPlan): TaskPlan =>
      random.chance(0.8)
        ? { ...task, primitive: 'mutex', name: 'job', everyMs, throws: random.chance(0.15) }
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
  run?: { readonly lease: Lease; readonly periodStart: number; readonly startedAt: number }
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
  readonly #calls: JobCall[] = []

  constructor(now: () => number) {
    this.#now = now
  }

  /** Passes an instrumented `work` to `runJob`. */
  record<T>(hold: string, work: JobFunction, runJob: (fn: JobFunction) => Promise<T>): Promise<T> {
    const call: JobCall = { hold, calledAt: this.#now() }
    this.#calls.push(call)
    const onSuccess = (): void => {
      const { remainingMs, state } = call.run!.lease
      const isUnderLock = remainingMs > 0 || state === 'released'
      call.success = { confirmedAt: this.#now(), isUnderLock }
    }
    return successListeners.run(onSuccess, () =>
      runJob(async (context) => {
        const { lease, period } = context
        call.run = { lease, periodStart: period.start.getTime(), startedAt: this.#now() }
        await work(context)
        call.returnedAt = this.#now()
      }),
    )
  }

  check(): Violation[] {
    return this.#calls.flatMap((succeeded) =>
      this.#calls
        .filter((call) => repeatsSuccess(call, succeeded))
        .map(({ hold }) => ({
          checker: 'job-period',
          text: `${hold} ran the job, although ${succeeded.hold} had succeeded for that period or a later one`,
          events: [],
        })),
    )
  }
}

function repeatsSuccess(call: JobCall, succeeded: JobCall): boolean {
  if (call === succeeded || !call.run || !succeeded.run || !succeeded.success) return false
  if (call.run.periodStart > succeeded.run.periodStart) return false
  // A record that arrives after the end of its lease only stops the calls that begin later.
  return succeeded.success.isUnderLock
    ? call.run.startedAt >= succeeded.returnedAt!
    : call.calledAt > succeeded.success.confirmedAt
}

const file = 'primitives/job.ts'

export const jobMutants: readonly Mutant[] = [
  {
    name: 'job-ignores-second-read',
    description: 'a job relies on the read before the lock, and repeats a run that has just ended',
    patches: [
      { file, find: 'if (skip || lease.loss)', replace: 'if (lease.loss)' },
      { file, find: 'if (skip) return skip', replace: '' },
    ],
    maxSeeds: 50,
  },
  {
    name: 'job-releases-before-record',
    description: 'a job releases its lock before it writes the record',
    patches: [
      {
        file,
        find: 'const problem = await this.#writeRecord(',
        replace: 'await lease.release()\n      const problem = await this.#writeRecord(',
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'job-assumes-record',
    description: 'a job reports a success although the write of its record has failed',
    patches: [
      {
        file,
        find: 'if (isPermanentError(error, true)) return describeUnconfirmedRun(name, reason)',
        replace: 'return undefined',
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'job-record-expires-with-lease',
    description: 'the record of a job only lasts as long as a lease',
    patches: [
      {
        file,
        find: '2 * getLengthMs(period) + RECORD_RETENTION_MS',
        replace: 'this.#request.ttlMs',
      },
    ],
    maxSeeds: 200,
  },
]
