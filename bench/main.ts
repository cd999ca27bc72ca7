/**
 * Compares holdfast with other locks for Node.js.
 *
 * `npm run bench -- [start contention redis file …] [--rounds 15] [--quick] [--write]`
 * `npm run bench -- targets [redis etcd …] [--rounds 15] [--write]`
 * `npm run bench -- scale [redis etcd …] [--max 100000] [--write]`
 * `npm run bench -- recovery [redis etcd …] [--event crash,…] [--write]`
 *
 * `start` measures the cold start of a program that takes one lock. `contention` measures hundreds
 * of callers that contend for one lock. Prints one table for each kind of server;
 * docs/benchmarks.md explains them. Stores are created under TMPDIR.
 *
 * `targets` measures only the ratios for which holdfast has a target. `scale` measures throughput
 * and peak memory for 1 to `--max` concurrent calls. `recovery` measures how long a service
 * stalls after a crash or a failover, and has its own `--help`. Each runs only when it is named.
 *
 * `--write` replaces the results of the measured servers in docs/benchmarks.md, except for `start`
 * and `contention`.
 *
 * Each contestant has its own processes, and all share one server. Contestants alternate every half
 * second, so that a slow phase of the machine affects all of them. The ratio to holdfast is
 * computed within each round, before medians are taken.
 */
import os from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'
import { RedisServer } from '../harness/servers/redis.ts'
import { parseScriptArgs } from '../harness/processes/parse-script-args.ts'
import { hasGo } from './lib/go.ts'
import type { Group } from './lib/groups.ts'
import { GO_MUTEX, GROUPS } from './lib/groups.ts'
import { home } from './lib/home.ts'
import { getLatency } from './lib/latency.ts'
import { formatHead, formatNumber, formatRow, replaceRows, updatePage } from './lib/page.ts'
import { cpuOfServers } from './lib/cpu.ts'
import { readPinnedVersions } from '../harness/peers.ts'
import { installPackages } from '../tools/packages.mjs'
import type { Worker } from './lib/processes.ts'
import { median } from './lib/processes.ts'
import { MAX_LOAD, measureScale } from './lib/scale.ts'
import { formatScaleTable, writeScalePage } from './lib/scale-page.ts'
import type { Workers } from './lib/servers.ts'
import { isInstalled, withServers } from './lib/servers.ts'
import { onOneMachine, onRedis, starts } from './lib/starts.ts'
import { TARGETS, TARGETS_HEAD, measureTargets } from './lib/targets.ts'
import type { Cost } from './worker.ts'

if (process.argv[2] === 'recovery') {
  const { runRecovery } = await import('./recovery/command.ts')
  process.exit(await runRecovery(process.argv.slice(3)))
}

const { values: options, positionals } = parseScriptArgs(import.meta.url, {
  allowPositionals: true,
  options: {
    rounds: { type: 'string', default: '15' },
    quick: { type: 'boolean', default: false },
    max: { type: 'string', default: String(MAX_LOAD) },
    write: { type: 'boolean', default: false },
  },
})
const groups = Object.keys(GROUPS) as Group[]
const known = ['start', 'contention', 'scale', 'targets', ...groups]
const unknown = positionals.find((arg) => !known.includes(arg))
if (unknown !== undefined) {
  console.error(
    `unknown benchmark ${unknown}; expected one of: ${known.join(', ')}, or recovery as the first word`,
  )
  process.exit(64)
}
if (!(Number(options.max) >= 1)) {
  console.error(`--max is '${options.max}'; use a number of at least 1`)
  process.exit(64)
}
const isWanted = (arg: string): boolean => positionals.length === 0 || positionals.includes(arg)

const ROUNDS = options.quick ? 1 : Number(options.rounds)
const TURN = { ms: 500 }
/** The warm-up before the first round, which lets the JIT compiler finish. */
const WARM = { ms: Math.min(8000, 500 * ROUNDS) }
const NAMES = 64
/** The timeout of one measurement. */
const LIMIT_MS = 120_000

const COLUMNS = [
  'one lock at a time, µs',
  'its CPU time in the process, µs',
  'in the server, µs',
  'with 0.5 ms of latency, µs',
  `${NAMES} names at once, locks/s`,
  '10 waiters, hand-overs/s',
  '100 waiters, hand-overs/s',
]
const CONTENTION_PROCESSES = 50
const CONTENTION_CALLERS = [100, 500, 1000]
/** Limited, because each contention round takes up to a minute. */
const CONTENTION_ROUNDS = Math.min(ROUNDS, 3)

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

/**
 * Measures handovers per second. One process holds the lock, and two others queue half of the
 * waiters each. Every waiter releases as soon as it is granted the lock.
 */
async function handOvers([holder, ...others]: Workers, count: number): Promise<number> {
  await holder!.call('hold')
  await Promise.all(others.map((worker) => worker.call('wait', { count: count / others.length })))
  await sleep(100 + count / 2)
  const start = await holder!.call<number>('release')
  const served = await Promise.all(others.map((worker) => worker.call<number>('served')))
  return (count / (Math.max(...served) - start)) * 1e9
}

/** Returns the seconds until all `callers` have acquired and released the same lock. */
async function measureContention(workers: Workers, callers: number): Promise<number> {
  const start = performance.now()
  await Promise.all(
    workers.map((worker) => worker.call('contention', { count: callers / workers.length })),
  )
  return (performance.now() - start) / 1000
}

function compareOn(group: Group): Promise<string[]> {
  return withServers(group, async ({ start, startRemote, compact }) => {
    const names = [...Object.keys(GROUPS[group]), ...(group === 'etcd' && hasGo ? [GO_MUTEX] : [])]
    const hasLatency = hasGo && group !== 'memory' && group !== 'file'
    const workers = new Map<string, Workers>()
    const remoteWorkers = new Map<string, Worker>()
    for (const name of names) {
      const own = await start(name, 3)
      workers.set(name, own)
      const remote = hasLatency ? [await startRemote(name)] : []
      if (remote[0]) remoteWorkers.set(name, remote[0])
      // Warm up the waiting processes too. Each uses its own lock names.
      await Promise.all([
        ...own.map((worker) => worker.call('names', { ...WARM, count: NAMES })),
        ...remote.map((worker) => worker.call('names', { ...WARM, count: 8 })),
      ])
      await Promise.all([own[0]!, ...remote].map((worker) => worker.call('one', WARM)))
    }
    const all = [...[...workers.values()].flat(), ...remoteWorkers.values()]
    const first = (name: string): Worker => workers.get(name)![0]!
    const measures = [
      (name: string) => costOf(first(name), all),
      async (name: string) => [(await remoteWorkers.get(name)?.call<Cost>('one', TURN))?.us ?? NaN],
      async (name: string) => [await first(name).call<number>('names', { ...TURN, count: NAMES })],
      // In-memory locks are not shared between processes.
      ...[10, 100].map((count) => async (name: string) => [
        group === 'memory' ? NaN : await handOvers(workers.get(name)!, count),
      ]),
    ]
    return compared(group, names, measures, COLUMNS, compact)
  })
}

/** Measures contention. The first round is a warm-up: it must complete, but does not count. */
function measureContentionRow(group: Group): Promise<string> {
  return withServers(group, async ({ start }) => {
    const workers = await start(`${group}:`, CONTENTION_PROCESSES)
    await bounded(measureContention(workers, 500))
    const seconds = CONTENTION_CALLERS.map((): number[] => [])
    for (let round = 0; round < CONTENTION_ROUNDS; round += 1)
      for (const [index, callers] of CONTENTION_CALLERS.entries())
        seconds[index]!.push(await bounded(measureContention(workers, callers)))
    return formatRow([`\`${group}:\``, ...seconds.map((each) => formatNumber(median(each)))])
  })
}

function bounded<T>(work: Promise<T>): Promise<T> {
  const late = sleep(LIMIT_MS, undefined, { ref: false }).then(() => {
    throw new Error(`a measurement took more than ${LIMIT_MS / 1000} s`)
  })
  return Promise.race([work, late])
}

/**
 * Returns one table row for each contestant.
 *
 * @param measures - Each returns one contestant's values for some of the columns, or `NaN` for
 *   an empty cell.
 */
async function compared(
  title: string,
  names: readonly string[],
  measures: readonly ((name: string) => Promise<readonly number[]>)[],
  columns: readonly string[],
  beforeRound?: () => Promise<void>,
): Promise<string[]> {
  /** The values of each contestant, by round. */
  const samples: (readonly number[])[][] = []
  for (let round = 0; round < ROUNDS; round += 1) {
    console.error(`${title}: round ${round + 1} of ${ROUNDS}`)
    await beforeRound?.()
    const own = names.map((): number[] => [])
    for (const measure of measures)
      for (let turn = 0; turn < names.length; turn += 1) {
        const index = (round + turn) % names.length
        own[index]!.push(...(await bounded(measure(names[index]!))))
      }
    samples.push(own)
  }
  const rows = names.map((name, index) => {
    const cells = columns.map((column, at) => {
      const middle = median(samples.map((own) => own[index]![at]!))
      if (Number.isNaN(middle)) return ''
      const value = formatNumber(middle)
      const quotients = samples.map((own) => own[index]![at]! / own[0]![at]!)
      const times = median(column.endsWith('/s') ? quotients.map((each) => 1 / each) : quotients)
      return index === 0 || Number.isNaN(times) ? value : `${value} (${formatNumber(times)}×)`
    })
    return [index === 0 ? `**\`${name}\`**` : name, ...cells]
  })
  return rows.map(formatRow)
}

function printTable(columns: readonly string[], rows: readonly string[]): void {
  console.log([formatHead(columns), ...rows, ''].join('\n'))
}

for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => process.exit(1))
await installPackages('peers')
const versions = Object.entries(readPinnedVersions()).map((pair) => pair.join(' '))
console.log(`Node ${process.versions.node}, ${os.cpus().length} cores; ${versions.join(', ')}\n`)
const named = groups.filter((group) => positionals.includes(group))
if (positionals.includes('scale')) {
  const servers = groups.filter((group) => group !== 'memory' && group !== 'file')
  const results = await measureScale(
    (named.length > 0 ? named : servers).filter(isInstalled),
    Number(options.max),
  )
  console.log(formatScaleTable(results))
  if (options.write) writeScalePage(results)
  process.exit(0)
}
if (hasGo) console.log(`The latency adds ${(await getLatency()).addedUs} µs to a round trip.\n`)
else console.log(`Skipping ${GO_MUTEX} and the latency, which need Go on Linux.\n`)
if (positionals.includes('targets')) {
  const schedule = { rounds: ROUNDS, turnMs: TURN.ms, warmUpMs: WARM.ms }
  console.log(TARGETS_HEAD)
  for (const group of named.length > 0 ? named : groups) {
    if (!TARGETS[group] || !isInstalled(group)) continue
    const rows = await measureTargets(group, schedule)
    console.log(rows.join('\n'))
    if (options.write) updatePage('targets --write', (table) => replaceRows(table, rows))
  }
  process.exit(0)
}
if (isWanted('start')) {
  const server = await RedisServer.start()
  for (const start of [
    await starts(home, onOneMachine()),
    await starts(home, onRedis(server.port), 'ioredis'),
  ])
    printTable(start.columns, await compared('start', start.names, start.measures, start.columns))
  await server.end()
}
if (isWanted('contention')) {
  console.log(
    formatHead(CONTENTION_CALLERS.map((callers) => `${formatNumber(callers)} callers, s`)),
  )
  for (const group of groups)
    if (group !== 'memory' && isInstalled(group)) console.log(await measureContentionRow(group))
  console.log()
}
for (const group of groups) {
  if (!isWanted(group) || !isInstalled(group)) continue
  const rows = await compareOn(group)
  printTable(COLUMNS, rows)
  if (options.write && group !== 'memory')
    updatePage('--write', (table) => replaceRows(table, rows))
}
