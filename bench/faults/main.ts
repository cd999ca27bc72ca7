/**
 * Measures which Node.js locks keep mutual exclusion under faults. bench/faults/README.md
 * describes the method.
 *
 *   npm run compare                          every lock and fault, three times; about 10 minutes
 *   npm run compare -- --lock redlock --fault pause
 *                                            filter by substring; both options can be repeated
 *   npm run compare -- --cell 'redlock5 using on three Redis servers, pause'
 *                                            select single cells; can be repeated
 *   npm run compare -- --rounds 1 --jobs 4   measure each cell once, 4 at a time instead of 6
 *   npm run compare -- --out results.json    also write the results to a file
 *   npm run compare -- --keep                also update the docs; unmeasured cells are kept
 *   npm run compare -- --keep --rounds 0     only update the docs, from the stored results
 *
 * Results are written after each round. A round that fails is tried again at the end.
 *
 * Starts its own servers: Redis, PostgreSQL, MariaDB, etcd and MongoDB (which
 * `npm run servers` installs). Ctrl-C stops all of them.
 */

import { spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { chmodSync, existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { availableParallelism, tmpdir } from 'node:os'
import { join } from 'node:path'
import { monitorEventLoopDelay } from 'node:perf_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import { FakeClock } from '../../test/harness/clocks/fake-clock.ts'
import { parseScriptArgs } from '../../test/harness/processes/parse-script-args.ts'
import { installPackages } from '../../tools/packages.mjs'
import { findSyncguardVersion, readPinnedVersions } from '../peers/shared/packages.ts'
import type { Round } from './analyze-round.ts'
import { runRound } from './cell.ts'
import { FAULTS, isApplicable } from './faults.ts'
import { LOCKS } from './locks.ts'
import { cellName, formatCell, readResults, type Results, writePages } from './page.ts'
import { PROGRAMS } from './servers.ts'

/** The tolerated event loop delay. All connections are proxied here, so more could skew results. */
const MAX_DELAY_MS = 1000
const MAX_ATTEMPTS = 3
/** The limit for a whole round, including a server that never starts or stops. */
const ROUND_TIMEOUT_MS = 90_000

const { values } = parseScriptArgs(import.meta.url, {
  options: {
    lock: { type: 'string', multiple: true, default: [''] },
    fault: { type: 'string', multiple: true, default: [''] },
    cell: { type: 'string', multiple: true },
    rounds: { type: 'string', default: '3' },
    jobs: { type: 'string', default: '6' },
    out: { type: 'string' },
    keep: { type: 'boolean', default: false },
  },
})

interface Cell {
  readonly name: string
  readonly lock: string
  readonly fault: string
}

/** The versions of the measured packages that are installed. */
function readPackageVersions(): Readonly<Record<string, string>> {
  const { version, devDependencies } = JSON.parse(readFileSync('package.json', 'utf8')) as {
    version: string
    devDependencies: Record<string, string>
  }
  const syncguard = findSyncguardVersion()
  if (!syncguard)
    console.error(
      'syncguard is skipped. To measure it: npm install --no-save --prefix tools/deps/peers syncguard@2.5.2',
    )
  const packages = Object.entries({
    ...devDependencies,
    ...readPinnedVersions(),
    ...(syncguard && { syncguard }),
    holdfast: version,
  })
  const measured = new Set(Object.values(LOCKS).map(({ packageName }) => packageName))
  return Object.fromEntries(packages.filter(([name]) => measured.has(name)))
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

/** The cells that the options select, and for which everything is installed. */
function selectCells(versions: Results['versions']): Cell[] {
  const matches = (name: string, substrings: readonly string[]): boolean =>
    substrings.some((substring) => name.includes(substring))
  const missingServers = Object.keys(PROGRAMS).filter((server) => !versions[server])
  const locks = Object.entries(LOCKS).filter(
    ([lock, { packageName, server }]) =>
      matches(lock, values.lock) && versions[packageName] && !matches(server, missingServers),
  )
  return Object.keys(FAULTS)
    .filter((fault) => matches(fault, values.fault))
    .flatMap((fault) =>
      locks
        .filter(([, { server }]) => isApplicable(fault, server))
        .map(([lock]) => ({ name: cellName(lock, fault), lock, fault })),
    )
    .filter(({ name }) => values.cell?.includes(name) ?? true)
}

/** Reorders the cells, so that the databases, which are costly to start, do not start together. */
function interleave(cells: readonly Cell[]): Cell[] {
  const stride = 5
  return Array.from({ length: stride }, (_, offset) =>
    cells.filter((_, index) => index % stride === offset),
  ).flat()
}

/** @throws If the round fails, hangs, or was disturbed by a busy machine. */
async function measureRound({ lock, fault }: Cell): Promise<Round> {
  const delay = monitorEventLoopDelay()
  delay.enable()
  const round = await Promise.race([
    runRound(lock, fault, ending.signal),
    sleep(ROUND_TIMEOUT_MS, undefined, { ref: false }),
  ]).finally(() => delay.disable())
  if (!round) throw new Error('the round hangs')
  const delayMs = Math.round(delay.max / 1e6)
  if (delayMs > MAX_DELAY_MS)
    throw new Error(formatCell(`the event loop stalled for ${delayMs} ms, so discarding`, [round]))
  return round
}

function saveResults(): void {
  if (values.out) writeFileSync(values.out, JSON.stringify({ versions, cells }, undefined, 1))
  if (!values.keep) return
  const stored = readResults()
  writePages({
    machine: `${availableParallelism()} cores`,
    versions: { ...stored.versions, ...versions },
    cells: { ...stored.cells, ...cells },
  })
}

/** Runs planned rounds one after the other, until none is left. */
async function runJob(index: number): Promise<void> {
  // Jobs that start together would compete for the CPU while they start their servers.
  await sleep(index * 1000)
  for (let next = plan.shift(); next && !ending.signal.aborted; next = plan.shift()) {
    const { cell, attempt } = next
    try {
      const round = await measureRound(cell)
      cells[cell.name] = [...(cells[cell.name] ?? []), round]
      saveResults()
      const progress = `${Object.values(cells).flat().length}/${selected.length * roundCount}`
      console.log(`${progress} ${formatCell(cell.name, [round])}`)
    } catch (error) {
      if (ending.signal.aborted) return
      console.error(`${cell.name}: attempt ${attempt} of ${MAX_ATTEMPTS} failed: ${String(error)}`)
      if (attempt < MAX_ATTEMPTS) plan.push({ cell, attempt: attempt + 1 })
    }
  }
}

const ending = new AbortController()
for (const signal of ['SIGINT', 'SIGTERM'] as const) process.on(signal, () => ending.abort())

await installPackages('peers')
const versions = { ...readPackageVersions(), ...readServerVersions() }
const selected = selectCells(versions)
if (selected.length === 0) {
  const [locks, faults] = [LOCKS, FAULTS].map((names) => Object.keys(names).join('\n  '))
  console.error(`No cell matches. The locks are:\n  ${locks}\nThe faults are:\n  ${faults}`)
  process.exit(64)
}
const roundCount = Number(values.rounds)
const plan = Array.from({ length: roundCount }, () => interleave(selected))
  .flat()
  .map((cell) => ({ cell, attempt: 1 }))
const cells: Record<string, readonly Round[]> = {}

if (!FakeClock.isSupported) console.error('clocks cannot jump here: that takes a C compiler')
// Use a tmpfs, because a busy disk could make requests exceed the libraries' timeouts.
const scratch = mkdtempSync(join(existsSync('/dev/shm') ? '/dev/shm' : tmpdir(), 'holdfast-'))
// The databases run as `nobody` if this process is root.
chmodSync(scratch, 0o755)
process.env['TMPDIR'] = scratch
process.once('exit', () => rmSync(scratch, { recursive: true, force: true, maxRetries: 3 }))
// The cache cuts the CPU time that a worker needs to start to a third.
process.env['NODE_COMPILE_CACHE'] = join(scratch, 'compile-cache')
// A driver can throw outside any promise when its server dies. Only its own round depends on it.
process.on('uncaughtException', (error) => console.error(error))
const jobCount = Math.min(Number(values.jobs), plan.length)
await Promise.race([
  Promise.all(Array.from({ length: jobCount }, (_, index) => runJob(index))),
  // Ctrl-C also reaches the servers, so a round may wait in vain for one of them.
  once(ending.signal, 'abort').then(() => sleep(3000)),
])
saveResults()

if (roundCount > 1)
  for (const { name } of selected) console.log(formatCell(name, cells[name] ?? []))
if (ending.signal.aborted) process.exit(130)
const incomplete = selected.filter(({ name }) => (cells[name]?.length ?? 0) < roundCount)
if (incomplete.length > 0) {
  const options = incomplete.map(({ name }) => `--cell '${name}'`).join(' ')
  console.error(`Some cells lack a round. Measure them again with: ${options}`)
}
// Exiting also kills the servers of a round that hangs.
process.exit(incomplete.length > 0 ? 1 : 0)
