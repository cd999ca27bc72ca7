/**
 * Runs simulated schedules: npm run simulate -- OPTIONS
 *
 *   --minutes 20         scans all models with fresh seeds, and groups the failures. From 10
 *                        minutes on, it also fails if a kind of fault had no effect. 0.5 is 30 s
 *     --coverage         also reports the line coverage
 *     --first-seed 7     starts each model at this seed
 *   --seeds 1..5000      runs one model until a schedule fails, and shrinks it. Default: 1..1000
 *     --trace            prints the full trace of each schedule instead
 *   --mutants            runs each mutant on its model's fixed seeds, until it is caught
 *   --mutant NAME        shows the smallest schedule that catches one mutant. With --minutes,
 *                        scans until it is caught, and prints the CPU time
 *     --mutant-file F    takes it from a module that exports an array of mutants
 *
 *   --model etcd,jobs    selects models of test/simulation/models.ts. --seeds takes one, by
 *                        default memory
 *   --workers 4          the number of processes for --minutes and --mutants. Default: all cores
 *
 * Exits with 0 if there was no failure or, for mutants, if all were caught. Otherwise exits with 1,
 * or with 64 for invalid arguments. Only a scan without a mutant tolerates a few minor findings:
 * see "Simulation scans" in tools/README.md.
 */

import { constants } from 'node:os'
import { setImmediate } from 'node:timers/promises'
import { parseScriptArgs } from '../harness/processes/parse-script-args.ts'
import { registerKnobHook } from './knob-hook.ts'
import type { Library } from './library.ts'
import type { Mutant } from './mutant.ts'

registerKnobHook()
// Static imports would load parts of the library before the hook is registered.
const { loadLibrary, SOURCE_DIR } = await import('./library.ts')
const { MODELS } = await import('./models.ts')
const { withMutant } = await import('./mutant.ts')
const { runPlan } = await import('./run.ts')
const { checkMutants, scanMutant, scanSources } = await import('./scan/commands.ts')
const { OPTIONS, parseSettings } = await import('./settings.ts')
const { formatReport, shrink } = await import('./shrink.ts')

/**
 * Within this many schedules, faults must cause a lost update in an unguarded register. Otherwise
 * the simulation is ineffective.
 */
const MIN_SCHEDULES_FOR_LOST_UPDATE = 1000

const { values: args } = parseScriptArgs(import.meta.url, { options: OPTIONS })
const settings = await parseSettings(args).catch((error: Error) => {
  console.error(error.message)
  process.exit(64)
})
const isPassed = await (settings.durationMs > 0 || args.mutants ? runInWorkers() : runHere())
process.exitCode ??= isPassed ? 0 : 1

function runInWorkers(): Promise<boolean> {
  const interrupt = new AbortController()
  // npm forwards Ctrl-C, so a signal may arrive twice.
  for (const name of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const)
    process.on(name, () => {
      process.exitCode = 128 + constants.signals[name]
      interrupt.abort()
    })
  const options = { ...settings, signal: interrupt.signal }
  if (args.mutants) return checkMutants(options)
  if (!settings.mutant) return scanSources(options)
  const fileArgs = args['mutant-file'] ? ['--mutant-file', args['mutant-file']] : []
  return scanMutant(settings.mutant, ['--mutant', settings.mutant.name, ...fileArgs], options)
}

async function runHere(): Promise<boolean> {
  // Slow acquisitions are expected here, and their warnings would bury the results.
  process.removeAllListeners('warning')
  // Every schedule creates many errors whose stack traces are never read.
  const [from, to] = settings.seeds
  if (from < to && !args.trace) Error.stackTraceLimit = 0
  if (settings.mutant) return isCaught(settings.mutant)
  return (await runSeeds(await loadLibrary(SOURCE_DIR))) === 'passed'
}

async function isCaught(mutant: Mutant): Promise<boolean> {
  const isViolated = (await withMutant(mutant, SOURCE_DIR, runSeeds)) === 'violated'
  console.log(`${mutant.name}: ${isViolated ? 'caught' : 'SURVIVED'}`)
  return isViolated
}

async function runSeeds(library: Library): Promise<'passed' | 'violated' | 'ineffective'> {
  const [from, to] = settings.seeds
  const model = settings.models[0]!
  const { trace = false } = args
  let [grants, lostUpdates] = [0, 0]
  let hasRegisters = false
  const rejections: unknown[] = []
  process.on('unhandledRejection', (error) => rejections.push(error))
  for (let seed = from; seed <= to; seed += 1) {
    const plan = MODELS[model].generatePlan(seed)
    const outcome = await runPlan(plan, library, { trace })
    if (trace) console.log(formatReport(outcome))
    // Node reports a rejection after the microtasks.
    await setImmediate()
    if (rejections.length > 0) console.log(`seed ${seed}: unhandled-rejection:`, rejections[0])
    if (outcome.violations.length > 0) {
      console.log(
        `seed ${seed}: ${outcome.violations.map(({ checker, text }) => `${checker}: ${text}`).join('; ')}`,
      )
      if (trace) return 'violated'
      console.log('Shrinking. The smaller schedule numbers its processes and callers anew:')
      console.log(formatReport(await shrink(plan, library)))
      return 'violated'
    }
    if (rejections.length > 0) return 'violated'
    hasRegisters ||= plan.processes.length > 0
    grants += outcome.grants
    lostUpdates += outcome.unguardedLostUpdates
  }
  const schedules = to - from + 1
  console.log(
    `${model}, seeds ${from} to ${to}: ${schedules} schedules, ${grants} grants, no violation; ` +
      `the unguarded registers lost ${lostUpdates} updates`,
  )
  // A run that cannot fail proves nothing.
  const needsLostUpdate = hasRegisters && schedules >= MIN_SCHEDULES_FOR_LOST_UPDATE
  return lostUpdates > 0 || !needsLostUpdate ? 'passed' : 'ineffective'
}
