/**
 * A compare-and-swap store for a directory that other hosts may share, such as an NFS home.
 *
 * Network file systems offer neither atomic appends nor detection of process death. Creating a hard
 * link, however, is atomic across hosts and fails if the name exists. Each lock's queue is
 * therefore a versioned document (`../../../store/`), and a dead holder is detected only by its TTL.
 *
 *   names/HASH/N            version N of one lock's queue; the highest version is current
 *   names/HASH/tmp.TIME.*   a version that is being written
 *   names/stray.*           a foreign file that was in the way (`entries.ts`)
 *   names/expiry/           the index for removing unused folders (`expiry.ts`)
 */

import { createHash } from 'node:crypto'
import { constants } from 'node:fs'
import {
  chmod,
  link,
  mkdir,
  open,
  readFile,
  readdir,
  rename,
  rm,
  rmdir,
  stat,
  unlink,
  writeFile,
} from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { okDiagnostic } from '../../../backend-kit/diagnostics.ts'
import { toPages } from '../../../backend-kit/to-pages.ts'
import type { Backend } from '../../../contract.ts'
import { getErrorCode } from '../../../errors/error-info.ts'
import { BackendError } from '../../../errors/errors.ts'
import { IS_WINDOWS } from '../../../runtime/platform.ts'
import { realRuntime } from '../../../runtime/runtime.ts'
import { CasBackend } from '../../../store/backend.ts'
import {
  MAX_CLOCK_SKEW_MS,
  type ReadResult,
  type Store,
  type WriteRequest,
} from '../../../store/store.ts'
import { type FileModes, prepareDirectory } from '../directory.ts'
import { toFileError } from '../errors.ts'
import { MAX_OPEN_FILES, NO_FOLLOW_FLAGS } from '../safe-fs.ts'
import {
  checkDirectory,
  clearEntry,
  createTemporaryName,
  isLockNameHash,
  isMissingFileError,
  isStaleTempFile,
  isVersionName,
} from './entries.ts'
import { ExpiryIndex, RETENTION_MS } from './expiry.ts'
import {
  decodeVersionFile,
  encodeVersionFile,
  type QueueVersion,
  type VersionFile,
} from './version.ts'

/** A writer can still learn the outcome of its write after this many writes by other clients. */
const MAX_ANCESTORS = 32
const MAX_READ_ATTEMPTS = 100
/** The error codes of `link` on file systems without hard links. Windows reports EISDIR. */
const NO_HARD_LINK_CODES = new Set([
  'EPERM',
  'ENOTSUP',
  'EOPNOTSUPP',
  'ENOSYS',
  'EINVAL',
  'EISDIR',
  'EXDEV',
  'EMLINK',
])
/**
 * The error codes of systems that cannot sync a directory, such as Windows. They offer no other
 * durability barrier.
 */
const NO_DIRECTORY_SYNC_CODES = new Set([
  'EPERM',
  'ENOTSUP',
  'EOPNOTSUPP',
  'ENOSYS',
  'EINVAL',
  'EISDIR',
])

/**
 * Creates a backend for a directory on a network file system.
 *
 * @throws `BackendError` if the directory is unusable or unsafe.
 */
export function createNetworkFsBackend(directory: string, isShared: boolean): Backend {
  return new CasBackend(
    new NetworkFsStore(directory, () => prepareDirectory(directory, isShared, 'names')),
  )
}

export class NetworkFsStore implements Store {
  readonly kind = 'file'
  readonly maxClockSkewMs: number = MAX_CLOCK_SKEW_MS
  readonly checksDeadline = true
  readonly #directory: string
  readonly #namesDirectory: string
  readonly #prepareDirectory: () => FileModes
  readonly #fileModes: FileModes
  readonly #expiryIndex: ExpiryIndex
  #isPrepared = true

  /** @param prepare - Creates and checks the directory. Called again if it disappears. */
  constructor(directory: string, prepare: () => FileModes) {
    this.#directory = directory
    this.#namesDirectory = join(directory, 'names')
    this.#prepareDirectory = prepare
    this.#fileModes = prepare()
    this.#expiryIndex = new ExpiryIndex(this.#namesDirectory, this.#fileModes)
  }

  read(name: string): Promise<ReadResult> {
    return this.#withErrorMapping(async () => {
      const newest = await this.#readQueue(name)
      return {
        version: newest?.version ?? '',
        value: newest?.value ?? '',
        nowMs: realRuntime.wallMs(),
      }
    })
  }

  /** The lock's folder may be missing only in a cached listing, so its parent is refreshed first. */
  async readConsistent(name: string): Promise<ReadResult> {
    await this.#withErrorMapping(async () => {
      const folder = await this.#checkFolder(hashName(name))
      await refreshListing(this.#namesDirectory)
      await refreshListing(folder)
    })
    return this.read(name)
  }

  compareAndSet({
    name,
    expectedVersion,
    version,
    value,
    ttlMs,
    deadlineAt = Infinity,
  }: WriteRequest): Promise<boolean> {
    return this.#withErrorMapping(async () => {
      const last = await this.#readQueue(name)
      const now = realRuntime.wallMs()
      if ((last?.version ?? '') !== expectedVersion || now > deadlineAt) return false
      const ancestors = last ? [last.version, ...last.ancestors].slice(0, MAX_ANCESTORS) : []
      const next = { name, version, value, ancestors, expiresAt: now + ttlMs }
      // A new folder's first version number is the wall-clock time, so that version numbers keep
      // increasing if the folder is removed and recreated.
      const number = last ? last.number + 1 : Math.floor(now)
      return last
        ? this.#writeNextVersion(number, next)
        : this.#createFolderWithFirstVersion(number, next)
    })
  }

  async *list(prefix: string): AsyncGenerator<readonly string[]> {
    const entries = await this.#withErrorMapping(() => listDirectory(this.#namesDirectory))
    const read = async (hash: string) => readNewestVersion(await this.#checkFolder(hash))
    for (const hashes of toPages(entries.filter(isLockNameHash), MAX_OPEN_FILES)) {
      const versions = await this.#withErrorMapping(() => Promise.all(hashes.map(read)))
      // A damaged queue must not hide the others. Its own clients report it.
      const names = versions.flatMap((each) => (each?.state === 'intact' ? each.name : []))
      yield names.filter((name) => name.startsWith(prefix)).sort()
    }
  }

  async diagnose(): Promise<ReturnType<typeof okDiagnostic>[]> {
    return [
      okDiagnostic('store', `locks are stored in ${this.#directory}`),
      okDiagnostic(
        'scope',
        'locks apply to all hosts that share this directory, if their clock skew is at most 1 s',
      ),
    ]
  }

  async close(): Promise<void> {}

  /**
   * Reads the current version of a lock's queue. A damaged version may have had holders, so neither
   * an older version nor an empty queue can stand in for it.
   *
   * @throws BackendError `STORE_CORRUPT` if the version is damaged. A crash does not cause that,
   *   because each version is flushed before it gets its name.
   */
  async #readQueue(name: string): Promise<(VersionFile & QueueVersion) | undefined> {
    const folder = await this.#checkFolder(hashName(name))
    const newest = await readNewestVersion(folder)
    if (newest?.state !== 'damaged') return newest
    throw new BackendError(
      'STORE_CORRUPT',
      `the lock store ${this.#directory} has a corrupt file ${join(folder, String(newest.number))}, so '${name}' cannot be acquired or renewed; once its holders have stopped, or their ttl has passed, remove ${folder}`,
    )
  }

  /** Writes the next version of a queue. Returns `false` on a write conflict. */
  async #writeNextVersion(number: number, next: QueueVersion): Promise<boolean> {
    const folder = this.#getLockFolderPath(next.name)
    if (!(await this.#publishVersion(folder, number, next))) return false
    const entries = await listDirectory(folder)
    const numbers = parseVersionNumbers(entries)
    if (Math.max(...numbers) !== number) return hasTakenEffect(folder, next)
    // Keep the previous version for readers that have already listed it.
    const obsolete = [
      ...numbers.filter((each) => each < number - 1).map(String),
      ...entries.filter(isStaleTempFile),
    ]
    await Promise.all(obsolete.map((each) => tryUnlink(join(folder, each))))
    return true
  }

  /** Creates a lock's folder with its first version. Returns `false` if the folder is in use. */
  async #createFolderWithFirstVersion(number: number, first: QueueVersion): Promise<boolean> {
    const folder = this.#getLockFolderPath(first.name)
    await this.#expiryIndex
      .sweep(async (hash) => removeIfUnused(await this.#checkFolder(hash)))
      .catch(() => {
        // Cleanup is best effort: the index may be missing, or another process may be sweeping it.
      })
    const bucket = await this.#addToExpiryIndex(first)
    const temporary = join(bucket, createTemporaryName())
    try {
      await mkdir(temporary)
      await chmod(temporary, this.#fileModes.directory)
      // Publish the first version through a hard link, like all later versions, so that a file
      // system without hard links fails before it grants a lock.
      await this.#publishVersion(temporary, number, first)
      await rename(temporary, folder)
    } catch (error) {
      await clearEntry(temporary, this.#namesDirectory)
      if (error instanceof BackendError) throw error
      if (parseVersionNumbers(await listDirectory(folder)).length > 0) return false
      // Windows never renames onto a directory, and has no distinct error for that.
      const isTargetOccupied =
        isDirectoryNotEmptyError(error) ||
        (IS_WINDOWS && (await stat(folder).catch(() => {})) !== undefined)
      if (!isTargetOccupied) throw error
      // Stray files in a folder whose versions were deleted would block the rename for ever.
      await removeVersionsAndFolder(folder, [])
      return false
    }
    await syncDirectory(this.#namesDirectory)
    return true
  }

  /** Adds a name to the expiry index, and recreates the store if its directory was removed. */
  async #addToExpiryIndex({ name, expiresAt }: QueueVersion): Promise<string> {
    if (this.#isPrepared) {
      try {
        return await this.#expiryIndex.add(hashName(name), expiresAt)
      } catch (error) {
        if (!isMissingFileError(error)) throw error
        this.#isPrepared = false
      }
    }
    this.#prepareDirectory()
    this.#isPrepared = true
    return this.#expiryIndex.add(hashName(name), expiresAt)
  }

  async #writeFile(path: string, bytes: Buffer): Promise<void> {
    await writeFile(path, bytes, { flag: 'wx', flush: true })
    await chmod(path, this.#fileModes.file)
  }

  /** Publishes a version through a hard link. Returns `false` if that version already exists. */
  async #publishVersion(folder: string, number: number, version: QueueVersion): Promise<boolean> {
    const temporary = join(folder, createTemporaryName())
    try {
      await this.#writeFile(temporary, encodeVersionFile(number, version))
      await link(temporary, join(folder, String(number))).catch(async (cause: unknown) => {
        // If the file server's reply to `link` was lost, the retransmitted call fails although the
        // link was created. A link count of 2 proves that the first call succeeded.
        if ((await stat(temporary)).nlink === 2) return
        if (!NO_HARD_LINK_CODES.has(getErrorCode(cause) ?? '')) throw cause
        const message = `the lock store ${this.#directory} is on a file system without hard links; use another directory: file:/some/dir`
        throw new BackendError('INVALID_CONFIG', message, { cause })
      })
      await syncDirectory(folder)
      return true
    } catch (error) {
      if (getErrorCode(error) === 'EEXIST') return false
      throw error
    } finally {
      await tryUnlink(temporary)
    }
  }

  /**
   * Returns the path of a lock's folder. If a group can write to the store, first checks that the
   * path leads through no link. A private store saves those round trips.
   */
  async #checkFolder(hash: string): Promise<string> {
    const folder = join(this.#namesDirectory, hash)
    if (this.#fileModes.directory & constants.S_IWGRP)
      await Promise.all([this.#namesDirectory, folder].map(checkDirectory))
    return folder
  }

  #getLockFolderPath(name: string): string {
    return join(this.#namesDirectory, hashName(name))
  }

  async #withErrorMapping<T>(work: () => Promise<T>): Promise<T> {
    try {
      return await work()
    } catch (error) {
      throw toFileError(this.#directory, error)
    }
  }
}

/**
 * Determines the outcome of a write whose file is not the newest. Either the write succeeded and
 * has been superseded, or it recreated a file that other clients had already written and removed,
 * which no later version builds on.
 *
 * @throws Error if the history of the newest version does not reach back far enough to tell.
 */
async function hasTakenEffect(folder: string, written: QueueVersion): Promise<boolean> {
  const newest = await readNewestVersion(folder)
  const history = newest?.state === 'intact' ? [newest.version, ...newest.ancestors] : []
  if (history.includes(written.version)) return true
  const [parent] = written.ancestors
  if (parent && history.includes(parent)) return false
  throw new Error('another client wrote at the same time, so the outcome of the write is unknown')
}

/** Removes a lock's folder if its queue expired `RETENTION_MS` ago. Returns whether it is gone. */
async function removeIfUnused(folder: string): Promise<boolean> {
  const newest = await readNewestVersion(folder)
  if (newest?.state === 'damaged') return false
  if (newest && newest.expiresAt + RETENTION_MS > realRuntime.wallMs()) return false
  const expired = parseVersionNumbers(await listDirectory(folder)).filter(
    (each) => each <= (newest?.number ?? -1),
  )
  return removeVersionsAndFolder(folder, expired)
}

/**
 * Removes the given versions, clears out stray files, and removes the folder. A version that a
 * concurrent writer adds survives and makes `rmdir` fail. A recursive removal would lose its lock.
 *
 * @returns whether the folder is gone
 */
async function removeVersionsAndFolder(
  folder: string,
  numbers: readonly number[],
): Promise<boolean> {
  // Remove the oldest version first, so that a concurrent reader never takes an outdated version
  // for the current one.
  for (const number of numbers.toSorted((a, b) => a - b))
    await rm(join(folder, String(number)), { force: true })
  const strays = (await listDirectory(folder)).filter((name) => !isVersionName(name))
  for (const name of strays) await clearEntry(join(folder, name), dirname(folder))
  try {
    await rmdir(folder)
    return true
  } catch (error) {
    if (isMissingFileError(error) || isDirectoryNotEmptyError(error))
      return isMissingFileError(error)
    throw error
  }
}

/** Reads the current version of a queue, which is the one with the highest number. */
async function readNewestVersion(folder: string): Promise<VersionFile | undefined> {
  for (let attempt = 0; attempt < MAX_READ_ATTEMPTS; attempt += 1) {
    const numbers = parseVersionNumbers(await listDirectory(folder))
    if (numbers.length === 0) return undefined
    // The listed version file is already deleted if other processes have written two newer versions
    // since the listing. In that case, list the folder again.
    const newest = await readVersion(folder, Math.max(...numbers))
    if (newest) return newest
  }
  throw new Error(
    `the newest file in ${folder} disappeared in each of ${MAX_READ_ATTEMPTS} attempts`,
  )
}

async function readVersion(folder: string, number: number): Promise<VersionFile | undefined> {
  try {
    const flag = constants.O_RDONLY | NO_FOLLOW_FLAGS
    return decodeVersionFile(number, await readFile(join(folder, String(number)), { flag }))
  } catch (error) {
    if (isMissingFileError(error)) return undefined
    throw error
  }
}

/** Makes new names in a directory durable. Otherwise a crash of the file server forgets a grant. */
async function syncDirectory(directory: string): Promise<void> {
  try {
    const handle = await open(directory, 'r')
    try {
      await handle.sync()
    } finally {
      await handle.close()
    }
  } catch (error) {
    if (!NO_DIRECTORY_SYNC_CODES.has(getErrorCode(error) ?? '')) throw error
  }
}

/**
 * Makes this host discard its cached listing of a directory, which an NFS client otherwise trusts
 * for up to a minute. The file server's reply to a change reveals the changes of other hosts too.
 */
async function refreshListing(directory: string): Promise<void> {
  const temporary = join(directory, createTemporaryName())
  try {
    await writeFile(temporary, '', { flag: 'wx' })
  } catch (error) {
    if (isMissingFileError(error)) return
    throw error
  }
  await tryUnlink(temporary)
}

/** Lists a directory. A missing directory is treated as empty. */
async function listDirectory(directory: string): Promise<string[]> {
  try {
    return await readdir(directory)
  } catch (error) {
    if (getErrorCode(error) === 'ENOENT') return []
    throw error
  }
}

/** Whether an error means that a directory is not empty. POSIX allows `ENOTEMPTY` and `EEXIST`. */
function isDirectoryNotEmptyError(error: unknown): boolean {
  return getErrorCode(error) === 'ENOTEMPTY' || getErrorCode(error) === 'EEXIST'
}

function hashName(name: string): string {
  return createHash('sha256').update(name).digest('hex')
}

function parseVersionNumbers(names: readonly string[]): number[] {
  return names.filter(isVersionName).map(Number)
}

async function tryUnlink(path: string): Promise<void> {
  await unlink(path).catch(() => {
    // The next writer removes the leftover file.
  })
}
