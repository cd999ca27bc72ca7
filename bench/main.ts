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
 * of the other servers. It does not apply to `start`.
 */

import { parseScriptArgs } from '../test/harness/processes/parse-script-args.ts'
import { RedisServer } from '../test/harness/servers/redis.ts'
import { installPackages } from '../tools/packages.mjs'
import { RIVALS, measureContention } from './contention/measure.ts'
import { formatContentionTable, writeContentionPage } from './contention/page.ts'
import { runFeatures } from './features/command.ts'
import { writeFeaturesPage } from './features/page.ts'
import { runGrowth } from './growth/command.ts'
import { writeGrowthPage } from './growth/page.ts'
import { runJobs } from './jobs/command.ts'
import { writeJobsPage } from './jobs/page.ts'
import { GO_MUTEX, type Group, GROUPS, REDISSON } from './lib/contestants/groups.ts'
import { cpuOfServers } from './lib/cpu.ts'
import { hasGo } from './lib/go.ts'
import { home } from './lib/home.ts'
import { getLatency } from './lib/latency.ts'
import {
  formatCell,
  formatHead,
  formatName,
  formatRow,
  replaceRows,
  updatePage,
} from './lib/page.ts'
import { median, type Worker } from './lib/processes.ts'
import { runRounds, type Schedule } from './lib/rounds.ts'
import { isAvailable, isInstalled, MACHINE, withServers, type Workers } from './lib/servers.ts'
import { findSyncguardVersion, readPinnedVersions } from './peers/shared/packages.ts'
import { MAX_LOAD, measureScale } from './scale/measure.ts'
import { formatScaleTable, writeScalePage } from './scale/page.ts'
import { measureService } from './service/measure.ts'
import { formatServiceSections, writeServicePages } from './service/page.ts'
import { onOneMachine, onRedis, starts } from './start/measure.ts'
import type { Cost } from './worker.ts'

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
    quick: { type: 'boolean', default: false },
    max: { type: 'string', default: String(MAX_LOAD) },
    write: { type: 'boolean', default: false },
  },
})
const BENCHMARKS = ['service', 'contention', 'uncontended', 'scale', 'start', 'pages']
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
for (const group of select(groups, [])) {
  if (!isInstalled(group))
    refuse(`the server for ${group} is missing; see "Test servers" in tools/README.md`)
  if (positionals.includes('service') && !RIVALS[group])
    refuse(`the service benchmark needs a server; use one of: ${Object.keys(RIVALS).join(', ')}`)
}

const WINDOW_MS = options.quick ? 400 : 3000
const TURN = { ms: options.quick ? 50 : 400 }
/** Each of the two warm-ups before the first round, which let the JIT compiler finish. */
const WARM = { ms: 4 * TURN.ms }
const NAMES = 64
/** The time to add to a round trip of a free lock. Typical for two hosts in one data centre. */
const LATENCY_US = 500

const COLUMNS = [
  'one lock at a time, µs',
  'its CPU time in the process, µs',
  'in the server, µs',
  'with 0.5 ms of latency, µs',
  `${NAMES} names at once, locks/s`,
]

function refuse(message: string): never {
  console.error(message)
  process.exit(64)
}

function getRounds(defaultRounds: number): number {
  return options.quick ? 1 : Number(options.rounds ?? defaultRounds)
}

/** Returns the choices that the command line names, or else the defaults. */
function select<T extends string>(choices: readonly T[], defaults: readonly T[]): readonly T[] {
  const named = choices.filter((choice) => positionals.includes(choice))
  return named.length > 0 ? named : defaults
}

/**
 * Measures an uncontended lock: latency, client CPU time and server CPU time.
 *
 * @param all - All worker processes, whose CPU time must not count as the server's.
 */
async function costOf(worker: Worker, all: Workers): Promise<number[]> {
  const pids = all.map(({ pid }) => pid)
  const before = cpuOfServers(pids)
  const { pairs, us, cpuUs } = await worker.call<Cost>('one', TURN)
  return [us, cpuUs / pairs, (cpuOfServers(pids) - before) / pairs]
}

function measureUncontended(group: Group): Promise<string[]> {
  return withServers(group, async ({ start, compact }) => {
    const names = Object.keys(GROUPS[group])
      .concat(group === 'etcd' ? [GO_MUTEX] : [])
      .filter(isAvailable)
    const hasLatency = hasGo && group !== 'memory' && group !== 'file'
    const workers = new Map<string, Worker>()
    const remoteWorkers = new Map<string, Worker>()
    for (const name of names) {
      const local = (await start(name, 1))[0]!
      workers.set(name, local)
      const remote = hasLatency ? await start(name, 1, LATENCY_US) : []
      if (remote[0]) remoteWorkers.set(name, remote[0])
      await Promise.all([
        local.call('names', { ...WARM, count: NAMES }),
        ...remote.map((worker) => worker.call('names', { ...WARM, count: 8 })),
      ])
      await Promise.all([local, ...remote].map((worker) => worker.call('one', WARM)))
    }
    const all = [...workers.values(), ...remoteWorkers.values()]
    return compare({
      title: `${group}, uncontended`,
      names,
      measures: [
        (name) => costOf(workers.get(name)!, all),
        async (name) => [(await remoteWorkers.get(name)?.call<Cost>('one', TURN))?.us ?? NaN],
        async (name) => [await workers.get(name)!.call<number>('names', { ...TURN, count: NAMES })],
      ],
      rounds: getRounds(5),
      beforeRound: compact,
    })
  })
}

/**
 * Returns one table row of medians for each contestant. Each measure returns the values of some of
 * the columns, with `NaN` for an empty cell.
 */
async function compare(schedule: Schedule<readonly number[]>): Promise<string[]> {
  const medians = (await runRounds(schedule)).map((measures) =>
    measures.flatMap((rounds) =>
      rounds[0]!.map((_, column) => median(rounds.map((values) => values[column]!))),
    ),
  )
  return schedule.names.map((name, index) => {
    const cells = medians[index]!.map((value, column) =>
      formatCell(value, index === 0 ? undefined : medians[0]![column]),
    )
    return formatRow([formatName(name, index), ...cells])
  })
}

function printTable(columns: readonly string[], rows: readonly string[]): void {
  console.log([formatHead(columns), ...rows, ''].join('\n'))
}

for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => process.exit(1))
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

const benchmarks = select(BENCHMARKS, ['service', 'contention', 'uncontended'])
const servers = groups.filter((group) => group !== 'memory' && group !== 'file')
const selectedGroups = select(groups, [...servers, 'file']).filter(isInstalled)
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
    const rows = await measureUncontended(group)
    printTable(COLUMNS, rows)
    if (options.write && group !== 'memory')
      updatePage('uncontended --write', (table) => replaceRows(table, rows))
  }
}
if (benchmarks.includes('scale')) {
  const results = await measureScale(
    select(groups, servers).filter(isInstalled),
    Number(options.max),
  )
  console.log(formatScaleTable(results))
  if (options.write) writeScalePage(results)
}
if (benchmarks.includes('start')) {
  const server = await RedisServer.start()
  for (const { columns, names, measures } of [
    await starts(home, onOneMachine()),
    await starts(home, onRedis(server.port), 'ioredis'),
  ])
    printTable(columns, await compare({ title: 'start', names, measures, rounds: getRounds(15) }))
  await server.end()
}
