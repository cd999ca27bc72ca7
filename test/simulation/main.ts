/**
 * Runs simulated schedules from their seeds.
 *
 *   npm run simulate -- --seeds 1..5000         runs until a schedule fails, and shrinks it
 *   npm run simulate -- --seeds 42 --trace      runs one schedule and prints its full trace
 *   npm run simulate -- --model etcd            uses another model than the in-memory one (see
 *                                               models.ts). Each model has its own seeds
 *   npm run simulate -- --mutants               runs each mutant (or a model's) until detected
 *   npm run simulate -- --mutant NAME           one mutant, in its smallest failing schedule
 *
 * Exits with 0 if there was no violation or, for mutants, if all were detected. Otherwise exits
 * with 1.
 */
import { loadLibrary, SOURCE_DIR } from './library.ts'
import type { ModelName } from './models.ts'
import { MODELS } from './models.ts'
import type { Mutant } from './mutant.ts'
import { withMutant } from './mutant.ts'
import { runPlan } from './run.ts'
import { formatReport, shrink } from './shrink.ts'
import { parseScriptArgs } from '../../harness/processes/parse-script-args.ts'

const { values } = parseScriptArgs(import.meta.url, {
  options: {
    seeds: { type: 'string', default: '1..1000' },
    trace: { type: 'boolean', default: false },
    model: { type: 'string' },
    mutant: { type: 'string' },
    mutants: { type: 'boolean', default: false },
  },
})

/**
 * Within this many schedules, faults must cause a lost update in an unguarded register. Otherwise
 * the simulation is ineffective.
 */
const MIN_SCHEDULES_FOR_LOST_UPDATE = 1000

// Slow acquisitions are expected here, and their warnings would bury the results.
process.removeAllListeners('warning')
// Every schedule creates many errors whose stack traces are never read.
Error.stackTraceLimit = values.trace ? 10 : 0
process.exitCode = (await (values.mutants || values.mutant !== undefined
  ? runMutants()
  : simulate()))
  ? 0
  : 1

async function simulate(): Promise<boolean> {
  const [from = Number.NaN, to = from] = values.seeds.split('..').map(Number)
  if (!(from <= to))
    throw new Error(`--seeds is '${values.seeds}'; use a range such as 1..5000, or one number`)
  const model = parseModelName(values.model ?? 'memory')
  const library = await loadLibrary(SOURCE_DIR)
  let [grants, openLost] = [0, 0]
  for (let seed = from; seed <= to; seed += 1) {
    const plan = MODELS[model].generatePlan(seed)
    const outcome = await runPlan(plan, library, { trace: values.trace })
    if (values.trace) console.log(formatReport(outcome))
    if (outcome.violations.length > 0) {
      console.log(
        `seed ${seed}: ${outcome.violations.map(({ checker, text }) => `${checker}: ${text}`).join('; ')}`,
      )
      if (!values.trace) console.log(formatReport(await shrink(plan, library)))
      return false
    }
    grants += outcome.grants
    openLost += outcome.unguardedLostUpdates
  }
  const schedules = to - from + 1
  console.log(
    `${model}, seeds ${from} to ${to}: ${schedules} schedules, ${grants} grants, no violation; ` +
      `the unguarded registers lost ${openLost} updates`,
  )
  // A run that cannot fail proves nothing.
  return openLost > 0 || schedules < MIN_SCHEDULES_FOR_LOST_UPDATE
}

async function runMutants(): Promise<boolean> {
  // A mutant can also cause unhandled rejections. The checkers still evaluate the run.
  process.on('unhandledRejection', () => {})
  const selectedModel = values.model === undefined ? undefined : parseModelName(values.model)
  const selected = Object.entries(MODELS).flatMap(([model, { mutants }]) =>
    mutants
      .filter(({ name }) => (values.mutant ?? name) === name)
      .flatMap((mutant) =>
        (selectedModel ?? model) === model ? [[model as ModelName, mutant] as const] : [],
      ),
  )
  if (selected.length === 0) throw new Error('no mutant matches; see the mutants.ts files')
  let caughtCount = 0
  for (const [model, mutant] of selected) if (await isCaught(model, mutant)) caughtCount += 1
  console.log(`${caughtCount} of ${selected.length} mutants caught`)
  return caughtCount === selected.length
}

async function isCaught(model: ModelName, mutant: Mutant): Promise<boolean> {
  const { name, maxSeeds } = mutant
  return withMutant(mutant, SOURCE_DIR, async (library) => {
    for (let seed = 1; seed <= maxSeeds; seed += 1) {
      const plan = MODELS[model].generatePlan(seed)
      const { violations } = await runPlan(plan, library)
      if (violations.length === 0) continue
      const checkers = new Set(violations.map(({ checker }) => checker))
      console.log(`${name}: caught at seed ${seed} of ${maxSeeds} by ${[...checkers].join(', ')}`)
      if (values.mutant !== undefined) console.log(formatReport(await shrink(plan, library)))
      return true
    }
    console.log(`${name}: SURVIVED ${maxSeeds} seeds`)
    return false
  })
}

function parseModelName(name: string): ModelName {
  if (name in MODELS) return name as ModelName
  throw new Error(`unknown model ${name}; expected one of: ${Object.keys(MODELS).join(', ')}`)
}
