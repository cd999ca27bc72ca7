/**
 * Compares holdfast with other locks for Node.js.
 *
 * `npm run bench -- [start crowd redis file …] [--rounds 15] [--quick]`
 * `npm run bench -- scale [redis etcd …] [--max 100000] [--write]`
 *
 * `start` measures the cold start of a program that takes one lock. `crowd` measures hundreds of
 * callers that contend for one lock. Prints one table for each kind of server; docs/bench.md
 * explains them. Stores are created under TMPDIR.
 *
 * `scale` measures throughput and peak memory for 1 to `--max` concurrent calls, and runs only when
 * it is named. `--write` replaces the results of the measured servers in docs/bench.md and its plot.
 *
 * Each contestant has its own processes, and all share one server. Contestants alternate every half
 * second, so that a slow phase of the machine affects all of them. The ratio to holdfast is
 * computed within each round, before medians are taken.
 */
import os from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'
import { RedisServer } from '../test/helpers/redis.ts'
import { wordsOf } from '../test/helpers/args.ts'
import type { Group } from './lib/groups.ts'
import { GROUPS } from './lib/groups.ts'
import { cpuOfServers } from './lib/cpu.ts'
import { ensurePeers, pinned } from './lib/peers.ts'
import type { Worker } from './lib/processes.ts'
import { median } from './lib/processes.ts'
import { MAX_LOAD, measureScale } from './lib/scale.ts'
import { formatScaleTable, writeScalePage } from './lib/scale-page.ts'
import type { Workers } from './lib/servers.ts'
import { home, isInstalled, withServers } from './lib/servers.ts'
import { onOneMachine, onRedis, starts } from './lib/starts.ts'
import type { Cost } from './worker.ts'

const { values: options, positionals } = wordsOf(import.meta.url, {
  allowPositionals: true,
  options: {
    rounds: { type: 'string', default: '15' },
    quick: { type: 'boolean', default: false },
    max: { type: 'string', default: String(MAX_LOAD) },
    write: { type: 'boolean', default: false },
  },
})
const groups = Object.keys(GROUPS) as Group[]
const known = ['start', 'crowd', 'scale', ...groups]
const unknown = positionals.find((word) => !known.includes(word))
if (unknown !== undefined) {
  console.error(`there is no ${unknown}; there are ${known.join(', ')}`)
  process.exit(64)
}
if (!(Number(options.max) >= 1)) {
  console.error(`--max is '${options.max}'; use a number of at least 1`)
  process.exit(64)
}
const isWanted = (word: string): boolean => positionals.length === 0 || positionals.includes(word)

const ROUNDS = options.quick ? 1 : Number(options.rounds)
const TURN = { ms: 500 }
/** The warm-up before the first round, which lets the JIT compiler finish. */
const WARM = { ms: options.quick ? 500 : 8000 }
/** The timeout of one measurement. */
const LIMIT_MS = 120_000

const COLUMNS = [
  'one lock at a time, µs',
  'its CPU time in the process, µs',
  'in the server, µs',
  '64 names at once, locks/s',
]
const CROWD_PROCESSES = 50
const CROWDS = [100, 500, 1000]
/** Limited, because each contention round takes up to a minute. */
const CROWD_ROUNDS = Math.min(ROUNDS, 3)

/**
 * Measures an uncontended lock: latency, client CPU time and server CPU time.
 *
 * @param all - All worker processes, whose CPU time must not count as the server's.
 */
async function costOf(worker: Worker, all: Workers): Promise<number[]> {
  const pids = all.map(({ pid }) => pid)
  const before = cpuOfServers(pids)
  const { pairs, us, cpuUs } = await worker.ask<Cost>('one', TURN)
  return [us, cpuUs / pairs, (cpuOfServers(pids) - before) / pairs]
}

/**
 * Measures handovers per second. One process holds the lock, and two others queue half of the
 * waiters each. Every waiter releases as soon as it is granted the lock.
 */
async function handOvers([holder, ...others]: Workers, count: number): Promise<number> {
  await holder!.ask('hold')
  await Promise.all(others.map((worker) => worker.ask('wait', { count: count / others.length })))
  await sleep(100 + count / 2)
  const start = await holder!.ask<number>('release')
  const served = await Promise.all(others.map((worker) => worker.ask<number>('served')))
  return (count / (Math.max(...served) - start)) * 1e9
}

/** Returns the seconds until all `callers` have acquired and released the same lock. */
async function crowdOf(workers: Workers, callers: number): Promise<number> {
  const start = performance.now()
  await Promise.all(
    workers.map((worker) => worker.ask('crowd', { count: callers / workers.length })),
  )
  return (performance.now() - start) / 1000
}

function tableOf(group: Group): Promise<string> {
  return withServers(group, async (start) => {
    const names = Object.keys(GROUPS[group])
    const workers = new Map<string, Workers>()
    for (const name of names) {
      const own = await start(name, 3)
      workers.set(name, own)
      // Warm up the waiting processes too. Each uses its own lock names.
      await Promise.all(own.map((worker) => worker.ask('names', WARM)))
      await own[0]!.ask('one', WARM)
    }
    const first = (name: string): Worker => workers.get(name)![0]!
    // In-memory locks are not shared between processes.
    const waiters = group === 'memory' ? [] : [10, 100]
    const measures = [
      (name: string) => costOf(first(name), [...workers.values()].flat()),
      async (name: string) => [await first(name).ask<number>('names', TURN)],
      ...waiters.map((count) => async (name: string) => [
        await handOvers(workers.get(name)!, count),
      ]),
    ]
    return compared(group, names, measures, [
      ...COLUMNS,
      ...waiters.map((count) => `${count} waiters, hand-overs/s`),
    ])
  })
}

/** Measures contention. The first round is a warm-up: it must complete, but does not count. */
function crowdRowOf(group: Group): Promise<string> {
  return withServers(group, async (start) => {
    const workers = await start(`${group}:`, CROWD_PROCESSES)
    await bounded(crowdOf(workers, 500))
    const seconds = CROWDS.map((): number[] => [])
    for (let round = 0; round < CROWD_ROUNDS; round += 1)
      for (const [index, callers] of CROWDS.entries())
        seconds[index]!.push(await bounded(crowdOf(workers, callers)))
    return rowOf([`\`${group}:\``, ...seconds.map((each) => short(median(each)))])
  })
}

function bounded<T>(work: Promise<T>): Promise<T> {
  const late = sleep(LIMIT_MS, undefined, { ref: false }).then(() => {
    throw new Error(`a measurement took more than ${LIMIT_MS / 1000} s`)
  })
  return Promise.race([work, late])
}

/** @param measures - Each returns one contestant's values for some of the columns. */
async function compared(
  title: string,
  names: readonly string[],
  measures: readonly ((name: string) => Promise<readonly number[]>)[],
  columns: readonly string[],
): Promise<string> {
  /** The values of each contestant, by round. */
  const samples: (readonly number[])[][] = []
  for (let round = 0; round < ROUNDS; round += 1) {
    console.error(`${title}: round ${round + 1} of ${ROUNDS}`)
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
      const value = short(median(samples.map((own) => own[index]![at]!)))
      const quotients = samples.map((own) => own[index]![at]! / own[0]![at]!)
      const times = median(column.endsWith('/s') ? quotients.map((each) => 1 / each) : quotients)
      return index === 0 || Number.isNaN(times) ? value : `${value} (${short(times)}×)`
    })
    return [index === 0 ? `**\`${name}\`**` : name, ...cells]
  })
  return [headOf(columns), ...rows.map(rowOf), ''].join('\n')
}

function headOf(columns: readonly string[]): string {
  return `${rowOf(['', ...columns])}\n|---|${'---:|'.repeat(columns.length)}`
}

function rowOf(cells: readonly string[]): string {
  return `| ${cells.join(' | ')} |`
}

/** Three significant digits: `0.0312`, `4.56`, `12,300`. */
function short(value: number): string {
  return value.toLocaleString('en', { maximumSignificantDigits: 3 })
}

for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => process.exit(1))
ensurePeers((text) => console.error(text))
const versions = Object.entries(pinned()).map((pair) => pair.join(' '))
console.log(`Node ${process.versions.node}, ${os.cpus().length} cores; ${versions.join(', ')}\n`)
if (positionals.includes('scale')) {
  const named = groups.filter((group) => positionals.includes(group))
  const servers = groups.filter((group) => group !== 'memory' && group !== 'file')
  const results = await measureScale(
    (named.length > 0 ? named : servers).filter(isInstalled),
    Number(options.max),
  )
  console.log(formatScaleTable(results))
  if (options.write) writeScalePage(results)
  process.exit(0)
}
if (isWanted('start')) {
  const server = await RedisServer.start()
  for (const start of [
    await starts(home, onOneMachine()),
    await starts(home, onRedis(server.port), 'ioredis'),
  ])
    console.log(await compared('start', start.names, start.measures, start.columns))
  await server.end()
}
if (isWanted('crowd')) {
  console.log(headOf(CROWDS.map((callers) => `${short(callers)} callers, s`)))
  for (const group of groups)
    if (group !== 'memory' && isInstalled(group)) console.log(await crowdRowOf(group))
  console.log()
}
for (const group of groups)
  if (isWanted(group) && isInstalled(group)) console.log(await tableOf(group))
