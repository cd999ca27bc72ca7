/** Lets `npm test` use a server that happens to be installed, and say so if it cannot. */

import { setTimeout as sleep } from 'node:timers/promises'
import { beforeEach } from 'vitest'
import { findServer, hasProgram, versionOf } from '../../../tools/servers.mjs'
import { killChildren } from '../processes/kill-on-exit.ts'
import { closeAfterFile } from './cleanup.ts'
import { IS_QUICK } from './settings.ts'

const SERVERS = {
  Redis: { variable: 'REDIS_SERVER', oldestVersion: '6.2' },
  etcd: { variable: 'ETCD', oldestVersion: '3.4' },
  PostgreSQL: { variable: 'POSTGRES', oldestVersion: '12' },
} as const

const START_TIMEOUT_MS = 30_000

/**
 * Starts a temporary server for the current test file, and stops it after the last test.
 *
 * @param start - Starts the server. It must not use holdfast, or a bug would skip its own test.
 * @returns `undefined` if the server is missing, too old or cannot start. All tests of the file are
 *   then skipped, with a note that gives the reason.
 */
export async function startOrSkipFile<T extends { end(): unknown }>(
  name: keyof typeof SERVERS,
  start: () => Promise<T>,
): Promise<T | undefined> {
  const { variable, oldestVersion } = SERVERS[name]
  const skipFile = (reason: string): undefined => {
    beforeEach(({ skip }) => skip(`Not tested on ${name}: ${reason}`))
  }
  const program = findServer(variable)
  const setting = process.env[variable] ? ` at ${process.env[variable]}` : ''
  if (program === undefined || !hasProgram(program))
    return skipFile(`it is not installed${setting}. Install it, or set ${variable} to its program`)
  // A developer's settings, such as ETCD_WAL_DIR or PGSSLMODE, belong to another server.
  for (const key of Object.keys(process.env)) if (/^(ETCD_|PG)/.test(key)) delete process.env[key]
  try {
    const version = versionOf(program)
    if (version === undefined) throw new Error(`\`${program} --version\` prints no version`)
    if (IS_QUICK && version.localeCompare(oldestVersion, 'en', { numeric: true }) < 0)
      return skipFile(`version ${version} is too old. The tests need ${oldestVersion} or later`)
    return closeAfterFile(await (IS_QUICK ? Promise.race([start(), timeOut(program)]) : start()))
  } catch (error) {
    if (!IS_QUICK) throw error
    killChildren()
    return skipFile(`it cannot start: ${(error as Error).message.trim().replaceAll('\n', ' ')}`)
  }
}

async function timeOut(program: string): Promise<never> {
  await sleep(START_TIMEOUT_MS, undefined, { ref: false })
  throw new Error(`${program} was not ready after ${START_TIMEOUT_MS / 1000} s`)
}
