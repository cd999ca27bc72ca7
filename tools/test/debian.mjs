/** Installs the Debian packages of the long tests. */

import { execFileSync, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { copyFileSync, mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

/** The Debian packages that the long tests need. Its servers are the fallback for the current ones. */
export const NEEDED = ['redis-server', 'etcd-server', 'etcd-client', 'openssl']
/** Packages that some tests need. Without them, these tests are skipped. */
const USEFUL = [
  'chromium',
  'fish',
  'galera-4',
  'gcc',
  'libc6-dev',
  'mariadb-server-core',
  'nutcracker',
  'pgbouncer',
  'pgpool2',
  'postgresql',
  'python3',
  'tmux',
  'zsh',
]

/**
 * Installs the packages that are missing. That takes root and apt-get; without them, it only warns.
 *
 * @param more - Further packages.
 * @throws If apt-get fails.
 */
export async function installDebianPackages(more = []) {
  const packages = [...NEEDED, ...USEFUL, ...more]
  const status = spawnSync('dpkg-query', ['--show', '--showformat=${Status}\n', ...packages])
  const installedCount = String(status.stdout).match(/ok installed$/gm)?.length
  const hasPromtool = !spawnSync('promtool', ['--version']).error
  if (installedCount === packages.length && hasPromtool) return
  if (status.error || process.getuid() !== 0) {
    console.warn(
      `Some tests are skipped without promtool and these Debian packages: ${packages.join(' ')}`,
    )
    return
  }
  console.error(`installing Debian's ${packages.join(', ')}`)
  const env = { ...process.env, DEBIAN_FRONTEND: 'noninteractive' }
  for (const args of [['update'], ['install', '-y', '--no-install-recommends', ...packages]]) {
    const apt = spawn('apt-get', ['-qq', ...args], { stdio: ['ignore', 'ignore', 'inherit'], env })
    const [code] = await once(apt, 'close')
    if (code !== 0) throw new Error(`apt-get ${args[0]} failed. Correct its error above.`)
  }
  if (!hasPromtool) installPromtool()
}

/** Unpacks promtool, which tests the alerts. Installing `prometheus` would also start its service. */
function installPromtool() {
  const cwd = mkdtempSync(join(tmpdir(), 'holdfast-promtool-'))
  const options = { cwd, stdio: 'pipe' }
  try {
    // Releases after Debian 12 have a separate package.
    if (spawnSync('apt-get', ['download', 'promtool'], options).status !== 0)
      execFileSync('apt-get', ['download', 'prometheus'], options)
    execFileSync('dpkg-deb', ['--extract', readdirSync(cwd)[0], 'files'], options)
    copyFileSync(join(cwd, 'files/usr/bin/promtool'), '/usr/local/bin/promtool')
  } finally {
    rmSync(cwd, { recursive: true, force: true })
  }
}
