import { randomInt } from 'node:crypto'
import { CaseCounter } from '../../harness/history/exemptions.ts'
import { addEffects, createRequiredCounts, type EffectCounts } from '../fault-effects.ts'
import { type ModelName, MODELS } from '../models.ts'
import { addCoverage, type Coverage } from './coverage.ts'
import {
  type Failure,
  runConcurrently,
  Runner,
  type ScheduleId,
  type ScheduleOutcome,
} from './runner.ts'
import { isMinor } from './severity.ts'
import { SizeTable } from './size-table.ts'

/** Above the fixed seeds of the tests, and well within the 32 bits that `Random` uses. */
const FIRST_SEEDS = [1_000_000, 2_000_000_000] as const

export interface ScanOptions {
  readonly models: readonly ModelName[]
  readonly workers: number
  /** No schedule starts after this time, except for the first one of each model. */
  readonly durationMs: number
  readonly sourceDir: string
  /** If set, a failure only counts if these sources pass the same schedule. */
  readonly baselineDir?: string | undefined
  /** The first seed of each model. By default, they are random. */
  readonly firstSeed?: number | undefined
  readonly hasCoverage?: boolean
  /** The real time after which a schedule counts as hung. */
  readonly timeoutMs?: number
  /** Ends the scan at once. */
  readonly signal: AbortSignal
  readonly onNewGroup: (group: FailureGroup) => void
  readonly onBaselineFailure?: (group: FailureGroup) => void
}

/** The failures of one model that differ only in names and numbers, with the first as an example. */
export interface FailureGroup extends Failure {
  readonly model: ModelName
  readonly seeds: number[]
}

interface ModelProgress {
  readonly model: ModelName
  readonly firstSeed: number
  startedCount: number
  finishedCount: number
  elapsedMs: number
  cpuMs: number
}

/** Runs new schedules in several processes, gives each model the same time, and groups failures. */
export class Scan {
  readonly progress: readonly ModelProgress[]
  readonly cases: CaseCounter = new CaseCounter()
  readonly groups: Map<string, FailureGroup> = new Map()
  readonly effects: EffectCounts
  readonly coverage: Coverage = new Map()
  readonly sizes: SizeTable = new SizeTable()
  readonly #options: ScanOptions

  constructor(options: ScanOptions) {
    this.#options = options
    this.progress = options.models.map((model) => ({
      model,
      firstSeed: options.firstSeed ?? randomInt(...FIRST_SEEDS),
      startedCount: 0,
      finishedCount: 0,
      elapsedMs: 0,
      cpuMs: 0,
    }))
    // A single model may leave out a kind of fault on purpose.
    const omitted = (Object.keys(MODELS) as ModelName[]).filter(
      (name) => !options.models.includes(name),
    )
    // Redis has only one model, which a machine without the server skips.
    this.effects = omitted.every((name) => name === 'redis') ? createRequiredCounts(omitted) : {}
  }

  /** Settles when all processes have ended. */
  run(): Promise<void> {
    const { workers, durationMs, signal } = this.#options
    const until = performance.now() + durationMs
    return runConcurrently(workers, signal, (workerSignal) => this.#work(until, workerSignal))
  }

  async #work(until: number, signal: AbortSignal): Promise<void> {
    const { baselineDir, hasCoverage, onBaselineFailure } = this.#options
    const runner = new Runner({ ...this.#options, signal })
    const baseline = baselineDir ? new Runner({ sourceDir: baselineDir, signal }) : undefined
    try {
      for (let next = this.#chooseModel(until); next; next = this.#chooseModel(until)) {
        const schedule = { model: next.model, seed: next.firstSeed + next.startedCount }
        next.startedCount += 1
        const startedAt = performance.now()
        const outcome = await runner.run(schedule)
        next.elapsedMs += performance.now() - startedAt
        next.finishedCount += 1
        for (const [key, count] of Object.entries(outcome.cases)) this.cases.count(key, count)
        next.cpuMs += outcome.cpuMs
        if (outcome.reached) this.sizes.add(outcome.reached.server, outcome.reached.sizes)
        addEffects(this.effects, outcome.effects)

        const failure = chooseFailure(outcome)
        if (!failure) continue
        const known = baseline && chooseFailure(await baseline.run(schedule))
        if (known) onBaselineFailure?.({ ...known, model: schedule.model, seeds: [schedule.seed] })
        else this.#addFailure(schedule, failure)
      }
      const coverage = hasCoverage && (await runner.takeCoverage())
      if (coverage) addCoverage(this.coverage, coverage)
    } finally {
      await Promise.all([runner.close(), baseline?.close()])
    }
  }

  #chooseModel(until: number): ModelProgress | undefined {
    const untried = this.progress.find(({ startedCount }) => startedCount === 0)
    if (untried || performance.now() >= until) return untried
    return this.progress.reduce((least, each) => (each.elapsedMs < least.elapsedMs ? each : least))
  }

  #addFailure({ model, seed }: ScheduleId, failure: Failure): void {
    const key = `${model} ${getSignature(failure)}`
    const group = this.groups.get(key) ?? { ...failure, model, seeds: [] }
    this.groups.set(key, group)
    if (group.seeds.push(seed) === 1) this.#options.onNewGroup(group)
  }
}

/**
 * One bug often alerts several checkers. Two holders must never hide in another group, nor a fatal
 * finding behind a minor one.
 */
export function chooseFailure({
  violations,
  error,
}: Pick<ScheduleOutcome, 'violations' | 'error'>): Failure | undefined {
  const failures = error ? [...violations, error] : violations
  return (
    failures.find(({ checker }) => checker === 'exclusion') ??
    failures.find((failure) => !isMinor(failure)) ??
    failures[0]
  )
}

/** Replaces each quoted name, each word with a digit, and each list of them. */
export function getSignature({ checker, text }: Failure): string {
  const masked = text.replaceAll(/"[^"]*"|[^\s"]*\d[^\s"]*/g, '#')
  return `${checker}: ${masked.replaceAll(/#(?:,? (?:and )?#)+/g, '#')}`
}
