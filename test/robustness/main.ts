/**
 * Fault injection against real servers, which this command starts itself. It kills, pauses, flushes
 * and fails over the servers, and checks that the lock guarantees hold.
 *
 *   npm run verify                           all backends, with mixed faults and with overload;
 *                                            about ten minutes
 *   npm run verify -- --backend redis,etcd   selected backends
 *   npm run verify -- --minutes 20           mixed faults for this long in total, not 5 minutes
 *   npm run verify -- --backend etcd --fault leader-frozen --injections 20
 *   npm run verify -- --long --out proof     each fault separately, 20 times; takes hours. Skips
 *                                            tests with results in proof/, so it can be resumed
 *   npm run verify -- --plain-keys           Redis, Sentinel and Cluster with the option plainKeys,
 *                                            beside a client that locks with SET NX. For one of
 *                                            them: --backend cluster+plain-keys
 *   npm run verify -- --list                 list the faults of each backend
 *
 * Exit codes: 0 (valid) if the guarantees held, 1 (invalid) if one was violated, and 2 (unknown) if
 * a server did not start or a fault had no effect.
 */

import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { installPackages } from '../../tools/packages.mjs'
import { parseScriptArgs } from '../harness/processes/parse-script-args.ts'
import { ENVIRONMENTS, PLAIN_KEYS_ENVIRONMENTS, isMissing } from './environments/index.ts'
import { describePrerequisite } from './environments/prerequisites.ts'
import {
  createReporter,
  EXIT_CODES,
  formatSummary,
  type Output,
} from './fault-injection/reporter.ts'
import { type AnyEnvironment, type TestCase, verify } from './fault-injection/verify.ts'
import { combineVerdicts, type TestResult } from './report.ts'

const WORKER = resolve('test/robustness/dist/worker.js')

const { values } = parseScriptArgs(import.meta.url, {
  options: {
    backend: { type: 'string' },
    fault: { type: 'string' },
    minutes: { type: 'string', default: '5' },
    injections: { type: 'string' },
    seed: { type: 'string' },
    long: { type: 'boolean', default: false },
    out: { type: 'string', default: 'verify-report' },
    'plain-keys': { type: 'boolean', default: false },
    list: { type: 'boolean', default: false },
  },
})

class UsageError extends Error {}

async function main(): Promise<number> {
  const environments = selectEnvironments()
  printSkippedFaults(environments)
  if (values.list) return list(environments)
  const faults = values.fault?.split(',') ?? []
  const known = new Set(
    environments.flatMap((environment) => environment.faults.map(({ name }) => name)),
  )
  for (const fault of faults)
    if (!known.has(fault))
      throw new UsageError(`unknown fault ${fault}; expected one of: ${[...known].join(', ')}`)
  if (environments.some(({ name }) => name === 'kubernetes')) await installPackages('integrations')
  const ending = new AbortController()
  for (const signal of ['SIGINT', 'SIGTERM'] as const)
    process.once(signal, () => {
      console.error('\nstopping after the current fault; interrupt again to exit immediately')
      ending.abort()
    })
  mkdirSync(values.out, { recursive: true })
  const injections = parseNumber('injections', values.injections ?? (values.long ? '20' : '1'))
  const store = new ResultStore(values.out, injections)
  const reporter = createReporter(output)
  const results = await verify(environments, {
    seed:
      values.seed === undefined
        ? Math.floor(Math.random() * 2 ** 31)
        : parseNumber('seed', values.seed),
    minutes: values.long ? 0 : parseNumber('minutes', values.minutes),
    isOneTestPerFault: values.long,
    injections,
    faults,
    program: [process.execPath, WORKER],
    signal: ending.signal,
    usesPorcupine: true,
    saveHistory: ({ backend, fault }, events) =>
      writeFileSync(
        join(values.out, `${backend}.${fault}.ndjson`),
        events.map((event) => `${JSON.stringify(event)}\n`).join(''),
      ),
    reporter: {
      ...reporter,
      onEnd: (result) => {
        if (values.long) store.put(result)
        reporter.onEnd(result)
      },
    },
    ...(values.long ? { findResult: (testCase) => store.find(testCase) } : {}),
  })
  output.progress('')
  console.log(formatSummary(results))
  return ending.signal.aborted ? 130 : EXIT_CODES[combineVerdicts(results)]
}

/**
 * Stores test results, one file per backend and fault, so that a run can be resumed. A test that
 * failed or ended early is repeated.
 */
class ResultStore {
  readonly #directory: string
  readonly #injections: number

  constructor(directory: string, injections: number) {
    this.#directory = directory
    this.#injections = injections
  }

  find(testCase: TestCase): TestResult | undefined {
    const path = this.#path(testCase)
    if (!existsSync(path)) return undefined
    const result = JSON.parse(readFileSync(path, 'utf8')) as TestResult
    return result.verdict === 'valid' && result.stats.injections >= this.#injections
      ? result
      : undefined
  }

  put(result: TestResult): void {
    writeFileSync(this.#path(result), JSON.stringify(result))
  }

  #path({ backend, fault }: TestCase): string {
    return join(this.#directory, `${backend}.${fault}.json`)
  }
}

const output: Output = {
  progress: (text) => void (process.stderr.isTTY && process.stderr.write(`\r\u001B[K${text}`)),
  line: (text) => {
    output.progress('')
    console.log(text)
  },
}

/** Lists the faults that this machine cannot inject, so that they are not mistaken for tested. */
function printSkippedFaults(environments: readonly AnyEnvironment[]): void {
  const missing = new Map<string, Set<string>>()
  for (const { name, requires } of environments.flatMap(({ skippedFaults }) => skippedFaults)) {
    if (requires === undefined || requires === 'proxy') continue
    const text = describePrerequisite(requires)
    missing.set(text, (missing.get(text) ?? new Set()).add(name))
  }
  for (const [text, names] of missing)
    console.error(`skipped: ${[...names].join(', ')} (requires ${text})`)
}

function list(environments: typeof ENVIRONMENTS): number {
  for (const environment of environments) {
    console.log(environment.name)
    for (const { name, description, breaks } of environment.faults)
      console.log(
        `  ${name.padEnd(22)}  ${description}${breaks === undefined ? '' : `; violates the assumption: ${breaks}`}`,
      )
  }
  return 0
}

function selectEnvironments(): AnyEnvironment[] {
  if (values['plain-keys']) return select('backend', values.backend, PLAIN_KEYS_ENVIRONMENTS)
  const onRequest = values.backend === undefined ? [] : PLAIN_KEYS_ENVIRONMENTS
  return select('backend', values.backend, [...ENVIRONMENTS, ...onRequest])
}

function select<T extends { readonly name: string }>(
  what: string,
  given: string | undefined,
  all: readonly T[],
): T[] {
  if (given === undefined) return all.filter(({ name }) => !isMissing(name))
  return given.split(',').map((selected) => {
    const found = all.find(({ name }) => name === selected)
    if (!found)
      throw new UsageError(
        `unknown ${what} ${selected}; expected one of: ${all.map(({ name }) => name).join(', ')}`,
      )
    return found
  })
}

function parseNumber(option: string, text: string): number {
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
