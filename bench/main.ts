/**
 * Compares holdfast with other locks for Node.js.
 *
 * `npm run bench -- [start crowd redis file …] [--rounds 15] [--quick]`
 *
 * `start` measures the cold start of a program that takes one lock. `crowd` measures hundreds of
 * callers that contend for one lock. Prints one table for each kind of server; docs/bench.md
 * explains them. Stores are created under TMPDIR.
 *
 * Each contestant has its own processes, and all share one server. Contestants alternate every half
 * second, so that a slow phase of the machine affects all of them. The ratio to holdfast is
 * computed within each round, before medians are taken.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import os from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { createConnection } from 'mysql2/promise'
import { DatabaseServer, MARIADB, MONGODB, SYNCED_POSTGRES } from '../test/helpers/database.ts'
import { Etcd } from '../test/helpers/etcd.ts'
import { startMariadb } from '../test/helpers/mariadb.ts'
import { RedisServer } from '../test/helpers/redis.ts'
import { wordsOf } from '../test/helpers/args.ts'
import type { Group } from './lib/groups.ts'
import { GROUPS } from './lib/groups.ts'
import { cpuOfServers } from './lib/cpu.ts'
import { ensurePeers, pinned } from './lib/peers.ts'
import { Worker, median } from './lib/processes.ts'
import { onOneMachine, onRedis, starts } from './lib/starts.ts'
import type { Cost } from './worker.ts'

interface Server {
  readonly port: number
  end(): Promise<void>
}

/** One contestant's processes. The first runs the uncontended jobs, or holds while others wait. */
type Workers = readonly Worker[]

const { values: options, positionals } = wordsOf(import.meta.url, {
  allowPositionals: true,
  options: {
    rounds: { type: 'string', default: '15' },
    quick: { type: 'boolean', default: false },
  },
})
const groups = Object.keys(GROUPS) as Group[]
const known = ['start', 'crowd', ...groups]
const unknown = positionals.find((word) => !known.includes(word))
if (unknown !== undefined) {
  console.error(`there is no ${unknown}; there are ${known.join(', ')}`)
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

/** The connection limit. Session-scoped locks need one connection per holder and waiter. */
const CONNECTIONS = 500

const SERVERS: Readonly<Record<Group, () => Promise<readonly Server[]>>> = {
  memory: async () => [],
  file: async () => [],
  redis: async () => [await RedisServer.start()],
  etcd: async () => {
    // etcd's defaults. Shorter timeouts cause constant leader elections on a busy machine.
    const etcd = await Etcd.start(3, {
      words: ['--heartbeat-interval=100', '--election-timeout=1000'],
    })
    return etcd.members.map(({ port }, place) => ({
      port,
      end: async () => (place === 0 ? etcd.end() : undefined),
    }))
  },
  postgres: async () => {
    const args: typeof SYNCED_POSTGRES.args = (...place) => [
      ...SYNCED_POSTGRES.args(...place),
      `--max_connections=${CONNECTIONS}`,
    ]
    return [await DatabaseServer.start({ ...SYNCED_POSTGRES, args })]
  },
  mysql: async () => {
    const { server, url } = await startMariadb()
    const connection = await createConnection(url)
    // Undo the test helper's setting, which flushes every dirty page immediately.
    await connection.query(
      `SET GLOBAL max_connections = ${CONNECTIONS}, GLOBAL innodb_max_dirty_pages_pct = DEFAULT`,
    )
    await connection.end()
    return [server]
  },
  mongodb: async () => [await DatabaseServer.start(MONGODB)],
}
const KINDS: Partial<Record<Group, typeof MARIADB>> = {
  postgres: SYNCED_POSTGRES,
  mysql: MARIADB,
  mongodb: MONGODB,
}

/** Starts a group's servers in a new directory, calls `use`, and then removes everything. */
async function withServers<T>(
  group: Group,
  use: (start: (name: string, count: number) => Promise<Workers>) => Promise<T>,
): Promise<T> {
  const directory = mkdtempSync(join(home, 'run-'))
  const servers = await SERVERS[group]()
  const place = JSON.stringify({ directory, ports: servers.map(({ port }) => port) })
  const all: Worker[] = []
  try {
    return await use(async (name, count) => {
      for (let started = 0; started < count; started += 1)
        all.push(await Worker.start(group, name, place))
      return all.slice(-count)
    })
  } finally {
    await Promise.all(all.map((worker) => worker.end()))
    for (const server of servers) await server.end()
    rmSync(directory, { recursive: true, force: true })
  }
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
const home = mkdtempSync(join(os.tmpdir(), 'holdfast-bench-'))
process.on('exit', () => rmSync(home, { recursive: true, force: true }))
ensurePeers((text) => console.error(text))
const versions = Object.entries(pinned()).map((pair) => pair.join(' '))
console.log(`Node ${process.versions.node}, ${os.cpus().length} cores; ${versions.join(', ')}\n`)
if (isWanted('start')) {
  const server = await RedisServer.start()
  for (const start of [
    await starts(home, onOneMachine()),
    await starts(home, onRedis(server.port), 'ioredis'),
  ])
    console.log(await compared('start', start.names, start.measures, start.columns))
  await server.end()
}
const isInstalled = (group: Group): boolean =>
  !KINDS[group] || !DatabaseServer.missing(KINDS[group])
if (isWanted('crowd')) {
  console.log(headOf(CROWDS.map((callers) => `${short(callers)} callers, s`)))
  for (const group of groups)
    if (group !== 'memory' && isInstalled(group)) console.log(await crowdRowOf(group))
  console.log()
}
for (const group of groups)
  if (isWanted(group) && isInstalled(group)) console.log(await tableOf(group))
