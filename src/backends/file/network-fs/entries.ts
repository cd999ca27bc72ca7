/** The names that a store on a network file system creates, and their safe removal. */

import type { Stats } from 'node:fs'
import { lstat, readdir, rename, rmdir, unlink } from 'node:fs/promises'
import { basename, join } from 'node:path'
import { getErrorCode } from '../../../errors/error-info.ts'
import { realRuntime } from '../../../runtime/runtime.ts'
import { STALE_TEMP_FILE_AGE_MS } from '../directory.ts'
import { assertNoLink } from '../safe-fs.ts'

const TEMPORARY_NAME = /^tmp\.(\d+)\.[\w-]{22}$/

/** Whether a file name is the hash of a lock name, and so names a lock's folder. */
export function isLockNameHash(name: string): boolean {
  return /^[\da-f]{64}$/.test(name)
}

export function isVersionName(name: string): boolean {
  return /^[1-9]\d{0,14}$/.test(name)
}

export function createTemporaryName(): string {
  return `tmp.${Math.floor(realRuntime.wallMs())}.${realRuntime.token()}`
}

export function isStaleTempFile(name: string): boolean {
  const createdAt = TEMPORARY_NAME.exec(name)?.[1]
  return (
    createdAt !== undefined && realRuntime.wallMs() - Number(createdAt) > STALE_TEMP_FILE_AGE_MS
  )
}

/**
 * Returns the status of a directory, or `undefined` if it is missing.
 *
 * @throws `STORE_CORRUPT` if it is a symbolic link.
 */
export async function checkDirectory(path: string): Promise<Stats | undefined> {
  const stats = await lstat(path).catch(ignoreMissing)
  assertNoLink(path, stats)
  return stats
}

/**
 * Clears an entry out of a directory that is about to be removed. Anything that holdfast has not
 * created is moved to `names/stray.*`, because it may be a user's only copy.
 */
export async function clearEntry(path: string, namesDirectory: string): Promise<void> {
  const name = basename(path)
  try {
    const stats = await lstat(path)
    const isTemporary = TEMPORARY_NAME.test(name)
    if (stats.isFile() && (isTemporary || isVersionName(name) || isLockNameHash(name))) {
      await unlink(path)
    } else if (stats.isDirectory() && isTemporary) {
      for (const each of await readdir(path)) await clearEntry(join(path, each), namesDirectory)
      await rmdir(path)
    } else {
      await rename(path, join(namesDirectory, `stray.${realRuntime.token()}`))
    }
  } catch (error) {
    // Another process may be clearing the same directory.
    ignoreMissing(error)
  }
}

export function isMissingFileError(error: unknown): boolean {
  return getErrorCode(error) === 'ENOENT' || getErrorCode(error) === 'ESTALE'
}

function ignoreMissing(error: unknown): undefined {
  if (!isMissingFileError(error)) throw error
}
