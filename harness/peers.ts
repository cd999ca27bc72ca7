/** The competing lock packages of tools/peers. `installPackages('peers')` installs them. */
import { createRequire } from 'node:module'
import { readDependencies } from '../tools/packages.mjs'

/** Loads one of the packages. */
export const peers: NodeJS.Require = createRequire(
  new URL('../tools/peers/package.json', import.meta.url),
)

/** The pinned version of each package. */
export function readPinnedVersions(): Record<string, string> {
  // An npm alias such as `npm:redlock@4.2.0` installs a second version of a package.
  const versions = Object.entries(readDependencies('peers')).map(
    ([name, version]) => [name, version.replace(/^npm:.*@/, '')] as const,
  )
  return Object.fromEntries(versions)
}
