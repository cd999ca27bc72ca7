/**
 * An index of the lock folders on a network file system by expiry date, so that cleanup never has
 * to list all locks.
 *
 *   names/expiry/DAY/HASH    the folder HASH may be unused after this day (days since 1970)
 *   names/expiry/DAY/tmp.*   a folder that is being created, or whose creator has died
 *
 * The index is only a hint. Whether a folder is removed depends on its newest version alone.
 */

import { chmod, mkdir, opendir, readdir, rmdir, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { getErrorCode } from '../../../errors/error-info.ts'
import { realRuntime } from '../../../runtime/runtime.ts'
import { DAY_MS } from '../../../util/time-units.ts'
import type { FileModes } from '../directory.ts'
import { checkDirectory, clearEntry, isLockNameHash } from './entries.ts'

/** How long a lock's folder is kept after the last holder or waiter in its queue has expired. */
export const RETENTION_MS: number = 30 * DAY_MS
/**
 * Creating a lock's folder adds one marker file to the index and checks up to this many markers
 * that are due, so the backlog shrinks.
 */
const SWEEP_BATCH = 3

export class ExpiryIndex {
  readonly #directory: string
  readonly #modes: FileModes

  constructor(namesDirectory: string, modes: FileModes) {
    this.#directory = join(namesDirectory, 'expiry')
    this.#modes = modes
  }

  /** Schedules an expiry check for a lock's folder. Returns the index directory for that day. */
  async add(hash: string, expiresAt: number): Promise<string> {
    const bucket = join(this.#directory, String(Math.floor(expiresAt / DAY_MS)))
    for (const path of [this.#directory, bucket]) await this.#ensureDirectory(path)
    await writeFile(join(bucket, hash), '', { mode: this.#modes.file, flag: 'wx' }).catch(
      ignoreExisting,
    )
    return bucket
  }

  /**
   * Checks up to `SWEEP_BATCH` lock folders whose date in the expiry index has passed by
   * `RETENTION_MS`, and removes the unused ones.
   *
   * @param removeIfUnused - Removes a lock's folder if it is unused. Returns `false` if the folder
   *   remains, which schedules another check after `RETENTION_MS`.
   */
  async sweep(removeIfUnused: (hash: string) => Promise<boolean>): Promise<void> {
    const now = realRuntime.wallMs()
    const days = (await readdir(this.#directory)).filter((name) => /^\d+$/.test(name)).map(Number)
    const oldest = Math.min(...days)
    if ((oldest + 1) * DAY_MS + RETENTION_MS > now) return
    const bucket = join(this.#directory, String(oldest))
    for (const path of [this.#directory, bucket]) await checkDirectory(path)
    const names = await listSweepBatch(bucket)
    for (const name of names) {
      // A folder that cannot be checked is postponed, so that it does not block the others.
      if (isLockNameHash(name) && !(await removeIfUnused(name).catch(() => false)))
        await this.add(name, now)
      await clearEntry(join(bucket, name), dirname(this.#directory))
    }
    if (names.length < SWEEP_BATCH) await rmdir(bucket)
  }

  async #ensureDirectory(path: string): Promise<void> {
    if (await checkDirectory(path)) return
    const { directory: mode } = this.#modes
    // The umask restricts the mode of mkdir, but a group that shares the store needs write access.
    await mkdir(path, mode).then(() => chmod(path, mode), ignoreExisting)
  }
}

async function listSweepBatch(directory: string): Promise<string[]> {
  const names: string[] = []
  for await (const { name } of await opendir(directory, { bufferSize: SWEEP_BATCH }))
    if (names.push(name) === SWEEP_BATCH) break
  return names
}

function ignoreExisting(error: unknown): void {
  if (getErrorCode(error) !== 'EEXIST') throw error
}
