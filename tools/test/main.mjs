/**
 * Runs the tests, several files at a time, and ends with the line `N passed, N failed`. Expects a
 * built dist/.
 *
 *   npm test                         the fast tests, which need only the root's packages, and
 *                                    short ones on Redis, etcd and PostgreSQL if they are installed
 *   npm run test:all                 the long tests, with processes and real servers
 *   npm run test:all -- --install    the same, after installing Debian's packages (as root) and
 *                                    the current servers (tools/servers.mjs)
 *   node tools/test/main.mjs --any PATH
 *                                    the tests below these paths, in any project. For the matrix
 *
 * With HOLDFAST_REQUIRE_ALL=1, `test:all` fails if a server or Go is missing, instead of skipping
 * their tests. The workflows set it.
 *
 * Other arguments go to vitest: `npm test -- -t 'a holder'`, or `npm run test:all test/cli`.
 * vitest.config.ts defines the projects.
 */

import { spawn, spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { availableParallelism, constants, setPriority, tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { installPackages } from '../packages.mjs'
import { describeServers, findServer, installCurrentServers, versionOf } from '../servers.mjs'
import { installDebianPackages, NEEDED } from './debian.mjs'

const vitest = fileURLToPath(new URL('../../node_modules/vitest/vitest.mjs', import.meta.url))
/** The last line of a run, printed by test/harness/helpers/closing-line.ts. */
const CLOSING = /^(\d+) passed, \d+ failed$/
const FAILURE = 'FAILED '
/** The note of test/harness/helpers/installed-server.ts for a server that was skipped. */
const NOT_TESTED = 'Not tested on '
/** Together, they print the details of failures, the progress and the closing line. */
const REPORTERS = [
  'minimal',
  './test/harness/helpers/progress-reporter.ts',
  './test/harness/helpers/closing-line.ts',
]

/** Each lane is one Vitest process. Those of a command run concurrently. */
const FAST_LANES = [
  // Vitest's default is one worker on two cores, which leaves a core idle for most of the run.
  {
    projects: ['unit', 'servers'],
    workers: Math.max(2, availableParallelism() - 1),
    env: { HOLDFAST_OPTIONAL_SERVERS: '1' },
  },
]
const LONG_LANES = [
  // These tests mostly wait for leases to expire and servers to restart.
  {
    projects: ['long', 'servers', 'solo'],
    workers: 4,
    // The full conformance suites include these cases.
    flags: ['--exclude=test/conformance/*-untimed.*'],
  },
  { projects: ['background'], workers: 1, priority: constants.priority.PRIORITY_LOW },
]
const ANY_LANES = [{ projects: ['*'], workers: LONG_LANES[0].workers }]

const words = process.argv.slice(2)
if (takes('--help')) {
  const [, comment] = /^\/\*\*(.*?)\*\//s.exec(readFileSync(import.meta.filename, 'utf8'))
  console.log(comment.replaceAll(/^ \* ?/gm, '').trim())
  process.exit()
}
const isInstalling = takes('--install')
const lanes = chooseLanes()
if (lanes !== FAST_LANES) await prepareLongTests().catch((error) => stop(error.message))
const ended = await Promise.all(lanes.map(run))
const passed = ended.reduce((total, each) => total + each.passed, 0)
const failures = ended.flatMap((each) => each.failures)
if (passed === 0 && failures.length === 0) failures.push(`${FAILURE}no test ran`)
for (const line of ended.flatMap((each) => each.untested)) console.log(line)
if (lanes === FAST_LANES)
  console.log(
    'Not tested: MySQL, MongoDB, Kubernetes, and real faults. npm run test:all tests them',
  )
for (const line of failures) console.log(line)
console.log(`${passed} passed, ${failures.length} failed`)
process.exitCode = failures.length === 0 ? 0 : 1

/** Returns whether the flag was given, and removes it from the arguments of vitest. */
function takes(flag) {
  const at = words.indexOf(flag)
  if (at !== -1) words.splice(at, 1)
  return at !== -1
}

function chooseLanes() {
  if (takes('--all')) return LONG_LANES
  return takes('--any') ? ANY_LANES : FAST_LANES
}

function stop(message) {
  console.error(message)
  process.exit(1)
}

async function prepareLongTests() {
  // Many tests start workers from the sources. With this cache, a start takes 0.2 s instead of 0.6.
  const compileCache = mkdtempSync(join(tmpdir(), 'holdfast-compile-cache-'))
  process.env.NODE_COMPILE_CACHE = compileCache
  process.once('exit', () => rmSync(compileCache, { recursive: true, force: true }))
  // Tests install these themselves, but two of them must not do so at the same time.
  await installPackages('checks', 'integrations', 'prisma', 'site')
  if (isInstalling) await Promise.all([installDebianPackages(), installCurrentServers()])
  requirePrograms()
  if (process.env.HOLDFAST_REQUIRE_ALL === '1') requireOptionalPrograms()
}

/** Prints the servers in use, and exits if a program that the long tests need is missing. */
function requirePrograms() {
  console.log(describeServers().join('\n'))
  const [redis, etcd] = [findServer('REDIS_SERVER'), findServer('ETCD')]
  const isMissing = (program) => spawnSync(program, ['--version']).error !== undefined
  const missing = [redis, etcd, 'openssl'].filter(isMissing)
  if ([join(dirname(etcd), 'etcdctl'), 'etcdctl'].every(isMissing)) missing.push('etcdctl')
  if (missing.length === 0) return
  stop(`These tests need ${missing.join(', ')}. On Debian or Ubuntu:

  sudo apt-get install ${NEEDED.join(' ')}

or, as root: npm run test:all -- --install`)
}

/** Exits if the tests of a backend, or those with Go or promtool, would be skipped. */
function requireOptionalPrograms() {
  const isServerMissing = (variable) => {
    const program = findServer(variable)
    return !program || versionOf(program) === undefined
  }
  const missing = ['POSTGRES', 'MYSQLD', 'MONGOD', 'KUBE_APISERVER', 'KUBECTL'].filter(
    isServerMissing,
  )
  if (spawnSync('go', ['version']).error) missing.push('go')
  if (spawnSync('promtool', ['--version']).error) missing.push('promtool')
  if (missing.length === 0) return
  stop(
    `HOLDFAST_REQUIRE_ALL is set, but these are missing: ${missing.join(', ')}. See tools/README.md.`,
  )
}

/** Runs one vitest process. Output is line-buffered, so that two concurrent runs stay readable. */
function run({ projects, workers, priority, env, flags = [] }) {
  const args = [
    'run',
    ...projects.map((name) => `--project=${name}`),
    ...REPORTERS.map((name) => `--reporter=${name}`),
    '--passWithNoTests',
    '--fileParallelism',
    `--maxWorkers=${workers}`,
    ...flags,
    ...words,
  ]
  const lane = spawn(process.execPath, [vitest, ...args], {
    stdio: ['ignore', 'pipe', 'pipe'],
    env: { ...process.env, ...env },
  })
  if (priority !== undefined) setPriority(lane.pid, priority)
  const failures = []
  const untested = []
  let passed = 0
  createInterface({ input: lane.stdout }).on('line', (line) => {
    const closing = CLOSING.exec(line)
    if (closing) passed = Number(closing[1])
    else if (line.startsWith(FAILURE)) failures.push(line)
    else if (line.startsWith(NOT_TESTED)) untested.push(line)
    else console.log(line)
  })
  createInterface({ input: lane.stderr }).on('line', (line) => console.error(line))
  return new Promise((resolve) =>
    lane.on('close', (code) => {
      if (code !== 0 && failures.length === 0)
        failures.push(`${FAILURE}${projects.join(', ')}: vitest exited with ${code}`)
      resolve({ passed, failures, untested })
    }),
  )
}
