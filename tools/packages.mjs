/**
 * Installs the packages that the root leaves out, each from its own lock file. The command or the
 * test project that needs one calls this, so there is no manual step.
 *
 *   node tools/packages.mjs checks site
 */

import { once } from 'node:events'
import {
  cpSync,
  existsSync,
  globSync,
  mkdirSync,
  readFileSync,
  realpathSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import { spawn } from 'cross-spawn'

const ROOT = dirname(import.meta.dirname)

/**
 * The dependencies of a package with `isLinked` also appear in the root's node_modules. So the
 * tests, the examples and the compiler import them by name, as an application would. Their own
 * optional peers, such as `pg`, resolve to the root's copy.
 */
const PACKAGES = {
  checks: { folder: 'tools/deps/checks', isLinked: true },
  coverage: { folder: 'tools/deps/coverage', isLinked: true },
  integrations: { folder: 'tools/deps/integrations', isLinked: true },
  site: { folder: 'site', isLinked: true },
  emulated: { folder: 'tools/deps/emulated' },
  emulators: { folder: 'tools/deps/emulators' },
  loaders: { folder: 'tools/deps/loaders' },
  nodes: { folder: 'tools/deps/nodes' },
  peers: { folder: 'tools/deps/peers' },
  prisma: { folder: 'tools/deps/prisma' },
}

/** A copy of the lock file, which only a complete installation has. */
const MARKER = 'node_modules/.installed'

/**
 * Installs the packages, unless their lock files are unchanged since the last installation.
 *
 * @throws If a name is unknown, or npm fails.
 */
export async function installPackages(...names) {
  const unknown = names.find((name) => !Object.hasOwn(PACKAGES, name))
  if (unknown !== undefined)
    throw new Error(
      `Unknown package '${unknown}'. Choose from: ${Object.keys(PACKAGES).join(', ')}`,
    )
  await Promise.all(
    names.map(async (name) => {
      await install(PACKAGES[name].folder)
      if (PACKAGES[name].isLinked) link(name)
    }),
  )
}

/** Returns the pinned version of each direct dependency of a package. */
export function readDependencies(name) {
  return readManifest(PACKAGES[name].folder).dependencies
}

/** Returns the names of the dependencies that a package adds to the root's node_modules. */
export function listLinks(name) {
  const { dependencies, devDependencies } = readManifest('.')
  const own = { ...dependencies, ...devDependencies }
  return Object.keys(readDependencies(name)).filter((dependency) => !Object.hasOwn(own, dependency))
}

async function install(folder) {
  const directory = join(ROOT, folder)
  const lockFile = readFileSync(join(directory, 'package-lock.json'), 'utf8')
  const marker = join(directory, MARKER)
  if (existsSync(marker) && readFileSync(marker, 'utf8') === lockFile) return
  console.error(`installing ${folder}, which is needed once, and again when its lock file changes`)
  const flags = ['--ignore-scripts', '--no-audit', '--no-fund', '--loglevel=error']
  const npm = spawn('npm', ['ci', '--prefix', directory, ...flags], {
    cwd: directory,
    stdio: ['ignore', 'ignore', 'inherit'],
  })
  const [code] = await once(npm, 'close')
  if (code !== 0)
    throw new Error(`Cannot install ${folder}. Correct npm's error above, and run this again.`)
  writeFileSync(marker, lockFile)
}

/** Links the dependencies and their commands. An `npm ci` in the root removes the links. */
function link(name) {
  const { folder } = PACKAGES[name]
  const [source, target] = [join(ROOT, folder, 'node_modules'), join(ROOT, 'node_modules')]
  for (const dependency of listLinks(name)) {
    const path = join(target, dependency)
    if (existsSync(path) && realpathSync(path) === realpathSync(join(source, dependency))) continue
    // The clone may have been moved or copied, or the root may once have had its own copy.
    rmSync(path, { recursive: true, force: true })
    mkdirSync(dirname(path), { recursive: true })
    symlinkSync(join(source, dependency), path, 'junction')
    const { bin = {} } = readManifest(join(folder, 'node_modules', dependency))
    const commands = typeof bin === 'string' ? [dependency] : Object.keys(bin)
    // npm's links, and its scripts on Windows, have relative paths that lead to the link above.
    const patterns = commands.map((command) => `.bin/${command}{,.cmd,.ps1}`)
    for (const file of globSync(patterns, { cwd: source })) {
      rmSync(join(target, file), { force: true })
      cpSync(join(source, file), join(target, file), { verbatimSymlinks: true })
    }
  }
}

function readManifest(folder) {
  return JSON.parse(readFileSync(join(ROOT, folder, 'package.json'), 'utf8'))
}

if (process.argv[1] === import.meta.filename) {
  installPackages(...process.argv.slice(2)).catch((error) => {
    console.error(error.message)
    process.exitCode = 1
  })
}
