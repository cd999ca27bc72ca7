/**
 * Measures how long a service of three replicas stalls after a crash, a reconnect or a failover.
 * docs/recovery.md describes the events and the method.
 *
 * npm run bench -- recovery [BACKEND …] [options]
 *
 *   BACKEND          redis, sentinel, cluster, etcd, postgres, pgbouncer, mysql or mongodb.
 *                    Default: all that are installed.
 *   --event A,B      Measure only these events.
 *   --list           List the events of each backend.
 *   --rounds N       Report the median of N rounds. Default: 1.
 *   --concurrency N  Measure N events at a time. Default: 2.
 *   --timeout S      Give up on a service that has not recovered S seconds after the event.
 *                    Default: 40, which outlasts the TTL of 30 s.
 *   --no-peers       Measure only holdfast, without redis-semaphore and etcd3.
 *   --json           Print JSON instead of tables.
 *   --write          Replace the measured rows in bench/recovery.json and docs/recovery.md, each as
 *                    soon as it is measured. Other rows stay.
 *
 * Progress goes to stderr. The exit code is 1 if an event could not be measured, and 64 for invalid
 * arguments.
 */
import { spawnSync } from 'node:child_process'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { parseScriptArgs } from '../../harness/processes/parse-script-args.ts'
import { updatePage } from '../lib/page.ts'
import { readPinnedVersions } from '../../harness/peers.ts'
import { installPackages } from '../../tools/packages.mjs'
import type { Library } from './libraries.ts'
import { measure } from './measure.ts'
import type { Row, Sample } from './results.ts'
import { formatSample, formatTables, mergeRows, summarize } from './results.ts'
import type { Scenario } from './scenarios.ts'
import { BACKENDS } from './scenarios.ts'
import { MUTEXES, SEMAPHORE } from './workload.ts'

interface Cell {
  readonly backend: string
  readonly event: string
  readonly scenario: Scenario
}

type Options = ReturnType<typeof parseOptions>

/** The published results. They let a later run replace single rows. */
const RESULTS = new URL('../recovery.json', import.meta.url)

const CELLS: readonly Cell[] = Object.entries(BACKENDS).flatMap(([backend, { events }]) =>
  Object.entries(events).map(([event, scenario]) => ({ backend, event, scenario })),
)

/** Runs the command, and returns its exit code. */
export async function runRecovery(args: string[]): Promise<number> {
  const options = parseOptions(args)
  if (options.list) {
    for (const backend of options.backends)
      console.log(`${backend}: ${Object.keys(BACKENDS[backend]!.events).join(', ')}`)
    return 0
  }
  for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => process.exit(1))
  const environments = new Map<string, string>()
  for (const backend of new Set(options.cells.map((cell) => cell.backend))) {
    const environment = describeEnvironment(backend, options.hasPeers)
    if (environment) environments.set(backend, environment)
    else console.error(`skipping ${backend}, which is not installed: see tools/README.md`)
  }
  const cells = options.cells.filter(({ backend }) => environments.has(backend))
  if (cells.some((cell) => getLibraries(cell, options).length > 1)) await installPackages('peers')

  const samples = new Map<Cell, Sample[]>()
  const failed: string[] = []
  let rows: Row[] = []
  const queue = Array.from({ length: options.rounds }, () => interleave(cells)).flat()
  const total = queue.length
  let doneCount = 0
  const measureCell = async (cell: Cell): Promise<string> => {
    const { backend, event, scenario } = cell
    const { timeoutMs } = options
    const sample = await measure(scenario, { libraries: getLibraries(cell, options), timeoutMs })
    const all = [...(samples.get(cell) ?? []), sample]
    samples.set(cell, all)
    const environment = environments.get(backend)!
    const row: Row = {
      backend,
      event,
      rounds: all.length,
      environment,
      ttlMs: scenario.workload.ttlMs,
      ...(scenario.waitsForExpiry && { waitsForExpiry: true }),
      ...summarize(all),
    }
    rows = mergeRows(rows, [row], CELLS)
    if (options.write) publish(row)
    return formatSample(sample)
  }
  const drainQueue = async (): Promise<void> => {
    for (let cell = queue.shift(); cell; cell = queue.shift()) {
      const title = `${cell.backend} ${cell.event}`
      const startedAt = performance.now()
      const result = await measureCell(cell).catch((error: unknown) => {
        failed.push(title)
        return `not measured: ${String(error)}`
      })
      doneCount += 1
      const seconds = Math.round((performance.now() - startedAt) / 1000)
      console.error(`[${doneCount}/${total}] ${title} (took ${seconds} s): ${result}`)
    }
  }
  console.error(`${total} measurements, ${options.concurrency} at a time`)
  await Promise.all(Array.from({ length: options.concurrency }, drainQueue))

  const output = options.json ? JSON.stringify(rows, undefined, 2) : formatTables(rows, getTitle)
  // The caller exits at once, which would truncate a pipe.
  await new Promise((resolve) => process.stdout.write(`${output}\n`, resolve))
  if (failed.length > 0) console.error(`not measured: ${failed.join(', ')}`)
  return failed.length > 0 || total === 0 ? 1 : 0
}

function parseOptions(args: string[]) {
  const { values, positionals } = parseScriptArgs(import.meta.url, {
    args,
    allowPositionals: true,
    options: {
      event: { type: 'string', multiple: true, default: [] },
      list: { type: 'boolean', default: false },
      rounds: { type: 'string', default: '1' },
      concurrency: { type: 'string', default: '2' },
      timeout: { type: 'string', default: '40' },
      'no-peers': { type: 'boolean', default: false },
      json: { type: 'boolean', default: false },
      write: { type: 'boolean', default: false },
    },
  })
  if (values.write && values['no-peers'])
    exitWithUsage('--write publishes the results of the peers too; remove --no-peers')
  const backends = select('backend', positionals, Object.keys(BACKENDS))
  const candidates = CELLS.filter(({ backend }) => backends.includes(backend))
  const events = select('event', values.event, [...new Set(candidates.map(({ event }) => event))])
  return {
    ...values,
    backends,
    cells: candidates.filter(({ event }) => events.includes(event)),
    hasPeers: !values['no-peers'],
    rounds: parseCount('--rounds', values.rounds),
    concurrency: parseCount('--concurrency', values.concurrency),
    timeoutMs: 1000 * parseCount('--timeout', values.timeout),
  }
}

/** Returns the names in `lists`, which are separated by commas, or all if there are none. */
function select(what: string, lists: readonly string[], known: string[]): string[] {
  const names = lists.flatMap((list) => list.split(','))
  const unknown = names.find((name) => !known.includes(name))
  if (unknown !== undefined)
    exitWithUsage(`unknown ${what} '${unknown}'; expected one of: ${known.join(', ')}`)
  return names.length > 0 ? names : known
}

function parseCount(option: string, value: string): number {
  if (!/^[1-9]\d*$/.test(value))
    exitWithUsage(`${option} is '${value}'; use an integer of at least 1`)
  return Number(value)
}

function exitWithUsage(message: string): never {
  console.error(message)
  process.exit(64)
}

/** Alternates between backends, so that servers which need much CPU time rarely run together. */
function interleave(cells: readonly Cell[]): Cell[] {
  const getProgress = (cell: Cell): number => {
    const siblings = cells.filter(({ backend }) => backend === cell.backend)
    return siblings.indexOf(cell) / siblings.length
  }
  return cells.toSorted((a, b) => getProgress(a) - getProgress(b))
}

function getLibraries({ backend, scenario }: Cell, { hasPeers }: Options): Library[] {
  const { peer } = BACKENDS[backend]!
  // The peers take no part in the events that measure holdfast's default TTL. etcd3 has no
  // semaphore.
  const { workload } = scenario
  const isSupported = workload === MUTEXES || (workload === SEMAPHORE && peer !== 'etcd3')
  return hasPeers && peer && isSupported ? ['holdfast', peer] : ['holdfast']
}

function getTitle(backend: string): string {
  return BACKENDS[backend]!.title
}

/** Returns `undefined` if the backend's server is not installed. */
function describeEnvironment(backend: string, hasPeers: boolean): string | undefined {
  const { title, program, peer } = BACKENDS[backend]!
  if (program === undefined) return undefined
  const { error, stdout } = spawnSync(program, ['--version'], { encoding: 'utf8' })
  if (error) return undefined
  return [
    `${/MariaDB|Valkey/.exec(stdout)?.[0] ?? title} ${/\d+\.\d+(\.\d+)?(?=[\s-])/.exec(stdout)?.[0]}`,
    ...(hasPeers && peer ? [`${peer} ${readPinnedVersions()[peer]}`] : []),
    `Node.js ${process.versions.node} on ${availableParallelism()} cores`,
  ].join(', ')
}

function publish(row: Row): void {
  const published = existsSync(RESULTS) ? (JSON.parse(readFileSync(RESULTS, 'utf8')) as Row[]) : []
  const rows = mergeRows(published, [row], CELLS)
  writeFileSync(RESULTS, `${JSON.stringify(rows, undefined, 2)}\n`)
  updatePage('recovery --write', () => formatTables(rows, getTitle), 'docs/recovery.md')
}
