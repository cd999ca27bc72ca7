/**
 * Fault injection against real servers, which this command starts itself. It kills, pauses, flushes
 * and fails over the servers, and checks that the lock guarantees hold.
 *
 *   npm run verify                           all backends, with mixed faults and with overload;
 *                                            about eight minutes
 *   npm run verify -- --backend redis,etcd   selected backends
 *   npm run verify -- --backend etcd --fault leader-frozen --strikes 20
 *   npm run verify -- --long --out proof     each fault separately, 20 times; takes hours. Skips
 *                                            trials with results in proof/, so it can be resumed
 *   npm run verify -- --list                 list the faults of each backend
 *
 * Exit codes: 0 if the guarantees held, 1 if one was violated, and 2 if the run proved nothing
 * because a server did not start or a fault had no effect.
 */
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import type { Trial } from './report.ts'
import { verdictOf } from './report.ts'
import type { Ear } from './torture/telling.ts'
import { EXIT_CODES, conclusionOf, tellTo } from './torture/telling.ts'
import type { AnyArena, Planned } from './torture/verify.ts'
import { verify } from './torture/verify.ts'
import { textOf } from './environments/here.ts'
import { isMissing } from './environments/databases.ts'
import { ARENAS } from './environments/index.ts'
import { parseScriptArgs } from '../harness/processes/parse-script-args.ts'

const WORKER = resolve('verify/dist/worker.js')

const { values } = parseScriptArgs(import.meta.url, {
  options: {
    backend: { type: 'string' },
    fault: { type: 'string' },
    minutes: { type: 'string', default: '5' },
    strikes: { type: 'string' },
    seed: { type: 'string' },
    long: { type: 'boolean', default: false },
    out: { type: 'string', default: 'verify-report' },
    list: { type: 'boolean', default: false },
  },
})

class UsageError extends Error {}

async function main(): Promise<number> {
  const arenas = chosen('backend', values.backend, ARENAS)
  printLeftOutFaults(arenas)
  if (values.list) return list(arenas)
  const faults = values.fault?.split(',') ?? []
  const known = new Set(arenas.flatMap((arena) => arena.faults.map(({ name }) => name)))
  for (const fault of faults)
    if (!known.has(fault))
      throw new UsageError(`unknown fault ${fault}; expected one of: ${[...known].join(', ')}`)
  const ending = new AbortController()
  for (const signal of ['SIGINT', 'SIGTERM'] as const)
    process.once(signal, () => {
      console.error('\nstopping after the current fault; interrupt again to exit immediately')
      ending.abort()
    })
  mkdirSync(values.out, { recursive: true })
  const strikes =
    values.strikes === undefined ? (values.long ? 20 : 1) : numberOf('strikes', values.strikes)
  const kept = new Kept(values.out, strikes)
  const tell = tellTo(ear)
  const trials = await verify(arenas, {
    seed:
      values.seed === undefined
        ? Math.floor(Math.random() * 2 ** 31)
        : numberOf('seed', values.seed),
    minutes: values.long ? 0 : numberOf('minutes', values.minutes),
    each: values.long,
    strikes,
    faults,
    program: [process.execPath, WORKER],
    signal: ending.signal,
    usesPorcupine: true,
    keep: ({ backend, fault }, events) =>
      writeFileSync(
        join(values.out, `${backend}.${fault}.ndjson`),
        events.map((event) => `${JSON.stringify(event)}\n`).join(''),
      ),
    tell: {
      ...tell,
      ended: (trial) => {
        if (values.long) kept.put(trial)
        tell.ended(trial)
      },
    },
    ...(values.long ? { done: (planned) => kept.find(planned) } : {}),
  })
  ear.now('')
  console.log(conclusionOf(trials))
  return ending.signal.aborted ? 130 : EXIT_CODES[verdictOf(trials)]
}

/**
 * Stores trial results, one file per backend and fault, so that a run can be resumed. A trial that
 * failed or ended early is repeated.
 */
class Kept {
  readonly #directory: string
  readonly #strikes: number

  constructor(directory: string, strikes: number) {
    this.#directory = directory
    this.#strikes = strikes
  }

  find(planned: Planned): Trial | undefined {
    const path = this.#path(planned)
    if (!existsSync(path)) return undefined
    const trial = JSON.parse(readFileSync(path, 'utf8')) as Trial
    return trial.verdict === 'held' && trial.figures.strikes >= this.#strikes ? trial : undefined
  }

  put(trial: Trial): void {
    writeFileSync(this.#path(trial), JSON.stringify(trial))
  }

  #path({ backend, fault }: Planned): string {
    return join(this.#directory, `${backend}.${fault}.json`)
  }
}

const ear: Ear = {
  now: (text) => void (process.stderr.isTTY && process.stderr.write(`\r\u001B[K${text}`)),
  line: (text) => {
    ear.now('')
    console.log(text)
  },
}

/** Lists the faults that this machine cannot inject, so that they are not mistaken for tested. */
function printLeftOutFaults(arenas: readonly AnyArena[]): void {
  const wants = new Map<string, Set<string>>()
  for (const { name, needs } of arenas.flatMap(({ leftOut }) => leftOut)) {
    if (needs === undefined || needs === 'wire') continue
    wants.set(textOf(needs), (wants.get(textOf(needs)) ?? new Set()).add(name))
  }
  for (const [want, names] of wants)
    console.error(`skipped: ${[...names].join(', ')} (requires ${want})`)
}

function list(arenas: typeof ARENAS): number {
  for (const arena of arenas) {
    console.log(arena.name)
    for (const { name, about, breaks } of arena.faults)
      console.log(
        `  ${name.padEnd(22)}  ${about}${breaks === undefined ? '' : `; violates the assumption: ${breaks}`}`,
      )
  }
  return 0
}

function chosen<T extends { readonly name: string }>(
  what: string,
  given: string | undefined,
  all: readonly T[],
): T[] {
  if (given === undefined) return all.filter(({ name }) => !isMissing(name))
  return given.split(',').map((word) => {
    const found = all.find(({ name }) => name === word)
    if (!found)
      throw new UsageError(
        `unknown ${what} ${word}; expected one of: ${all.map(({ name }) => name).join(', ')}`,
      )
    return found
  })
}

function numberOf(option: string, text: string): number {
  const number = Number(text)
  if (!(number >= 0 && text.trim() !== ''))
    throw new UsageError(`--${option} is '${text}'; use a number`)
  return number
}

try {
  process.exitCode = await main()
} catch (error) {
  if (!(error instanceof UsageError)) throw error
  console.error(error.message)
  process.exitCode = 64
}
