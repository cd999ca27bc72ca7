/**
 * Runs a started job on three replicas for the year 2026, with crashes, pauses, outages, deploys,
 * downtime and wrong clocks, while an operator pauses and triggers it. Compares its runs with a calendar that is written by hand.
 */

import { expect, test } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { JobContext, Locks } from '../../src/index.ts'
import { type SimulatedRuntime, SimulatedTime } from '../../src/testing/simulated.ts'
import { connect } from '../harness/connect.ts'
import { createBackendView } from '../harness/helpers/backend-view.ts'
import { SEED } from '../harness/helpers/settings.ts'
import { createFaultyBackend } from '../harness/proxies/faulty-backend.ts'
import { DAY, EPOCH, hang, HOUR, MINUTE, sleep, untilAborted } from './helpers.ts'

const ATTEMPTS = 3
const SKEWS_MS = [0, DAY, -4 * MINUTE]
/** Berlin is two hours ahead of UTC between these instants, and otherwise one. */
const [SUMMER_START, SUMMER_END] = [Date.UTC(2026, 2, 29, 1), Date.UTC(2026, 9, 25, 1)]

/**
 * Returns when the clocks in Berlin show 02:30 and 14:30. The 02:30 that the start of summer time
 * skips is due at the change, and the one that its end repeats is due the first time.
 */
function listOccurrences(): number[] {
  const localTimes = Array.from(
    { length: 2 * 365 },
    (_, index) => EPOCH + (2.5 + 12 * index) * HOUR,
  )
  return localTimes.map((local) => {
    const [inSummer, inWinter] = [local - 2 * HOUR, local - HOUR]
    if (inSummer >= SUMMER_START && inSummer < SUMMER_END) return inSummer
    return inWinter >= SUMMER_START && inWinter < SUMMER_END ? SUMMER_START : inWinter
  })
}

interface Run {
  readonly scheduledAt: number
  readonly attempt: number
  readonly isTriggered: boolean
  readonly startedAt: number
  endedAt?: number
  /** A paused process can outlive its lease, so only its signal protects the next run. */
  wasPaused?: boolean
  /** A graceful shutdown costs no attempt. */
  wasShutDown?: boolean
  hasSucceeded?: boolean
}

interface Replica {
  readonly index: number
  readonly runtime: SimulatedRuntime
  readonly locks: Locks
}

type Fault = 'throw' | 'crash' | 'pause' | 'deploy' | 'outage' | 'downtime'
const RUN_FAULTS: readonly Fault[] = ['throw', 'throw', 'crash', 'pause', 'deploy', 'outage']

class Service {
  readonly runs: Run[] = []
  readonly faults: Fault[] = []
  readonly time = new SimulatedTime(SEED)
  readonly nemesis = this.time.runtime()
  readonly #server = memoryBackend({ clocks: this.nemesis })
  readonly warnings: string[] = []
  readonly admin = connect(createBackendView(this.#server), { runtime: this.time.runtime() }).admin
  readonly #replicas = new Map<number, Replica>()
  #isServerDown = false

  get now(): number {
    return EPOCH + this.time.now
  }

  startAll(): void {
    for (const index of SKEWS_MS.keys()) this.#start(index)
  }

  killAll(): void {
    for (const { runtime } of this.#replicas.values()) runtime.kill()
  }

  #start(index: number): void {
    const runtime = this.time.runtime()
    runtime.shiftWallClock(SKEWS_MS[index]!)
    const plan = () => (this.#isServerDown ? ({ lose: 'request' } as const) : undefined)
    const backend = createFaultyBackend(createBackendView(this.#server), plan, runtime)
    const logger = { warn: (message: string) => void this.warnings.push(message), debug() {} }
    const locks = connect(backend, { runtime, logger })
    const replica = { index, runtime, locks }
    this.#replicas.set(index, replica)
    const schedule = { cron: '30 2,14 * * *', timeZone: 'Europe/Berlin' }
    locks
      .job('report', schedule, (context) => this.#run(replica, context))
      .start({ attempts: ATTEMPTS })
  }

  async #run(replica: Replica, context: JobContext): Promise<void> {
    const { scheduledAt, attempt, isTriggered, signal, lease } = context
    const run: Run = {
      scheduledAt: scheduledAt.getTime(),
      attempt,
      isTriggered,
      startedAt: this.now,
    }
    this.runs.push(run)
    const aborted = untilAborted(context)
    const work = (ms: number): Promise<void> => Promise.race([sleep(replica.runtime, ms), aborted])
    try {
      await work(20_000 * this.nemesis.random())
      const fault = RUN_FAULTS[Math.floor(3 * RUN_FAULTS.length * this.nemesis.random())]
      if (fault) await this.#inject(fault, replica, run)
      await work(5000)
      lease.assertHeld()
      run.hasSucceeded = !signal.aborted
    } finally {
      run.endedAt ??= this.now
    }
  }

  async #inject(fault: Fault, { index, runtime, locks }: Replica, run: Run): Promise<void> {
    const { nemesis } = this
    const replace = (): void => {
      runtime.kill()
      nemesis.after(20_000, () => this.#start(index))
    }
    this.faults.push(fault)
    if (fault === 'throw') throw new Error('planned failure')
    if (fault === 'deploy') {
      run.wasShutDown = true
      void locks.close().then(replace)
    }
    if (fault === 'crash') {
      run.endedAt = this.now
      replace()
      await hang()
    }
    if (fault === 'pause') {
      run.wasPaused = true
      runtime.pause()
      nemesis.after(3 * MINUTE, () => runtime.resume())
    }
    if (fault === 'outage') {
      this.#isServerDown = true
      nemesis.after(90_000 * nemesis.random(), () => (this.#isServerDown = false))
    }
  }
}

test('in a year of faults, pauses and triggers, no occurrence is missed, repeated or early', async () => {
  const service = new Service()
  const { time, runs, faults, admin, nemesis } = service
  const until = (at: number): Promise<void> => time.advance(at - service.now)
  const occurrences: number[] = []
  const triggers: { readonly scheduledAt: number; readonly startedAt: number }[] = []
  let isPaused = false
  const downtimes = new Set<number>()
  service.startAll()
  for (const [index, at] of listOccurrences().entries()) {
    if (!isPaused) occurrences.push(at)
    if (nemesis.random() < 0.03) {
      await until(at - 5 * MINUTE)
      service.killAll()
      await until(at + 40 * MINUTE)
      service.startAll()
      faults.push('downtime')
      downtimes.add(at)
    }
    await until(at + 2 * HOUR)
    const status = await admin.inspectJob('report')
    expect([status?.isMissed, status?.pause !== undefined]).toEqual([false, isPaused])
    // One pause lasts for 30 days, far longer than any other record, and ends before summer time.
    const isLongPause = index >= 100 && index < 160
    const mayPause = index < 100 || index > 180
    const wantsPause: boolean =
      isLongPause || (mayPause && nemesis.random() < (isPaused ? 0.7 : 0.04))
    const hasAttempt = occurrences.at(-1) === at
    if (wantsPause !== isPaused)
      await (wantsPause ? admin.pauseJob('report') : admin.resumeJob('report'))
    isPaused = wantsPause
    // Otherwise, a triggered attempt that fails is retried, like any other.
    const isSettled = isPaused || (hasAttempt && status?.isFailing === false)
    if (isSettled && !isLongPause && nemesis.random() < 0.1) {
      await until(at + 4 * HOUR)
      await admin.triggerJob('report')
      triggers.push({ scheduledAt: at, startedAt: service.now })
    }
  }
  await until(EPOCH + 365 * DAY)

  expect(runs.filter(({ isTriggered }) => isTriggered)).toMatchObject(
    triggers.map(({ scheduledAt, startedAt }) => ({
      scheduledAt,
      startedAt: expect.toSatisfy((at: number) => at - startedAt < 1000) as unknown,
    })),
  )
  expect(service.warnings.filter((warning) => warning.includes('JOB_MISSED'))).toEqual([])
  const scheduledRuns = runs.filter(({ isTriggered }) => !isTriggered)
  const runsByOccurrence = Map.groupBy(scheduledRuns, ({ scheduledAt }) => scheduledAt)
  expect([...runsByOccurrence.keys()]).toEqual(occurrences)
  for (const [at, attempts] of runsByOccurrence) {
    const outcomes = attempts.map((run) => [run.attempt, run.hasSucceeded === true])
    // Only the last attempt succeeds, and the job gives up only after all of them.
    const freeCount = attempts.filter(({ wasShutDown }) => wasShutDown).length
    const mayFail = attempts.length === ATTEMPTS + freeCount && !attempts.at(-1)!.wasShutDown
    const lastOutcome: unknown = mayFail ? expect.any(Boolean) : true
    expect(outcomes, new Date(at).toISOString()).toEqual(
      attempts
        .slice(0, ATTEMPTS + freeCount)
        .map((_, index) => [index + 1, index === attempts.length - 1 ? lastOutcome : false]),
    )
    const delayMs = attempts[0]!.startedAt - at - (downtimes.has(at) ? 40 * MINUTE : 0)
    expect(delayMs, new Date(at).toISOString()).toSatisfy((ms: number) => ms >= 0 && ms < 1000)
  }
  const unpaused = runs.filter(({ wasPaused }) => !wasPaused)
  expect(
    unpaused.filter((run, index) => run.startedAt < (unpaused[index - 1]?.endedAt ?? 0)),
  ).toEqual([])
  expect(occurrences).toContain(SUMMER_START)
  expect(new Set(faults).size).toBe(6)
  expect(triggers.length).toBeGreaterThan(10)
  expect(occurrences.length).toSatisfy((count: number) => count > 400 && count < 670)
})
