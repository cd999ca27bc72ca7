/**
 * Measures which Node.js locks keep mutual exclusion under faults. docs/fault-comparison.md
 * describes the method.
 *
 *   npm run compare                          every lock and fault, three times; takes 30 minutes
 *   npm run compare -- --lock redlock --fault pause
 *                                            filter by substring; both options can be repeated
 *   npm run compare -- --rounds 1 --jobs 8   measure each cell once, 8 at a time instead of 4
 *   npm run compare -- --out results.json    also write the results to a file
 *   npm run compare -- --keep                also update the docs; unmeasured cells are kept
 *
 * Starts its own servers: Redis, PostgreSQL, MariaDB, etcd and MongoDB (which
 * `npm run servers` installs). Ctrl-C stops all of them.
 */
import { spawnSync } from 'node:child_process'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { monitorEventLoopDelay } from 'node:perf_hooks'
import { readPinnedVersions } from '../../harness/peers.ts'
import { installPackages } from '../../tools/packages.mjs'
import { FakeClock } from '../../harness/clocks/fake-clock.ts'
import { parseScriptArgs } from '../../harness/processes/parse-script-args.ts'
import type { Round } from './cell.ts'
import { FAULTS, runRound } from './cell.ts'
import { LOCKS } from './locks.ts'
import type { Results } from './page.ts'
import { cellName, formatCell, readResults, writePages } from './page.ts'
import { PROGRAMS } from './servers.ts'

const { values } = parseScriptArgs(import.meta.url, {
  options: {
    lock: { type: 'string', multiple: true, default: [''] },
    fault: { type: 'string', multiple: true, default: [''] },
    rounds: { type: 'string', default: '3' },
    jobs: { type: 'string', default: '4' },
    out: { type: 'string' },
    keep: { type: 'boolean', default: false },
  },
})

function versions(): Results['versions'] {
  const { version, devDependencies } = JSON.parse(readFileSync('package.json', 'utf8')) as {
    version: string
    devDependencies: Record<string, string>
  }
  const packages = Object.entries({
    ...devDependencies,
    ...readPinnedVersions(),
    holdfast: version,
  })
  const measured = new Set(Object.values(LOCKS).map(({ packageName }) => packageName))
  return Object.fromEntries([
    ...packages.filter(([name]) => measured.has(name)),
    ...Object.entries(servers),
  ])
}

/** The versions of the servers that are installed. */
function readServerVersions(): Readonly<Record<string, string>> {
  return Object.fromEntries(
    Object.entries(PROGRAMS).flatMap(([server, program]) => {
      const { stdout } = program ? spawnSync(program, ['--version'], { encoding: 'utf8' }) : {}
      if (stdout) return [[server, /\d+(?:\.\d+)+/.exec(stdout)![0]]]
      console.error(`${server} is not installed: its locks are not measured`)
      return []
    }),
  )
}

/**
 * The tolerated event loop delay. All connections are proxied here, so more could skew a result.
 */
const MAX_DELAY_NS = 1e9

const ending = new AbortController()
for (const signal of ['SIGINT', 'SIGTERM'] as const) process.on(signal, () => ending.abort())
const showProgress = (text: string): void =>
  void (process.stderr.isTTY && process.stderr.write(`\r\u001B[K${text}`))

const has = (name: string, substrings: readonly string[]): boolean =>
  substrings.some((substring) => name.includes(substring))

const servers = readServerVersions()
const missing = Object.keys(PROGRAMS).filter((server) => !(server in servers))
const names = Object.keys(LOCKS)
  .filter(
    (lock) =>
      has(lock, values.lock) && !missing.some((server) => LOCKS[lock]!.server.includes(server)),
  )
  .flatMap((lock) => Object.keys(FAULTS).map((fault) => [lock, fault] as const))
  .filter(([, fault]) => has(fault, values.fault))
if (names.length === 0) {
  console.error(
    `no lock and fault match these filters; there are ${Object.keys(LOCKS).join(', ')}, with ${Object.keys(FAULTS).join(', ')}`,
  )
  process.exit(64)
}
const plan = Array.from({ length: Number(values.rounds) }, () => names).flat()
const count = plan.length
const cells: Record<string, Round[]> = {}

/** Runs planned rounds sequentially until none is left. */
async function measure(): Promise<void> {
  for (let next = plan.shift(); next && !ending.signal.aborted; next = plan.shift()) {
    const name = cellName(...next)
    showProgress(`${count - plan.length} of ${count}: ${name}`)
    const delay = monitorEventLoopDelay()
    delay.enable()
    try {
      const round = await runRound(...next, ending.signal)
      if (delay.max > MAX_DELAY_NS) {
        console.error(
          `${name} is measured again, because the event loop stalled for ${(delay.max / 1e9).toFixed(1)} s`,
        )
        plan.push(next)
        continue
      }
      const rounds = (cells[name] ??= [])
      // The page shows one timeline for each cell.
      if (round)
        rounds.push(
          rounds.some(({ timeline }) => timeline.length > 0) ? { ...round, timeline: [] } : round,
        )
      showProgress('')
      console.log(formatCell(name, round ? [round] : []))
    } catch (error) {
      if (ending.signal.aborted) return
      // Keep the other results if one server fails to start.
      console.error(`${name} was not measured: ${String(error)}`)
      process.exitCode = 1
    }
  }
}

if (!FakeClock.isSupported) console.error('clocks cannot jump here: that takes a C compiler')
// Use a tmpfs, because a busy disk could make requests exceed the libraries' timeouts.
if (existsSync('/dev/shm')) process.env['TMPDIR'] = '/dev/shm'
await installPackages('peers')
await Promise.all(Array.from({ length: Number(values.jobs) }, measure))
const results = { versions: versions(), cells }
if (Number(values.rounds) > 1)
  for (const [name, rounds] of Object.entries(cells)) console.log(formatCell(name, rounds))
if (values.out) writeFileSync(values.out, JSON.stringify(results, undefined, 1))
if (values.keep) {
  const before = readResults()
  writePages({
    versions: { ...before.versions, ...results.versions },
    cells: { ...before.cells, ...cells },
  })
}
if (ending.signal.aborted) process.exitCode = 130
