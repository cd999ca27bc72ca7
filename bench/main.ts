/**
 * Compares holdfast with other locks for Node.js. bench/speed.md explains the results.
 *
 * `npm run bench -- [BENCHMARK …] [SERVER …] [--rounds N] [--quick] [--write]`
 *
 * - `service`: the latency of calls that arrive at random, at rising loads (5 rounds, each with its
 *   own seed). Each load runs for `--seconds` (4 by default) on one name, and half as long on 1,000
 *   names. Needs Go on Linux.
 * - `contention`: the rate and the waits of callers that loop on one lock (3 rounds).
 * - `uncontended`: the latency, CPU time and throughput of locks that are free (5 rounds).
 * - `scale`: throughput and peak memory for 1 to `--max` concurrent calls.
 * - `start`: the cold start of a program that takes one lock (15 rounds).
 * - `idle`: the requests of a client on Redis while nothing changes, for two minutes.
 * - `recovery`: stalls after a crash or a failover. It must come first, and has its own `--help`.
 * - `growth`: overload, and the cost of many clients, waiters, permits and held locks. It must come
 *   first too, and has its own `--help`.
 * - `jobs`: how late 1,000 jobs start that are due together. It must come first too, and has its own
 *   `--help`.
 * - `features`: the round trips, requests and CPU time of each feature. It must come first too, and
 *   has its own `--help`.
 * - `pages`: measures nothing, and regenerates the documentation from service.json, contention.json,
 *   scale.json, growth.json, jobs.json and features.json in bench/results/.
 *
 * The default is the first three, on every server, such as redis, etcd, postgres, mysql, mongodb and
 * file. The benchmark starts them itself, under TMPDIR. `npm run servers` installs them.
 *
 * `--quick` runs one short round, which only shows that every contestant works. `--write` replaces
 * the results of each measured server in bench/results/ and in the documentation, and keeps those
 * of the other servers.
 */

import { parseScriptArgs } from '../test/harness/processes/parse-script-args.ts'
import { installPackages } from '../tools/packages.mjs'
import { measureContention } from './contention/measure.ts'
import { formatContentionTable, writeContentionPage } from './contention/page.ts'
import { runFeatures } from './features/command.ts'
import { writeFeaturesPage } from './features/page.ts'
import { runGrowth } from './growth/command.ts'
import { writeGrowthPage } from './growth/page.ts'
import { measureIdle } from './idle/measure.ts'
import { runJobs } from './jobs/command.ts'
import { writeJobsPage } from './jobs/page.ts'
import {
  exitOnSignals,
  refuse,
  refuseMissingServers,
  RUN_OPTIONS,
  select,
} from './lib/arguments.ts'
import { printTable } from './lib/compare.ts'
import { GO_MUTEX, type Group, GROUPS, REDISSON, RIVALS } from './lib/contestants/groups.ts'
import { hasGo } from './lib/go.ts'
import { getLatency } from './lib/latency.ts'
import { formatSource, PERFORMANCE_PAGE, replaceRows, updatePage } from './lib/page.ts'
import { isAvailable, isInstalled, MACHINE } from './lib/servers.ts'
import { findSyncguardVersion, readPinnedVersions } from './peers/shared/packages.ts'
import { MAX_LOAD, measureScale } from './scale/measure.ts'
import { formatScaleTable, writeScalePage } from './scale/page.ts'
import { measureService } from './service/measure.ts'
import { formatServiceSections, writeServicePages } from './service/page.ts'
import { measureStart } from './start/measure.ts'
import { COLUMNS, LATENCY_US, measureUncontended } from './uncontended/measure.ts'

if (process.argv[2] === 'recovery') {
  const { runRecovery } = await import('./recovery/command.ts')
  process.exit(await runRecovery(process.argv.slice(3)))
}
if (process.argv[2] === 'growth') process.exit(await runGrowth(process.argv.slice(3)))
if (process.argv[2] === 'jobs') process.exit(await runJobs(process.argv.slice(3)))
if (process.argv[2] === 'features') process.exit(await runFeatures(process.argv.slice(3)))

const { values: options, positionals } = parseScriptArgs(import.meta.url, {
  allowPositionals: true,
  options: {
    rounds: { type: 'string' },
    seconds: { type: 'string', default: '4' },
    max: { type: 'string', default: String(MAX_LOAD) },
    ...RUN_OPTIONS,
  },
})
const BENCHMARKS = ['service', 'contention', 'uncontended', 'scale', 'start', 'idle', 'pages']
const groups = Object.keys(GROUPS) as Group[]
const known = [...BENCHMARKS, ...groups]
const unknown = positionals.find((arg) => !known.includes(arg))
if (unknown !== undefined)
  refuse(
    `unknown benchmark ${unknown}; expected one of: ${known.join(', ')}, or recovery, growth, jobs or features as the first word`,
  )
if (!(Number(options.max) >= 1)) refuse(`--max is '${options.max}'; use a number of at least 1`)
if (!/^[1-9]\d*$/.test(options.rounds ?? '1'))
  refuse(`--rounds is '${options.rounds}'; use a whole number of at least 1`)
if (!(Number(options.seconds) >= 1 && Number(options.seconds) <= 60))
  refuse(`--seconds is '${options.seconds}'; use a number from 1 to 60`)
if (positionals.includes('service') && !hasGo)
  refuse('the service benchmark adds network latency with a Go program; install Go, on Linux')
for (const group of select(groups, positionals, [])) {
  refuseMissingServers([group], isInstalled)
  if (positionals.includes('service') && !RIVALS[group])
    refuse(`the service benchmark needs a server; use one of: ${Object.keys(RIVALS).join(', ')}`)
}

const WINDOW_MS = options.quick ? 400 : 3000
const TURN_MS = options.quick ? 50 : 400

function getRounds(defaultRounds: number): number {
  return options.quick ? 1 : Number(options.rounds ?? defaultRounds)
}

exitOnSignals()
await installPackages('peers')
const syncguard = findSyncguardVersion()
const versions = Object.entries({ ...readPinnedVersions(), ...(syncguard && { syncguard }) })
console.log(`${MACHINE}; ${versions.map((pair) => pair.join(' ')).join(', ')}\n`)
if (syncguard === undefined)
  console.log(
    'Skipping syncguard: npm install --no-save --prefix tools/deps/peers syncguard@2.5.2\n',
  )
if (!hasGo)
  console.log(`Skipping the service, ${GO_MUTEX} and the latency, which need Go on Linux.\n`)

const benchmarks = select(BENCHMARKS, positionals, ['service', 'contention', 'uncontended'])
const servers = groups.filter((group) => group !== 'memory' && group !== 'file')
const selectedGroups = select(groups, positionals, [...servers, 'file']).filter(isInstalled)
if (benchmarks.includes('pages')) {
  writeServicePages([])
  writeContentionPage([])
  writeScalePage([])
  writeGrowthPage([])
  writeJobsPage([])
  writeFeaturesPage([])
}
if (benchmarks.includes('service') && hasGo)
  for (const group of selectedGroups.filter((each) => RIVALS[each]))
    try {
      const windowMs = options.quick ? WINDOW_MS : Number(options.seconds) * 1000
      const result = await measureService(group, { rounds: getRounds(5), windowMs })
      console.log(`${formatServiceSections([result])}\n`)
      if (options.write) writeServicePages([result])
    } catch (error) {
      console.error(`not measured; repeat it with \`npm run bench -- service ${group}\`:`, error)
      process.exitCode = 1
    }
if (benchmarks.includes('contention'))
  for (const group of selectedGroups.filter((each) => RIVALS[each])) {
    if (group === 'redis' && !isAvailable(REDISSON))
      console.log(`Skipping ${REDISSON}, which needs Maven and a JDK 25 or later, on Linux.\n`)
    const result = await measureContention(group, { rounds: getRounds(3), windowMs: WINDOW_MS })
    console.log(`${formatContentionTable([result])}\n`)
    if (options.write) writeContentionPage([result])
  }
if (benchmarks.includes('uncontended')) {
  if (hasGo)
    console.log(`The latency adds ${(await getLatency(LATENCY_US)).addedUs} µs to a round trip.\n`)
  for (const group of selectedGroups) {
    const rows = await measureUncontended(group, { rounds: getRounds(5), turnMs: TURN_MS })
    printTable(COLUMNS, rows)
    if (options.write && group !== 'memory')
      updatePage('uncontended --write', (table) =>
        // Each server's first row names the machine, because a run replaces only those rows.
        replaceRows(table, rows.with(0, rows[0]!.replace('** |', `**<br>${MACHINE} |`))),
      )
  }
}
if (benchmarks.includes('scale')) {
  const results = await measureScale(
    select(groups, positionals, servers).filter(isInstalled),
    Number(options.max),
  )
  console.log(formatScaleTable(results))
  if (options.write) writeScalePage(results)
}
if (benchmarks.includes('start')) report('start', await measureStart(getRounds(15)))
if (benchmarks.includes('idle'))
  report('idle', await measureIdle(options.quick ? 2000 : 120_000), PERFORMANCE_PAGE)

function report(benchmark: string, table: string, page?: string): void {
  console.log(`${table}\n`)
  if (!options.write) return
  const source = formatSource(benchmark, [MACHINE])
  updatePage(`${benchmark} --write`, () => `${table}\n\n${source}`, page)
}
