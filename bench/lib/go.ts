/** Builds the Go programs in bench/go on demand. */

import { execFileSync, spawnSync } from 'node:child_process'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { home } from './home.ts'

const MODULE = fileURLToPath(new URL('../go/', import.meta.url))

/** Whether the programs can be built. They use system calls of Linux. */
export const hasGo: boolean =
  process.platform === 'linux' && spawnSync('go', ['version']).status === 0

/** Builds a program with the modules that go.mod pins, and returns its path. */
export function buildGoProgram(name: 'etcd-mutex' | 'delay-proxy'): string {
  const path = join(home, name)
  execFileSync('go', ['build', '-trimpath', '-buildvcs=false', '-o', path, `./${name}`], {
    cwd: MODULE,
    stdio: ['ignore', 'ignore', 'inherit'],
  })
  return path
}
