/**
 * Packs the package as it would be published, and installs it into a project, without the network.
 */
import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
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
  writeFileSync(join(folder, 'package.json'), JSON.stringify({ private: true, ...manifest }))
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

function run(command: string, ...args: readonly string[]): string {
  return execFileSync(command, args, { encoding: 'utf8' })
}
