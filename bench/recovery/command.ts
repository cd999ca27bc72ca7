/**
 * Measures how long a service of three replicas stalls after a crash, a reconnect or a failover.
 * bench/recovery/README.md describes the events and the method.
 *
 * npm run bench -- recovery [BACKEND …] [options]
 *
 *   BACKEND          redis, sentinel, cluster, etcd, postgres, pgbouncer, mysql or mongodb.
 *                    Default: all that are installed.
 *   --event A,B      Measure only these events.
 *   --list           List the events of each backend.
 *   --rounds N       Report the median of N rounds. Default: 3 for redis, sentinel, cluster and
 *                    etcd, and 1 for the others.
 *   --concurrency N  Measure N events at a time. They take turns to start their processes.
 *                    Default: 6.
 *   --grace S        Give up on a service that has not recovered when the longest TTL and another
 *                    S seconds have passed since the event. Default: 20.
 *   --no-peers       Measure only holdfast, without the other libraries.
 *   --json           Print JSON instead of tables.
 *   --write          Replace the measured rows in bench/results/ and the documentation, each as
 *                    soon as it is measured. Other rows stay.
 *
 * Progress goes to stderr. A round that cannot be measured is tried once more, at the end. The exit
 * code is 1 if that fails too, and 64 for invalid arguments.
 */

import { spawnSync } from 'node:child_process'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { parseScriptArgs } from '../../test/harness/processes/parse-script-args.ts'
import { installPackages } from '../../tools/packages.mjs'
import { writeHeadlines } from '../headline.ts'
import { exitOnSignals, refuse } from '../lib/arguments.ts'
import { PERFORMANCE_PAGE, updatePage } from '../lib/page.ts'
import { findSyncguardVersion, readPinnedVersions } from '../peers/shared/packages.ts'
import { LIBRARIES, type Library, type Peer } from './libraries.ts'
import { measure } from './measure.ts'
import {
  formatOverview,
  formatSample,
  formatTables,
  mergeRows,
  type Row,
  type Sample,
  summarize,
} from './results.ts'
import { BACKENDS, type Scenario } from './scenarios.ts'

interface Cell {
  readonly backend: string
  readonly event: string
  readonly scenario: Scenario
}

/** The version of each peer that takes part. */
type PeerVersions = ReadonlyMap<Peer, string>

type Options = ReturnType<typeof parseOptions>

/** The published results. They let a later run replace single rows. */
const RESULTS = new URL('../results/recovery.json', import.meta.url)

/** Steps of this fraction spread any number of items evenly over a circle. */
const GOLDEN_RATIO_FRACTION = (Math.sqrt(5) - 1) / 2

/** The events in which a tuned driver can make a difference: for better, or for worse. */
const TUNED_EVENTS = new Set(['drop', 'pause', 'slow', 'failover', 'failover-dns', 'machine-lost'])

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
  exitOnSignals()
  const failed: string[] = []
  // An error of one event's proxy or probe must not end the other measurements.
  process.on('uncaughtException', (error) => {
    failed.push('an unknown event')
    console.error(error)
  })
  const peerVersions = await loadPeers(options)
  const environments = new Map<string, string>()
  for (const backend of new Set(options.cells.map((cell) => cell.backend))) {
    const environment = describeEnvironment(backend, peerVersions)
    if (environment) environments.set(backend, environment)
    else console.error(`skipping ${backend}, which is not installed: see tools/README.md`)
  }
  const cells = options.cells.filter(({ backend }) => environments.has(backend))

  const samples = new Map<Cell, Sample[]>()
  let rows: Row[] = []
  const queue = scheduleRounds(cells, options).map((cell) => ({ cell, isRetry: false }))
  let total = queue.length
  let doneCount = 0
  const measureCell = async (cell: Cell): Promise<string> => {
    const { backend, event, scenario } = cell
    const libraries = getLibraries(cell, peerVersions)
    const sample = await measure(scenario, { libraries, graceMs: options.graceMs })
    const all = [...(samples.get(cell) ?? []), sample]
    samples.set(cell, all)
    const environment = environments.get(backend)!
    const row: Row = {
      backend,
      event,
      rounds: all.length,
      environment,
      ...(scenario.waitsForExpiry && { waitsForExpiry: true }),
      ...summarize(all),
    }
    rows = mergeRows(rows, [row], CELLS)
    if (options.write) publish(row)
    return formatSample(sample)
  }
  const drainQueue = async (): Promise<void> => {
    for (let next = queue.shift(); next; next = queue.shift()) {
      const { cell, isRetry } = next
      const title = `${cell.backend} ${cell.event}`
      const startedAt = performance.now()
      const result = await measureCell(cell).catch((error: unknown) => {
        if (isRetry) {
          failed.push(title)
          return `not measured: ${String(error)}`
        }
        queue.push({ cell, isRetry: true })
        total += 1
        return `will be tried again: ${String(error)}`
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
      rounds: { type: 'string' },
      concurrency: { type: 'string', default: '6' },
      grace: { type: 'string', default: '20' },
      'no-peers': { type: 'boolean', default: false },
      json: { type: 'boolean', default: false },
      write: { type: 'boolean', default: false },
    },
  })
  if (values.write && values['no-peers'])
    refuse('--write publishes the results of the peers too; remove --no-peers')
  const backends = select('backend', positionals, Object.keys(BACKENDS))
  const candidates = CELLS.filter(({ backend }) => backends.includes(backend))
  const events = select('event', values.event, [...new Set(candidates.map(({ event }) => event))])
  return {
    ...values,
    backends,
    cells: candidates.filter(({ event }) => events.includes(event)),
    hasPeers: !values['no-peers'],
    rounds: values.rounds === undefined ? undefined : parseCount('--rounds', values.rounds),
    concurrency: parseCount('--concurrency', values.concurrency),
    graceMs: 1000 * parseCount('--grace', values.grace),
  }
}

/** Returns the names in `lists`, which are separated by commas, or all if there are none. */
function select(what: string, lists: readonly string[], known: string[]): string[] {
  const names = lists.flatMap((list) => list.split(','))
  const unknown = names.find((name) => !known.includes(name))
  if (unknown !== undefined)
    refuse(`unknown ${what} '${unknown}'; expected one of: ${known.join(', ')}`)
  return names.length > 0 ? names : known
}

function parseCount(option: string, value: string): number {
  if (!/^[1-9]\d*$/.test(value)) refuse(`${option} is '${value}'; use an integer of at least 1`)
  return Number(value)
}

/**
 * Returns one entry for each round of each cell. The backends and their events are spread over the
 * whole run, so that neither long events nor servers that need much CPU time run together.
 */
function scheduleRounds(cells: readonly Cell[], options: Options): Cell[] {
  const entries = cells.flatMap((cell, index) => {
    const rounds = options.rounds ?? BACKENDS[cell.backend]!.rounds ?? 1
    const offset = (index * GOLDEN_RATIO_FRACTION) % 1
    return Array.from({ length: rounds }, (_, round) => ({
      cell,
      position: (round + offset) / rounds,
    }))
  })
  return entries.sort((a, b) => a.position - b.position).map(({ cell }) => cell)
}

/** Installs the peers of the selected backends, except for syncguard, which is optional. */
async function loadPeers({ cells, hasPeers }: Options): Promise<PeerVersions> {
  const peers = new Set(cells.flatMap(({ backend }) => BACKENDS[backend]!.peers ?? []))
  const versions = new Map<Peer, string>()
  if (!hasPeers || peers.size === 0) return versions
  await installPackages('peers')
  for (const peer of peers) {
    const version = peer === 'syncguard' ? findSyncguardVersion() : readPinnedVersions()[peer]
    if (version !== undefined) versions.set(peer, version)
    else
      console.error(
        'skipping syncguard; to add it: npm install --no-save --prefix tools/deps/peers syncguard@2.5.2',
      )
  }
  return versions
}

function getPeers(backend: string, versions: PeerVersions): Peer[] {
  return BACKENDS[backend]!.peers?.filter((peer) => versions.has(peer)) ?? []
}

function getLibraries({ backend, event, scenario }: Cell, versions: PeerVersions): Library[] {
  const own: Library[] = scenario.variant ? ['holdfast', scenario.variant] : ['holdfast']
  const isSupported = (peer: Peer): boolean =>
    LIBRARIES[peer].defaultTtlMs[scenario.workload.kind] !== undefined
  const peers = getPeers(backend, versions).filter(isSupported)
  const tuned = TUNED_EVENTS.has(event) ? peers.map((peer) => `tuned ${peer}` as const) : []
  return [...own, ...peers, ...tuned]
}

function getTitle(backend: string): string {
  return BACKENDS[backend]!.title
}

/** Returns `undefined` if the backend's server is not installed. */
function describeEnvironment(backend: string, versions: PeerVersions): string | undefined {
  const { title, program } = BACKENDS[backend]!
  if (program === undefined) return undefined
  const { error, stdout } = spawnSync(program, ['--version'], { encoding: 'utf8' })
  if (error) return undefined
  return [
    `${/MariaDB|Valkey/.exec(stdout)?.[0] ?? title} ${/\d+\.\d+(\.\d+)?(?=[\s-])/.exec(stdout)?.[0]}`,
    ...getPeers(backend, versions).map((peer) => `${peer} ${versions.get(peer)}`),
    `Node.js ${process.versions.node} on ${availableParallelism()} cores`,
  ].join(', ')
}

function publish(row: Row): void {
  const published = existsSync(RESULTS) ? (JSON.parse(readFileSync(RESULTS, 'utf8')) as Row[]) : []
  const rows = mergeRows(published, [row], CELLS)
  writeFileSync(RESULTS, `${JSON.stringify(rows, undefined, 2)}\n`)
  updatePage('recovery --write', () => formatTables(rows, getTitle), 'bench/recovery/README.md')
  updatePage('recovery --write', () => formatOverview(rows), PERFORMANCE_PAGE)
  writeHeadlines()
}
