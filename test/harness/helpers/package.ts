/**
 * Packs the package as it would be published, and installs it into a project, without the network.
 */

import { execFileSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'

export interface Tarball {
  readonly filename: string
  /** The paths of the packed files. */
  readonly files: readonly string[]
}

export function pack(folder: string): Tarball {
  const args = ['pack', '--json', '--ignore-scripts', '--pack-destination', folder]
  const [{ filename, files }] = JSON.parse(run('npm', ...args)) as [
    Omit<Tarball, 'files'> & { files: { path: string }[] },
  ]
  return { filename, files: files.map(({ path }) => path) }
}

/** @param manifest - Additional fields for the project's package.json. */
export function install(folder: string, file: string, manifest: object = {}): void {
  // Otherwise, a new release of a dependency could fail a test, such as that of a bundle's size.
  const overrides = readLockedVersions()
  writeFileSync(
    join(folder, 'package.json'),
    JSON.stringify({ private: true, overrides, ...manifest }),
  )
  run(
    'npm',
    'install',
    '--prefix',
    folder,
    '--prefer-offline',
    '--no-audit',
    '--no-fund',
    join(folder, file),
  )
}

/** Returns the version of each runtime dependency in the lock file. */
function readLockedVersions(): Record<string, string> {
  const { packages } = JSON.parse(readFileSync('package-lock.json', 'utf8')) as {
    packages: Record<string, { version: string; dependencies: object }>
  }
  const names = Object.keys(packages['']!.dependencies)
  return Object.fromEntries(names.map((name) => [name, packages[`node_modules/${name}`]!.version]))
}

function run(command: string, ...args: readonly string[]): string {
  return execFileSync(command, args, { encoding: 'utf8' })
}
