/** Installs the competing lock packages into tools/peers on demand. */
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { fileURLToPath } from 'node:url'

const folder = new URL('../tools/peers/', import.meta.url)

/** Loads one of the packages. */
export const peers: NodeJS.Require = createRequire(new URL('package.json', folder))

/** Installs the pinned versions unless they are already installed. */
export function ensurePeers(progress: (text: string) => void): void {
  if (
    Object.entries(readPinnedVersions()).every(
      ([name, version]) => readInstalledVersion(name) === version,
    )
  )
    return
  progress('installing the peers into tools/peers')
  // The install scripts are not needed here, and they write to the home directory.
  const args = ['ci', '--ignore-scripts', '--no-audit', '--no-fund']
  execFileSync('npm', args, { cwd: fileURLToPath(folder), stdio: ['ignore', 'ignore', 'inherit'] })
}

/** The pinned version of each package. */
export function readPinnedVersions(): Record<string, string> {
  const { dependencies } = readJson(new URL('package.json', folder)) as {
    dependencies: Record<string, string>
  }
  // An npm alias such as `npm:redlock@4.2.0` installs a second version of a package.
  const versions = Object.entries(dependencies).map(([name, version]) => [
    name,
    version.replace(/^npm:.*@/, ''),
  ])
  return Object.fromEntries(versions) as Record<string, string>
}

function readInstalledVersion(name: string): string | undefined {
  try {
    const { version } = readJson(new URL(`node_modules/${name}/package.json`, folder)) as {
      version: string
    }
    // One package has a `v` in its version.
    return version.replace(/^v/, '')
  } catch {
    // The package is missing or incomplete, so npm must install it.
    return undefined
  }
}

function readJson(url: URL): unknown {
  return JSON.parse(readFileSync(url, 'utf8'))
}
