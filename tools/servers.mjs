/**
 * Installs the servers that the tests run on.
 *
 *   npm run servers                installs the current servers, the default for tests
 *   npm run servers postgres-12    installs one server of `SERVERS`, and prints its path
 *
 *   POSTGRES=$(npm run -s servers postgres-12) npx vitest run test/backends/postgres
 */

import { execFile, spawnSync } from 'node:child_process'
import { existsSync, globSync, mkdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { homedir } from 'node:os'
import { basename, delimiter, dirname, join, resolve } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { installPackages } from './packages.mjs'

/**
 * Where servers are installed. It is outside the clone, because `npm ci` empties node_modules.
 * Under root, database servers run as `nobody`, who may be unable to read the clone or root's home.
 */
const CACHE =
  process.env.HOLDFAST_SERVERS ||
  join(process.getuid?.() === 0 ? '/var/cache' : join(homedir(), '.cache'), 'holdfast-servers')

/** The file that marks a complete installation. An interrupted one lacks it. */
const MARKER = '.installed'

/**
 * The servers that tests start, by the environment variable that overrides each.
 *
 * - `current`: the default, a key of `SERVERS`
 * - `system`: finds the system's own server, which is the fallback
 */
const ROLES = {
  REDIS_SERVER: { program: 'redis-server', current: 'redis-8', system: () => 'redis-server' },
  ETCD: { program: 'etcd', current: 'etcd-3.6', system: () => 'etcd' },
  POSTGRES: {
    program: 'postgres',
    current: 'postgres-18',
    system: findSystemPostgres,
  },
  MONGOD: { program: 'mongod', current: 'mongodb-8.0', system: () => undefined },
  MYSQLD: { program: 'mysqld', system: () => globSync('/usr/sbin/mariadbd').at(0) },
  KUBE_APISERVER: {
    program: 'kube-apiserver',
    current: 'kubernetes-1.34',
    system: () => undefined,
  },
  // No server, but the reference for how a kubeconfig is read.
  KUBECTL: { program: 'kubectl', current: 'kubectl-1.34', system: () => undefined },
}

/** The versions that can be installed. */
export const SERVERS = {
  'redis-8': { variable: 'REDIS_SERVER', ...fromConda('redis-server=8') },
  'redis-6.2': { variable: 'REDIS_SERVER', ...fromConda('redis-server=6.2') },
  'valkey-9': { variable: 'REDIS_SERVER', ...fromConda('valkey-server=9') },
  'etcd-3.7': { variable: 'ETCD', ...fromGo('deps/etcd/3.7') },
  'etcd-3.6': { variable: 'ETCD', ...fromGo('deps/etcd/3.6') },
  'etcd-3.4': { variable: 'ETCD', ...fromConda('etcd=3.4') },
  'postgres-18': { variable: 'POSTGRES', ...fromConda('postgresql=18') },
  'postgres-12': { variable: 'POSTGRES', ...fromConda('postgresql=12') },
  'mongodb-8.0': { variable: 'MONGOD', ...fromConda('mongodb=8.0') },
  'mongodb-6.0': { variable: 'MONGOD', ...fromConda('mongodb=6.0') },
  'mysql-9': { variable: 'MYSQLD', ...fromConda('mysql-server=9') },
  'mysql-8.0': { variable: 'MYSQLD', ...fromConda('mysql-server=8.0') },
  'mysql-5.7': { variable: 'MYSQLD', ...fromConda('mysql=5.7.20') },
  // The program is statically linked, and its dependency, the kubelet, would add 42 MB to 62 MB.
  'kubernetes-1.34': {
    variable: 'KUBE_APISERVER',
    ...fromConda('kubernetes-server=1.34', '--no-deps'),
  },
  'kubectl-1.34': { variable: 'KUBECTL', ...fromConda('kubernetes-client=1.34') },
}

/**
 * Returns the server that tests use: the one in the environment variable, else the current version
 * if it is installed, else the system's own.
 */
export function findServer(variable, env = process.env) {
  if (env[variable]) return env[variable]
  const { current, system } = ROLES[variable]
  return current !== undefined && isInstalled(current) ? programPath(current) : system()
}

/** Debian and Red Hat keep each version of PostgreSQL in a directory that is not on `PATH`. */
function findSystemPostgres() {
  const versioned = globSync(['/usr/lib/postgresql/*/bin/postgres', '/usr/pgsql-*/bin/postgres'])
  const newestFirst = versioned
    .sort(new Intl.Collator('en', { numeric: true }).compare)
    .toReversed()
  const onPath = (process.env.PATH ?? '').split(delimiter).map((path) => resolve(path, 'postgres'))
  return [...newestFirst, ...onPath].find((program) => existsSync(program))
}

/** Returns whether a server of `SERVERS` is the default of the tests. */
export function isCurrent(name) {
  return ROLES[SERVERS[name].variable].current === name
}

/** Returns the version that a server reports, or `undefined` if it cannot be started. */
export function versionOf(program) {
  const args = basename(program) === 'kubectl' ? ['version', '--client'] : ['--version']
  const { error, stdout } = spawnSync(program, args, { encoding: 'utf8' })
  return error
    ? undefined
    : /(?:v=|Version: |Ver |version v|SQL\) |Kubernetes )v?(\d\S*)/.exec(stdout)?.[1]
}

/** Returns one line for each server that tests use, with its version and its path. */
export function describeServers(env = process.env) {
  return Object.entries(ROLES).map(([variable, { current }]) => {
    const program = findServer(variable, env)
    const version = program && versionOf(program)
    const found = version ? `${version} (${program})` : 'not installed'
    const isFallback = current !== undefined && !env[variable] && !isInstalled(current)
    return `${variable}: ${found}${isFallback && version ? `, a fallback for ${current}` : ''}`
  })
}

/**
 * Installs a server of `SERVERS`, unless it is installed already.
 *
 * @returns The path of its program.
 * @throws If the installer is missing or fails.
 */
export async function installServer(name) {
  const { installer, install, isIncremental } = SERVERS[name]
  const hasInstaller = hasProgram(installer)
  if (isInstalled(name) && !(isIncremental && hasInstaller)) return programPath(name)
  if (!hasInstaller) throw new Error(`${installer} is not installed`)
  const prefix = join(CACHE, name)
  if (!isInstalled(name)) {
    console.error(`installing ${name} with ${installer}`)
    rmSync(prefix, { recursive: true, force: true })
  }
  mkdirSync(CACHE, { recursive: true })
  await install(prefix)
  if (!versionOf(programPath(name))) throw new Error(`${programPath(name)} does not start`)
  writeFileSync(join(prefix, MARKER), '')
  // A strict umask would otherwise hide the server from `nobody`.
  await run('chmod', ['-R', 'a+rX', prefix])
  await run('chmod', ['a+rX', CACHE])
  return programPath(name)
}

/**
 * Installs the emulators, and the current version of each server that no variable overrides. A
 * server is left out if its installer is missing.
 *
 * @throws If an installer fails.
 */
export async function installCurrentServers() {
  const names = Object.entries(ROLES).flatMap(([variable, { current }]) =>
    current === undefined || process.env[variable] ? [] : [current],
  )
  // Different installers run concurrently. Runs of one installer share its cache, so they queue.
  const queues = Map.groupBy(names, (name) => SERVERS[name].installer)
  await Promise.all([...[...queues.values()].map(installInOrder), installPackages('emulators')])
}

async function installInOrder(names) {
  for (const name of names) {
    const { installer } = SERVERS[name]
    if (isInstalled(name) || hasProgram(installer)) await installServer(name)
    else console.warn(`${name} needs ${installer}, so the tests use what the system has instead.`)
  }
}

/** Returns whether a program exists, at its path or on `PATH`. */
export function hasProgram(program) {
  return spawnSync(program, ['--help']).error === undefined
}

function programPath(name) {
  return join(CACHE, name, 'bin', ROLES[SERVERS[name].variable].program)
}

function isInstalled(name) {
  return existsSync(join(CACHE, name, MARKER))
}

function run(program, args, cwd) {
  // The timeout turns a stalled download into an error.
  return promisify(execFile)(program, args, { cwd, timeout: 600_000, maxBuffer: Infinity })
}

function fromConda(spec, ...flags) {
  const options = ['--yes', '--quiet', '--override-channels', '--channel', 'conda-forge', ...flags]
  return {
    installer: 'micromamba',
    install: (prefix) => run('micromamba', ['create', ...options, '--prefix', prefix, spec]),
  }
}

/** Builds etcd and etcdctl, which the go.mod in `directory` names as tools. */
function fromGo(directory) {
  return {
    installer: 'go',
    // Go rebuilds only what has changed, so a new version in go.mod takes effect.
    isIncremental: true,
    async install(prefix) {
      const module = join(dirname(fileURLToPath(import.meta.url)), directory)
      const args = [
        'build',
        '-trimpath',
        '-buildvcs=false',
        '-ldflags=-s -w',
        '-o',
        `${prefix}/bin/`,
        'tool',
      ]
      await run('go', args, module)
      // Go names the program after its module, go.etcd.io/etcd/server.
      if (!existsSync(join(prefix, 'bin/etcd'))) symlinkSync('server', join(prefix, 'bin/etcd'))
    },
  }
}

async function main(name) {
  if (name === undefined) {
    await installCurrentServers()
    console.log(describeServers().join('\n'))
  } else if (Object.hasOwn(SERVERS, name)) {
    console.log(await installServer(name))
  } else {
    throw new Error(`Unknown server '${name}'. Choose one of: ${Object.keys(SERVERS).join(', ')}`)
  }
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  main(process.argv[2]).catch((error) => {
    console.error(error.message)
    process.exitCode = 1
  })
}
