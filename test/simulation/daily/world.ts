/**
 * Runs a plan of a daily job: real clients on one backend in memory. The simulated servers record
 * and check each message, which would take too long for days of polls.
 */

import type { Backend, Command } from '../../../src/contract.ts'
import type { Job, JobContext } from '../../../src/jobs/types.ts'
import type { Locks } from '../../../src/locks.ts'
import { type SimulatedRuntime, SimulatedTime } from '../../../src/testing/simulated.ts'
import { MINUTE_MS } from '../../../src/util/time-units.ts'
import { createBackendView } from '../../harness/helpers/backend-view.ts'
import { createFaultyBackend, type Fault } from '../../harness/proxies/faulty-backend.ts'
import type { Library } from '../library.ts'
import { Random } from '../random.ts'
import { LocalCalendar } from './calendar.ts'
import type { Call, DailyHistory, Replica } from './history.ts'
import { type DailyPlan, MAX_RUN_MS, MAX_SKEW_MS, type Step } from './plan.ts'

const STREAM_ID = 14_001
const JOB = 'daily'
/** A call of a process that crashes never returns. Its last message has arrived by then. */
const MAX_CALL_MS = 5 * MINUTE_MS

interface Process {
  readonly locks: Locks
  readonly runtime: SimulatedRuntime
  readonly random: Random
  started: { readonly replica: Replica; readonly jobs: readonly Job<void>[] } | undefined
  runningCount: number
}

export class DailyWorld {
  readonly history: DailyHistory = {
    replicas: [],
    runs: [],
    attempts: new Map(),
    calls: [],
    faults: [],
    missed: [],
    concurrentRuns: [],
  }

  readonly traceLines: string[] = []
  readonly #seed: number
  readonly #plan: DailyPlan
  readonly #library: Library
  readonly #time: SimulatedTime
  readonly #server: Backend
  readonly #processes = new Map<string, Process>()
  readonly #runtimes: SimulatedRuntime[] = []
  readonly #isTraced: boolean

  constructor(seed: number, plan: DailyPlan, library: Library, isTraced: boolean) {
    this.#seed = seed
    this.#plan = plan
    this.#library = library
    this.#isTraced = isTraced
    this.#time = new SimulatedTime(seed)
    this.#server = library.memoryBackend({ clocks: this.#createRuntime('server', 0) })
  }

  async run(): Promise<void> {
    const { steps, until } = this.#plan
    try {
      for (const step of steps.filter(({ at }) => at < until)) {
        await this.#time.advance(step.at - this.#now)
        this.#trace(JSON.stringify({ ...step, at: undefined }))
        this.#play(step)
      }
      await this.#time.advance(until - this.#now)
    } finally {
      // No process of this schedule may keep running during the next one.
      for (const runtime of this.#runtimes) runtime.kill()
    }
  }

  get #now(): number {
    return this.#plan.from + this.#time.now
  }

  #play(step: Step): void {
    if (step.kind === 'partition' || step.kind === 'lossy')
      return void this.history.faults.push({ from: step.at, until: step.at + step.forMs })
    const process = this.#processes.get(step.process) ?? this.#connect(step.process)
    this.#processes.set(step.process, process)
    switch (step.kind) {
      case 'start':
        return this.#start(process, step)
      case 'stop':
        return this.#stop(process)
      case 'crash':
        this.#stop(process)
        this.#processes.delete(step.process)
        return process.runtime.kill()
      case 'rerun': {
        const run = this.history.runs.at(-1 - step.runsBack)
        return void (run && this.#call(process, step.kind, run.scheduledAt))
      }
      default:
        return void this.#call(process, step.kind, undefined)
    }
  }

  #start(process: Process, step: Extract<Step, { kind: 'start' }>): void {
    const { schedule, attempts, backoffMs, failureRate, hasSecondJob, until } = this.#plan
    const { locks, random } = process
    const { zone, immediately } = step
    this.#stop(process)
    const replica: Replica = { process: step.process, zone, immediately, from: this.#now, until }
    this.history.replicas.push(replica)
    const options = { cron: new LocalCalendar(schedule).cron, timeZone: zone }
    const job = locks.job(JOB, options, async (context) => {
      this.#recordRun(replica, context)
      await this.#work(process, context)
      if (random.chance(failureRate)) throw new Error('the job has failed')
    })
    const jobs = hasSecondJob
      ? [locks.job(step.process, options, (context) => this.#work(process, context)), job]
      : [job]
    for (const each of jobs) each.start({ attempts, backoff: backoffMs, immediately })
    process.started = { replica, jobs }
  }

  #stop(process: Process): void {
    if (!process.started) return
    process.started.replica.until = this.#now
    for (const job of process.started.jobs) void job.stop()
    process.started = undefined
  }

  #recordRun(replica: Replica, { scheduledAt, attempt, isTriggered, lease }: JobContext): void {
    const fencingToken = String(lease.fencingToken)
    const run = { attempt, isTriggered, fencingToken }
    this.history.runs.push({ ...run, replica, scheduledAt: scheduledAt.getTime(), from: this.#now })
    this.#trace(`${replica.process}: runs ${JSON.stringify({ scheduledAt, ...run })}`)
  }

  async #work(process: Process, { signal }: JobContext): Promise<void> {
    if (process.runningCount > 0) this.history.concurrentRuns.push(this.#now)
    process.runningCount += 1
    await new Promise((resolve) => {
      process.runtime.after(process.random.between(0, MAX_RUN_MS), () => resolve(undefined))
      signal.addEventListener('abort', resolve)
    })
    process.runningCount -= 1
  }

  async #call({ locks }: Process, kind: Call['kind'], at: number | undefined): Promise<void> {
    const from = this.#now
    const call: Call = {
      kind,
      scheduledAt: at,
      from,
      until: from + MAX_CALL_MS,
      isConfirmed: false,
    }
    this.history.calls.push(call)
    try {
      if (kind === 'remove') await locks.admin.removeJob(JOB)
      else await locks.admin.triggerJob(JOB, at === undefined ? {} : { scheduledAt: new Date(at) })
      call.until = this.#now
      call.isConfirmed = true
    } catch (error) {
      const { code, name } = error as Error & { code?: string }
      call.errorCode = name.endsWith('RangeError') ? 'RangeError' : (code ?? name)
    }
    this.#trace(`the ${kind} has ended with ${call.errorCode ?? 'a success'}`)
  }

  #connect(name: string): Process {
    const random = new Random(this.#seed, STREAM_ID, this.#runtimes.length)
    const runtime = this.#createRuntime(name, random.integer(-MAX_SKEW_MS, MAX_SKEW_MS))
    const view = createBackendView(this.#server)
    const observed: Backend = {
      ...view,
      execute: (commands) =>
        view.execute(commands).map((reply, index) => this.#observe(commands[index]!, reply)),
    }
    const faults = this.#plan.steps.flatMap((step) =>
      step.process === name && (step.kind === 'partition' || step.kind === 'lossy') ? step : [],
    )
    const drawFault = (): Fault => {
      const fault = faults.find(({ at, forMs }) => at <= this.#now && this.#now < at + forMs)
      return drawDelivery(random, fault?.kind)
    }
    const backend = createFaultyBackend(observed, drawFault, runtime)
    const locks = this.#library.connectWithTimeouts({}, backend, {
      runtime,
      logger: { debug() {}, warn: (message) => this.#recordWarning(name, message) },
      jobConcurrency: this.#plan.hasSecondJob ? 1 : undefined,
    })
    return { locks, runtime, random, started: undefined, runningCount: 0 }
  }

  #recordWarning(process: string, message: string): void {
    const missed = new RegExp(`"${JOB}" has missed its occurrence of (\\S+Z)`).exec(message)
    if (missed) this.history.missed.push(Date.parse(missed[1]!))
    this.#trace(`${process}: ${message.split('\n', 1)[0]}`)
  }

  /** Records the grants of the job's lock, and when the server has stored each step of an attempt. */
  async #observe<T>(command: Command, reply: Promise<T>): Promise<T> {
    const result = await reply
    if (command.op === 'inspect' && result && !this.#plan.hasServerClock)
      return { ...result, nowMs: undefined }
    if (command.op !== 'acquire') return result
    const { status, fencingToken } = result as { status: string; fencingToken?: number }
    if (status !== 'held') return result
    const { attempts } = this.history
    const { name, metadata } = command.request
    if (name === `lock:${JOB}` && !attempts.has(String(fencingToken)))
      attempts.set(String(fencingToken), { lockedAt: this.#now })
    if (name !== `job:${JOB}`) return result
    const { jobRecord } = JSON.parse(metadata!) as { jobRecord: { type: string; runId?: string } }
    const attempt = attempts.get(jobRecord.runId ?? '')
    if (attempt) attempt[`${jobRecord.type as 'started' | 'failed' | 'succeeded'}At`] = this.#now
    if (jobRecord.type !== 'defined') this.#trace(`server: stores ${JSON.stringify(jobRecord)}`)
    return result
  }

  #createRuntime(host: string, skewMs: number): SimulatedRuntime {
    const runtime = this.#time.runtime({ host })
    runtime.shiftWallClock(Math.floor(this.#now) - runtime.wallMs() + skewMs)
    this.#runtimes.push(runtime)
    return runtime
  }

  #trace(line: string): void {
    if (!this.#isTraced) return
    this.traceLines.push(
      `${this.#time.now.toFixed(2)} ${new Date(this.#now).toISOString()} ${line}`,
    )
  }
}

function drawDelivery(random: Random, fault: 'partition' | 'lossy' | undefined): Fault {
  const maxDelayMs = fault && random.chance(0.2) ? 3000 : 10
  const delays = { requestMs: random.between(1, maxDelayMs), replyMs: random.between(1, 10) }
  if (fault === 'partition') return { ...delays, lose: 'request', silent: true }
  if (!fault || random.chance(0.7)) return delays
  if (random.chance(0.3)) return { ...delays, duplicateAfterMs: random.between(1, 5000) }
  return { ...delays, lose: random.pick(['request', 'reply'] as const), silent: random.chance(0.5) }
}
