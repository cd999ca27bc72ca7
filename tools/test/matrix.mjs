/**
 * Tests what `.ci/run` leaves out: other versions, other systems, and the exhaustive checks. Each
 * row runs only the tests that its difference can affect. Ends with a summary.
 *
 *   npm run test:matrix                 all rows, in about two hours on two cores
 *   npm run test:matrix node- redis     the rows whose name contains one of these words
 *   npm run test:matrix -- --list       the names of the rows. A whole name selects only its row
 *   npm run test:matrix -- --install    first installs the rows' Debian packages, as root
 *   npm run test:matrix -- --again      also runs the rows that have passed
 *   npm run test:matrix -- --status     prints the recorded results, and runs nothing
 *
 * One row runs at a time, and a second matrix on the same machine waits for the first one.
 *
 * Each attempt is recorded in tools/matrix-results.jsonl, which git ignores. A row that has passed
 * is not rerun until src/ changes. After a change to the tests or the dependencies, use --again.
 *
 * Each row picks a random seed, and keeps it until it passes. HOLDFAST_SEED sets the seed, and
 * implies --again.
 *
 * Rows use the current servers of tools/servers.mjs unless they name another one. A row is
 * incomplete, and fails the run, if a server, a package or a program is missing.
 */

import { execFileSync, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { globSync, mkdtempSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { delimiter, dirname, join } from 'node:path'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { parseScriptArgs } from '../../test/harness/processes/parse-script-args.ts'
import { installPackages, readDependencies } from '../packages.mjs'
import {
  SERVERS,
  describeServers,
  installCurrentServers,
  installServer,
  isCurrent,
} from '../servers.mjs'
import { installDebianPackages } from './debian.mjs'
import { hashSources, reserveMachine, runRows, summarize } from './matrix-runner.ts'

const root = fileURLToPath(new URL('../..', import.meta.url))
/** Just below the ports of test/harness/servers/free-port.ts. */
const MACHINE_LOCK_PORT = 9987

/** Makes the randomized tests ten times as long. */
const LONG = { HOLDFAST_LONG: '1' }
/** Selects the short form of each test, as in `.ci/run`. */
const SHORT = { HOLDFAST_MATRIX: '0' }
/** These select fewer or other tests, so a row must not inherit them from the shell. */
const ROW_VARIABLES = [
  'HOLDFAST_BACKEND',
  'HOLDFAST_MONGODB_DRIVER',
  'HOLDFAST_PLAIN_KEYS',
  'HOLDFAST_REDIS_CLIENT',
  'HOLDFAST_SQL_CLIENTS',
]

const FAULT_TESTS = ['test/robustness/tests/faults', 'test/robustness/tests/overload']

/** The tests that depend on how Node.js starts, signals, ends and loads things. */
const PROCESS_TESTS = [
  'test/backends/file',
  'test/cli',
  ...['installed', 'loaders', 'package', 'types', 'upgrade'].map(
    (name) => `test/compatibility/${name}`,
  ),
  'test/core',
  'test/connect',
  'test/jobs/signals',
  ...['errors', 'log', 'util', 'validation'].map((name) => `test/${name}`),
]

/** The tests that compare thousands of random cases with a rule, or with another implementation. */
const RANDOM_TESTS = [
  'test/cli/secrets',
  'test/runtime/lease-clock',
  'test/validation/duration',
  'test/backends/etcd/grpc/rpc',
  'test/backends/file/differential',
  'test/fencing/mariadb',
  'test/fencing/postgres',
  'test/fencing/redis',
  'test/fencing/sql',
  'test/backends/postgres/function',
  'test/queue',
  ...['store', 'backends/mysql', 'backends/mongodb'].map((name) => `test/${name}/batch`),
  'test/backend-kit/command-ordering',
  'test/backends/etcd/notifications/queue-cache',
  'test/backends/etcd/condition',
  'test/jobs/log',
  'test/backends/redis/script',
  'test/robustness/tests/checkers',
  'test/robustness/tests/porcupine',
]

/** The tests of each backend, by the variable that selects its server. */
const BACKEND_TESTS = {
  REDIS_SERVER: ['test/conformance/redis', 'test/backends/redis', 'test/fencing/redis'],
  ETCD: [
    'test/conformance/etcd',
    'test/backends/etcd',
    ...FAULT_TESTS,
    'test/robustness/tests/proxies',
  ],
  POSTGRES: [
    'test/conformance/postgres',
    'test/backends/postgres',
    'test/fencing/postgres',
    'test/fencing/promises',
    'test/fencing/transaction',
  ],
  MONGOD: [
    'test/conformance/mongodb',
    'test/backends/mongodb/server',
    'test/backends/mysql/permissions',
  ],
  MYSQLD: [
    'test/conformance/mysql',
    'test/backends/mysql/server',
    'test/fencing/mariadb',
    'test/fencing/promises',
    'test/fencing/transaction',
    'test/backends/mysql/permissions',
  ],
}

const withPrisma = (version, ...others) => [
  ...['prisma', '@prisma/client', '@prisma/adapter-pg', '@prisma/adapter-mariadb'].map(
    (name) => `${name}@${version}`,
  ),
  ...others.flatMap((line) => line.split(' ')),
]

/** What `guard.transaction` supports. docs/fencing-clients.md lists the oldest versions. */
const SQL_CLIENTS = {
  oldest: withPrisma(
    '7.0.0',
    'pg@8.10.0 mysql2@2.3.3 drizzle-orm@0.29.0 kysely@0.26.0',
    'knex@3.0.1 typeorm@0.3.20 postgres@4.0.0',
    '@mikro-orm/core@7.2.16 @mikro-orm/postgresql@7.2.16 @mikro-orm/mysql@7.2.16',
  ),
  // Prisma 8 has other packages than Prisma 7, so both are tested.
  latest: withPrisma(
    '7',
    'pg mysql2 drizzle-orm kysely knex typeorm postgres',
    '@mikro-orm/core @mikro-orm/postgresql @mikro-orm/mysql',
    '@prisma/orm-postgres @prisma/orm-framework @prisma/orm-family-sql',
    '@prisma/orm-target-postgres @prisma/orm-toolchain temporal-polyfill',
  ),
}

/**
 * A row has a `name`, and the `files` to test, as parts of their paths. It may also have:
 *
 * - `env`: more variables. `HOLDFAST_MATRIX=1` is the default, which selects every client, topology
 *   and fault in a test
 * - `node`: a Node.js of tools/deps/nodes. The row then begins with the tests of `npm test`
 * - `server`: a server of tools/servers.mjs
 * - `packages`: those of tools/packages.mjs that it needs
 * - `sqlClients`: packages that replace the pinned SQL clients in the tests of guards and of
 *   driver internals
 * - `mongodbDriver`: a package that replaces the pinned driver, except in a test's child processes
 * - `debian`: the Debian packages that it needs, beyond those of tools/test/debian.mjs
 * - `probes`: commands that fail if a program is missing, without which its tests are skipped
 */
const ROWS = [
  ...Object.keys(readDependencies('nodes')).map((node) => ({
    name: node,
    node,
    packages: ['nodes', 'loaders'],
    env: SHORT,
    files: ['test/conformance', ...PROCESS_TESTS],
  })),
  ...Object.entries(SERVERS)
    .filter(([server]) => !isCurrent(server))
    .map(([server, { variable }]) => ({
      name: `server: ${server}`,
      server,
      env: { ...SHORT, ...(variable === 'ETCD' && { HOLDFAST_BACKEND: 'etcd' }) },
      // The build of MySQL 5.7 has no TLS, which the tests of permissions need.
      files: BACKEND_TESTS[variable].filter(
        (file) => server !== 'mysql-5.7' || file !== 'test/backends/mysql/permissions',
      ),
    })),
  {
    name: 'topologies: every client and cluster, on the current servers',
    files: [
      'test/backends/redis/groups',
      'test/cli/watchdog',
      'test/conformance/etcd',
      'test/conformance/redis',
    ],
  },
  {
    name: 'loaders: compilers, test runners, bundlers, runtimes and systems',
    packages: ['loaders', 'emulated'],
    debian: [
      'libatomic1-arm64-cross',
      'libstdc++6-arm64-cross',
      'qemu-user-static',
      'wine',
      'wine64',
    ],
    probes: ['wine --version', 'tools/deps/emulated/arm64-node --version'],
    files: [
      'test/compatibility/loaders',
      'test/compatibility/migrators',
      'test/fencing/orms',
      'test/compatibility/runtimes',
      'test/compatibility/windows',
    ],
  },
  ...Object.entries(SQL_CLIENTS).map(([age, sqlClients]) => ({
    name: `guards: the ${age} SQL clients`,
    sqlClients,
    files: [
      'test/fencing/promises',
      'test/backends/postgres/driver-internals',
      'test/backends/mysql/driver-internals',
    ],
  })),
  {
    name: 'driver: mongodb 7',
    mongodbDriver: 'mongodb@7',
    files: ['test/conformance/mongodb', 'test/backends/mongodb'],
  },
  {
    name: 'installed: in empty folders, with older clients',
    files: ['test/compatibility/installed'],
  },
  {
    name: 'interop: a lock shared with redsync and redis-py',
    debian: ['python3-pip'],
    files: ['test/backends/redis/interop'],
  },
  {
    name: 'upgrade: beside earlier versions and the next one',
    env: LONG,
    files: ['test/compatibility/upgrade'],
  },
  ...[1, 2, 3].map((number) => ({
    name: `random cases, ${number} of 3`,
    probes: ['go version'],
    files: RANDOM_TESTS,
  })),
  {
    name: 'exhaustive: mutants, new schedules and TLA+ models',
    debian: ['default-jre-headless', 'python3-pip'],
    env: LONG,
    files: [
      'test/simulation/simulation.exhaustive',
      'test/simulation/scan/scan',
      'test/robustness/tests/models',
    ],
  },
  {
    name: 'faults: every backend, with Porcupine',
    files: [...FAULT_TESTS, 'test/robustness/tests/proxies'],
  },
  { name: 'faults: kubernetes', env: { HOLDFAST_BACKEND: 'kubernetes' }, files: FAULT_TESTS },
  {
    name: 'faults: plain keys',
    env: { HOLDFAST_PLAIN_KEYS: '1' },
    files: ['test/robustness/tests/faults'],
  },
  ...['ioredis5', 'ioredis', 'redis', 'redis5'].map((client) => ({
    name: `faults: a client of ${client}`,
    env: { HOLDFAST_REDIS_CLIENT: client },
    files: [...FAULT_TESTS, 'test/backends/redis/driver-internals'],
  })),
]

const { values, positionals: words } = parseScriptArgs(import.meta.url, {
  allowPositionals: true,
  options: {
    list: { type: 'boolean' },
    install: { type: 'boolean' },
    again: { type: 'boolean' },
    status: { type: 'boolean' },
  },
})
/** A whole name selects one row, although `… of redis` is also a part of `… of redis5`. */
const isSelectedBy = (word, name) =>
  ROWS.some((row) => row.name === word) ? name === word : name.includes(word)
const wanted = ROWS.filter(
  ({ name }) => words.length === 0 || words.some((word) => isSelectedBy(word, name)),
)
// Vitest ignores a path that matches nothing, so a row would pass without a test that has moved.
const testFiles = globSync('test/**/*.test.ts', { cwd: root })
for (const path of ROWS.flatMap(({ files }) => files))
  if (!testFiles.some((file) => file.includes(path)))
    stop(`No test matches ${path}. Correct that path in tools/test/matrix.mjs.`)
const rowNames = ROWS.map(({ name }) => name).join('\n')
if (values.list) {
  console.log(rowNames)
  process.exit()
}
for (const word of words)
  if (!rowNames.includes(word)) stop(`No row has ${word} in its name. The rows are:\n${rowNames}`)
if (!/^\d*$/.test(process.env.HOLDFAST_SEED ?? '')) stop('HOLDFAST_SEED must be a whole number.')
for (const name of ROW_VARIABLES) delete process.env[name]

const wantedNames = wanted.map(({ name }) => name)
if (!values.status) await runWantedRows()
const { text, hasPassed } = summarize(wantedNames, { root, tree: hashSources(root) })
console.log(`\n${text}`)
process.exitCode = hasPassed ? 0 : 1

function stop(message) {
  console.error(message)
  process.exit(64)
}

async function runWantedRows() {
  await reserveMachine(MACHINE_LOCK_PORT, () =>
    console.log(`Waiting for another matrix, which holds UDP port ${MACHINE_LOCK_PORT}`),
  )
  const tree = hashSources(root)
  // An earlier build would replace dist/ under the tests of the other matrix.
  execFileSync('npm', ['run', '-s', 'build'], { cwd: root, stdio: 'inherit' })
  if (values.install) await installDebianPackages(wanted.flatMap(({ debian = [] }) => debian))
  await installCurrentServers()
  const seed = process.env.HOLDFAST_SEED ? Number(process.env.HOLDFAST_SEED) : undefined
  const isRepeating = values.again || seed !== undefined
  await runRows(wantedNames, { root, tree, runRow, seed, isRepeating })
}

async function runRow(name, seed) {
  const row = ROWS.find((each) => each.name === name)
  const { files, env, node, server, packages = [], probes = [], sqlClients, mongodbDriver } = row
  const rowEnv = { ...process.env, HOLDFAST_MATRIX: '1', HOLDFAST_SEED: String(seed), ...env }
  try {
    await installPackages(...packages)
    if (sqlClients) rowEnv.HOLDFAST_SQL_CLIENTS = installTemporarily(sqlClients)
    if (mongodbDriver) rowEnv.HOLDFAST_MONGODB_DRIVER = installTemporarily([mongodbDriver])
    if (server !== undefined) rowEnv[SERVERS[server].variable] = await installServer(server)
  } catch (error) {
    console.error(error.message)
    return { result: 'incomplete', failures: ['an installation failed'] }
  }
  const program = node
    ? join(root, 'tools/deps/nodes/node_modules', node, 'bin/node')
    : process.execPath
  const version = execFileSync(program, ['-v'], { encoding: 'utf8' }).trim()
  console.log(`\n== ${name}, on Node.js ${version}`)
  const servers = describeServers(rowEnv)
  const versions = [`Node.js ${version}`, ...servers]
  const report = { versions, passedTests: 0, failures: [], retries: [] }
  const readLine = (line) => {
    console.log(line)
    if (line.startsWith('FAILED ')) report.failures.push(line)
    if (line.startsWith('RETRIED ')) report.retries.push(line)
    report.passedTests += Number(/^(\d+) passed, \d+ failed$/.exec(line)?.[1] ?? 0)
  }
  for (const args of node ? [[], ['--all', ...files]] : [['--any', ...files]])
    if (!(await runTests(program, args, rowEnv, readLine))) return { result: 'failed', ...report }
  // The tests of a missing server are skipped, so the next run must repeat this row.
  const missing = servers.filter((line) => /not installed|a fallback/.test(line))
  for (const probe of probes)
    if (spawnSync(probe, { cwd: root, shell: true }).status !== 0)
      missing.push(`\`${probe}\` failed, so some tests were skipped`)
  if (missing.length > 0) return { result: 'incomplete', ...report, failures: missing }
  return { result: 'passed', ...report }
}

/**
 * Runs a shell command when this process ends, even by SIGKILL, which closes the shell's stdin.
 * Returns a function that runs the command earlier.
 */
function deferCommand(command, argument) {
  const options = { stdio: ['pipe', 'ignore', 'ignore'], detached: true }
  const shell = spawn('sh', ['-c', `read -r line; ${command}`, 'sh', argument], options)
  shell.unref()
  return () => shell.stdin.destroy()
}

/** Installs packages into a folder that is removed when this process exits, and returns it. */
function installTemporarily(packages) {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-packages-'))
  deferCommand('rm -rf "$1"', folder)
  writeFileSync(join(folder, 'package.json'), '{ "type": "module" }')
  const flags = ['--ignore-scripts', '--legacy-peer-deps', '--no-audit', '--loglevel=error']
  execFileSync('npm', ['install', '--prefix', folder, ...flags, ...packages], { cwd: folder })
  return folder
}

async function runTests(node, args, env, onLine) {
  const runtimes = ['@oven/bun-linux-x64/bin', '@deno/linux-x64-glibc'].map((folder) =>
    join(root, 'tools/deps/loaders/node_modules', folder),
  )
  const PATH = [dirname(node), ...runtimes, process.env.PATH].join(delimiter)
  const options = { cwd: root, stdio: ['ignore', 'pipe', 'inherit'], env: { ...env, PATH } }
  const tests = spawn(node, [join(root, 'tools/test/main.mjs'), ...args], {
    ...options,
    detached: true,
  })
  // Tests and servers that outlive their row would slow down the next one. Some may be paused.
  const endProcessGroup = deferCommand('kill -TERM "-$1"; kill -CONT "-$1"', String(tests.pid))
  tests.once('exit', endProcessGroup)
  createInterface({ input: tests.stdout }).on('line', onLine)
  const [code] = await once(tests, 'close')
  return code === 0
}
