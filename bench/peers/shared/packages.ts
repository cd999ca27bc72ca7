/** The competing lock packages of tools/deps/peers. `installPackages('peers')` installs them. */

import { existsSync, readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { readDependencies } from '../../../tools/packages.mjs'

/** Loads one of the packages. */
export const peers: NodeJS.Require = createRequire(
  new URL('../../../tools/deps/peers/package.json', import.meta.url),
)

/** Loads one of the packages as an ES module. */
export function importPeer<T>(path: string): Promise<T> {
  return import(peers.resolve(path)) as Promise<T>
}

/** The pinned version of each package. */
export function readPinnedVersions(): Record<string, string> {
  // An npm alias such as `npm:redlock@4.2.0` installs a second version of a package.
  const versions = Object.entries(readDependencies('peers')).map(
    ([name, version]) => [name, version.replace(/^npm:.*@/, '')] as const,
  )
  return Object.fromEntries(versions)
}

/**
 * The version of syncguard, or `undefined` if it is not installed. It is not in the lock file, so
 * each comparison leaves it out until you run:
 *
 *     npm install --no-save --prefix tools/deps/peers syncguard@2.5.2
 */
export function findSyncguardVersion(): string | undefined {
  const manifest = join(
    import.meta.dirname,
    '../../../tools/deps/peers/node_modules/syncguard/package.json',
  )
  if (!existsSync(manifest)) return undefined
  return (JSON.parse(readFileSync(manifest, 'utf8')) as { version: string }).version
}
