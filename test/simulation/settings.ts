/** Validates the arguments of `npm run simulate`, which main.ts describes. */

import { availableParallelism } from 'node:os'
import { pathToFileURL } from 'node:url'
import type { parseArgs } from 'node:util'
import { type ModelName, MODELS } from './models.ts'
import type { Mutant } from './mutant.ts'
import { getRedisSkipReason } from './redis/script-host.ts'

export const OPTIONS = {
  minutes: { type: 'string' },
  workers: { type: 'string' },
  coverage: { type: 'boolean' },
  'first-seed': { type: 'string' },
  seeds: { type: 'string' },
  trace: { type: 'boolean' },
  model: { type: 'string' },
  mutant: { type: 'string' },
  'mutant-file': { type: 'string' },
  mutants: { type: 'boolean' },
} as const

type Args = ReturnType<typeof parseArgs<{ options: typeof OPTIONS }>>['values']
type OptionName = keyof typeof OPTIONS

const CONFLICTS: Partial<Record<OptionName, readonly OptionName[]>> = {
  minutes: ['seeds', 'trace', 'mutants'],
  mutants: ['seeds', 'trace', 'mutant'],
  coverage: ['mutant'],
}
/** Each of these options needs one of the others. */
const PREREQUISITES: typeof CONFLICTS = {
  workers: ['minutes', 'mutants'],
  coverage: ['minutes'],
  'first-seed': ['minutes'],
  'mutant-file': ['mutant'],
}
const MODEL_NAMES = Object.keys(MODELS) as ModelName[]

export interface Settings {
  /** Exactly one, except for a scan and for `--mutants`. */
  readonly models: readonly ModelName[]
  readonly mutant: Mutant | undefined
  readonly workers: number
  /** 0 unless this is a scan. */
  readonly durationMs: number
  readonly firstSeed: number | undefined
  readonly hasCoverage: boolean
  readonly seeds: readonly [from: number, to: number]
}

/** @throws If an argument is invalid, or would be ignored. */
export async function parseSettings(args: Args): Promise<Settings> {
  checkCombination(args)
  const mutant = await findMutant(args)
  const isParallel = args.minutes !== undefined || args.mutants
  const owner = MODEL_NAMES.find((name) => MODELS[name].mutants.some((each) => each === mutant))
  const defaultModels = isParallel && !args.model ? listRunnableModels() : [owner ?? 'memory']
  const models = [...new Set(args.model?.split(',').map(parseModelName) ?? defaultModels)]
  if (models.length > 1 && !isParallel)
    throw new Error('each model has its own seeds; name one model, or add --minutes')
  const skipReason = models.includes('redis') && getRedisSkipReason()
  if (skipReason) throw new Error(`cannot simulate redis: ${skipReason}`)
  const { firstSeed = 1, maxSeeds = 1000 } = mutant ?? {}
  return {
    models,
    mutant,
    workers: parsePositive(args, 'workers', 'integer') ?? availableParallelism(),
    durationMs: (parsePositive(args, 'minutes', 'number') ?? 0) * 60_000,
    firstSeed: parsePositive(args, 'first-seed', 'integer'),
    hasCoverage: args.coverage ?? false,
    seeds: parseSeeds(args.seeds ?? `${firstSeed}..${firstSeed + maxSeeds - 1}`),
  }
}

/** Returns the models that this machine can run, and reports the others. */
function listRunnableModels(): ModelName[] {
  const skipReason = getRedisSkipReason()
  if (skipReason === undefined) return MODEL_NAMES
  console.log(`Skipping redis: ${skipReason}`)
  return MODEL_NAMES.filter((name) => name !== 'redis')
}

function checkCombination(args: Args): void {
  const given = Object.keys(args) as OptionName[]
  for (const name of given) {
    const conflict = CONFLICTS[name]?.find((other) => given.includes(other))
    if (conflict) throw new Error(`--${name} cannot be combined with --${conflict}; see --help`)
    const needed = PREREQUISITES[name]
    if (needed && !needed.some((other) => given.includes(other)))
      throw new Error(`--${name} needs --${needed.join(' or --')}`)
  }
}

async function findMutant({
  mutant: name,
  'mutant-file': file,
}: Args): Promise<Mutant | undefined> {
  if (name === undefined) return undefined
  const lists =
    file === undefined
      ? Object.values(MODELS).map(({ mutants }) => mutants)
      : Object.values((await import(pathToFileURL(file).href)) as Record<string, Mutant[]>)
  const mutant = lists.flat().find((each) => each.name === name)
  if (!mutant) throw new Error(`unknown mutant ${name}; see ${file ?? 'the mutants.ts files'}`)
  return mutant
}

function parsePositive(
  args: Args,
  name: OptionName,
  kind: 'integer' | 'number',
): number | undefined {
  if (args[name] === undefined) return undefined
  const value = Number(args[name])
  const isValid = kind === 'integer' ? Number.isSafeInteger(value) : Number.isFinite(value)
  if (isValid && value > 0) return value
  throw new Error(`--${name} is '${args[name]}'; use a positive ${kind}`)
}

function parseSeeds(text: string): Settings['seeds'] {
  const [, from, to = from] = /^(\d{1,15})(?:\.\.(\d{1,15}))?$/.exec(text) ?? []
  if (Number(from) <= Number(to)) return [Number(from), Number(to)]
  throw new Error(`--seeds is '${text}'; use a range such as 1..5000, or one number`)
}

function parseModelName(name: string): ModelName {
  if (Object.hasOwn(MODELS, name)) return name as ModelName
  throw new Error(`unknown model ${name}; expected one of: ${MODEL_NAMES.join(', ')}`)
}
