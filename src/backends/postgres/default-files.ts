/** Locates the files in the user's home directory that `psql` reads without being told to. */

import { existsSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { IS_WINDOWS } from '../../runtime/platform.ts'

/** Returns the path of a file in `~/.postgresql`, such as `root.crt`, if the file exists. */
export function findDefaultTlsFile(name: string): string | undefined {
  return findFile(join('.postgresql', name), name)
}

/** Returns the path of `~/.pgpass`, if the file exists. */
export function findDefaultPasswordFile(): string | undefined {
  return findFile('.pgpass', 'pgpass.conf')
}

function findFile(unixName: string, windowsName: string): string | undefined {
  try {
    const path = IS_WINDOWS
      ? join(process.env['APPDATA'] ?? '', 'postgresql', windowsName)
      : join(homedir(), unixName)
    return existsSync(path) ? path : undefined
  } catch {
    // An account without a home directory, as in many containers, has none of these files.
    return undefined
  }
}
