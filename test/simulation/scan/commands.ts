/** The modes of `npm run simulate` that use all cores. Each returns whether it has passed. */

import { SOURCE_DIR } from '../library.ts'
import { type ModelName, MODELS } from '../models.ts'
import { type Mutant, withMutatedSources } from '../mutant.ts'
import { formatCoverage } from './coverage.ts'
import { formatCost, formatGroup, formatSummary, formatTotals, hasPassed } from './report.ts'
import { runConcurrently, Runner } from './runner.ts'
import { Scan, type ScanOptions } from './scan.ts'

type Options = Omit<ScanOptions, 'sourceDir' | 'onNewGroup'>

export async function scanSources(options: Options): Promise<boolean> {
  const scan = new Scan({
    ...options,
    sourceDir: SOURCE_DIR,
    onNewGroup: (group) => console.log(`NEW ${formatGroup(group)}`),
  })
  await runWithProgress(scan, options)
  if (scan.coverage.size > 0) console.log(`\n${formatCoverage(scan.coverage, SOURCE_DIR)}`)
  const isPassed = hasPassed(scan, options.durationMs / 60_000)
  const verdict = isPassed ? 'passed' : 'FAILED'
  console.log(`\n${formatSummary(scan)}\n`)
  console.log(`${options.signal.aborted ? 'interrupted' : verdict}: ${formatTotals(scan)}`)
  return isPassed
}

/**
 * Scans until a schedule fails with the mutant, but not without it.
 *
 * @param replayArgs - The arguments that select the mutant.
 */
export function scanMutant(
  mutant: Mutant,
  replayArgs: readonly string[],
  options: Options,
): Promise<boolean> {
  return withMutatedSources(mutant, SOURCE_DIR, async (sourceDir) => {
    const caught = new AbortController()
    const scan = new Scan({
      ...options,
      sourceDir,
      baselineDir: SOURCE_DIR,
      signal: AbortSignal.any([options.signal, caught.signal]),
      onNewGroup: (group) => {
        console.log(formatGroup(group, replayArgs))
        caught.abort()
      },
      onBaselineFailure: (group) => console.log(`Also without the mutant: ${formatGroup(group)}`),
    })
    await runWithProgress(scan, options)
    const verdictIfUncaught = options.signal.aborted ? 'interrupted after' : 'SURVIVED'
    const verdict = caught.signal.aborted ? 'caught after' : verdictIfUncaught
    console.log(`${mutant.name}: ${verdict} ${formatCost(scan.progress)}`)
    return caught.signal.aborted
  })
}

async function runWithProgress(
  scan: Scan,
  { models, workers, durationMs }: Options,
): Promise<void> {
  const minutes = durationMs / 60_000
  console.log(`Scanning for ${minutes} min with ${workers} workers: ${models.join(', ')}`)
  const startedAt = performance.now()
  const printProgress = (): void => {
    const elapsedMinutes = (performance.now() - startedAt) / 60_000
    console.log(`${elapsedMinutes.toFixed(1)} of ${minutes} min: ${formatTotals(scan)}`)
  }
  const timer = setInterval(printProgress, Math.min(Math.max(durationMs / 10, 6000), 30_000))
  await scan.run().finally(() => clearInterval(timer))
}

/** Runs each mutant on the fixed seeds of its model. */
export async function checkMutants({
  models,
  workers,
  signal,
}: Pick<Options, 'models' | 'workers' | 'signal'>): Promise<boolean> {
  // The longest searches start first, so that no core idles at the end.
  const all = models
    .flatMap((model) => MODELS[model].mutants.map((mutant) => ({ model, mutant })))
    .sort((a, b) => b.mutant.maxSeeds - a.mutant.maxSeeds)
  const remaining = all.values()
  let caughtCount = 0
  await runConcurrently(workers, signal, async (workerSignal) => {
    for (const { model, mutant } of remaining)
      await withMutatedSources(mutant, SOURCE_DIR, async (sourceDir) => {
        const runner = new Runner({ sourceDir, signal: workerSignal })
        try {
          if (await isCaught(runner, model, mutant)) caughtCount += 1
        } finally {
          await runner.close()
        }
      })
  })
  console.log(`${caughtCount} of ${all.length} mutants caught`)
  return caughtCount === all.length
}

/** Only a checker can catch a mutant, because a crash may just show that its patch is broken. */
async function isCaught(
  runner: Runner,
  model: ModelName,
  { name, maxSeeds, firstSeed = 1 }: Mutant,
): Promise<boolean> {
  const lastSeed = firstSeed + maxSeeds - 1
  for (let seed = firstSeed; seed <= lastSeed; seed += 1) {
    const { violations, error } = await runner.run({ model, seed })
    if (error && error.checker !== 'unhandled-rejection') {
      console.log(`${name}: FAILED at seed ${seed}: ${error.checker}: ${error.text}`)
      return false
    }
    if (violations.length === 0) continue
    const checkers = new Set(violations.map(({ checker }) => checker))
    console.log(`${name}: caught at seed ${seed} of ${lastSeed} by ${[...checkers].join(', ')}`)
    return true
  }
  console.log(`${name}: SURVIVED ${maxSeeds} seeds`)
  return false
}
