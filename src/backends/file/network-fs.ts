/**
 * Locks in a directory that other machines may see, such as a home directory on a network drive.
 *
 * Nobody there can append to a log in one piece, or ask the kernel who is alive. But a hard link makes a name only if there is none yet, for
 * all machines. So each lock has its queue in a document, as in a database (`../register/`), and only the ttl says that a holder has died.
 *
 *   names/HASH/N              version N of the queue of one name. The highest one counts
 *   names/HASH/tmp.TIME.*     a version that is being written
 *   names/expiry/             when to check which folder for removal (`network-fs-expiry.ts`)
 */
import { createHash } from 'node:crypto'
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
import { join } from 'node:path'
import type { Backend } from '../../contract.ts'
import { BackendError } from '../../errors.ts'
import { codeOf } from '../../util/error-info.ts'
import { pause, realRuntime } from '../../runtime/runtime.ts'
import { CasBackend } from '../cas/backend.ts'
import type { WriteRequest, ReadResult, Store } from '../cas/store.ts'
import { MAX_CLOCK_SKEW_MS } from '../cas/store.ts'
import { ok } from '../shared/diagnostics.ts'
import { WINDOWS } from '../shared/platform.ts'
import type { Modes } from './directory.ts'
import { prepareDirectory } from './directory.ts'
import { ExpiryIndex, RETENTION_MS, isHash } from './network-fs-expiry.ts'
import type { Version, VersionFile } from './network-fs-version.ts'
import { decodeVersion, encodeVersion } from './network-fs-version.ts'
import { fileError } from './errors.ts'

/**
 * How long a holder gets to restore an erased version. A client reads ten of its queues a second,
 * so one with more locks may miss this, and loses the lock as after any other data loss.
 */
const RESTORE_GRACE_MS = 2000
/** A temporary file that is older than this belongs to a writer that has died. */
const TEMPORARY_AGE_MS = 600_000
/** How many names this process can restore from memory. */
const REMEMBERED_MAX = 1000
const READ_TRIES_MAX = 100
/** How file systems without hard links refuse one. Windows reports EISDIR. */
const NO_HARD_LINKS = new Set([
  'EPERM',
  'ENOTSUP',
  'EOPNOTSUPP',
  'ENOSYS',
  'EINVAL',
  'EISDIR',
  'EXDEV',
  'EMLINK',
])
/** How Windows and some file systems refuse to sync a directory. They have no other barrier. */
const NO_DIRECTORY_SYNC = new Set(['EPERM', 'ENOTSUP', 'EOPNOTSUPP', 'ENOSYS', 'EINVAL', 'EISDIR'])

/** @throws BackendError if nobody may lock there */
export function drive(directory: string, shared: boolean): Backend {
  return new CasBackend(new Drive(directory, () => prepareDirectory(directory, shared, 'names')))
}

export class Drive implements Store {
  readonly kind = 'file'
  readonly maxClockSkewMs: number = MAX_CLOCK_SKEW_MS
  readonly checksDeadline = true
  readonly #directory: string
  readonly #names: string
  readonly #prepare: () => Modes
  readonly #modes: Modes
  readonly #expiry: ExpiryIndex
  /** The last intact version of each recently used name, least recently used first. */
  readonly #remembered = new Map<string, Version & { readonly number: number }>()
  #isPrepared = true

  /** @param prepare creates and checks the directory. Called again if the directory disappears */
  constructor(directory: string, prepare: () => Modes) {
    this.#directory = directory
    this.#names = join(directory, 'names')
    this.#prepare = prepare
    this.#modes = prepare()
    this.#expiry = new ExpiryIndex(this.#names, this.#modes)
  }

  read(name: string): Promise<ReadResult> {
    return this.#guarded(async () => {
      let newest = await readNewest(this.#folder(name))
      if (newest && newest.state !== 'intact') {
        await this.#repair(name, newest)
        newest = await readNewest(this.#folder(name))
        if (newest && newest.state !== 'intact')
          throw new Error(`the queue of '${name}' was damaged again`)
      }
      if (newest) this.#remember(newest.number, newest)
      return {
        version: newest?.version ?? '',
        value: newest?.text ?? '',
        nowMs: realRuntime.wallMs(),
      }
    })
  }

  compareAndSet({
    name,
    expectedVersion,
    version,
    value,
    ttlMs,
    deadlineAt = Infinity,
  }: WriteRequest): Promise<boolean> {
    return this.#guarded(async () => {
      const last = await readNewest(this.#folder(name))
      // The caller reads again, which repairs the damage or reports it.
      if (last && last.state !== 'intact') return false
      const now = realRuntime.wallMs()
      if ((last?.version ?? '') !== expectedVersion || now > deadlineAt) return false
      const next = { name, version, text: value, endsAt: now + ttlMs }
      // Later numbers are larger, also if the folder was removed in between.
      const number = last ? last.number + 1 : Math.floor(now)
      const isWritten = await (last ? this.#append(number, next) : this.#createFolder(number, next))
      if (isWritten) this.#remember(number, next)
      return isWritten
    })
  }

  list(prefix: string, after: string): Promise<readonly string[]> {
    return this.#guarded(async () => {
      const hashes = (await listDirectory(this.#names)).filter(isHash)
      const all = await Promise.all(hashes.map((hash) => readNewest(join(this.#names, hash))))
      const names = all.flatMap((each) =>
        each?.state === 'intact' || each?.state === 'truncated' ? each.name : [],
      )
      return names
        .filter(
          (name) => name.startsWith(prefix) && Buffer.from(name).compare(Buffer.from(after)) > 0,
        )
        .sort()
    })
  }

  async diagnose(): Promise<ReturnType<typeof ok>[]> {
    return [
      ok(
        'scope',
        'all machines that see this directory take part, if their clocks agree to a second',
      ),
    ]
  }

  async close(): Promise<void> {}

  /** Writes the successor of a version. Returns `false` if another process was faster. */
  async #append(number: number, next: Version): Promise<boolean> {
    const folder = this.#folder(next.name)
    if (!(await this.#link(folder, number, next))) return false
    const entries = await listDirectory(folder)
    const numbers = versionNumbers(entries)
    // 1. We read number 7, and are frozen.  2. Others write 8, 9 and 10, and remove 8.  3. We write 8 once more, and it counts for nobody. Or
    // it did count, and others were quick.
    if (Math.max(...numbers) !== number)
      throw new Error('somebody else has written at the same time')
    // The last one stays for those who are about to read it.
    const obsolete = [
      ...numbers.filter((each) => each < number - 1).map(String),
      ...entries.filter(isAbandoned),
    ]
    await Promise.all(obsolete.map((each) => remove(join(folder, each))))
    return true
  }

  /** Creates the folder of a name with its first version. Returns `false` if the folder is in use. */
  async #createFolder(number: number, first: Version): Promise<boolean> {
    const folder = this.#folder(first.name)
    await this.#expiry
      .sweep((hash) => removeIfUnused(join(this.#names, hash)))
      .catch(() => {
        // Cleanup is best effort: the index may be missing, or another process may be sweeping it.
      })
    const bucket = await this.#scheduleExpiry(first)
    const temporary = join(bucket, temporaryName())
    try {
      await mkdir(temporary)
      await chmod(temporary, this.#modes.directory)
      // Linked like any later version, so that a drive without hard links grants nothing.
      await this.#link(temporary, number, first)
      await rename(temporary, folder)
    } catch (error) {
      await rm(temporary, { recursive: true, force: true })
      if (error instanceof BackendError) throw error
      if (versionNumbers(await listDirectory(folder)).length > 0) return false
      // Windows never renames onto a directory, and has no distinct error for that.
      const isInTheWay =
        isNotEmpty(error) || (WINDOWS && (await stat(folder).catch(() => {})) !== undefined)
      if (!isInTheWay) throw error
      // Stray files in a folder whose versions were deleted would block the rename for ever.
      await removeFolder(folder, [])
      return false
    }
    await syncDirectory(this.#names)
    return true
  }

  /** Adds a name to the expiry index, and recreates the store if its directory was removed. */
  async #scheduleExpiry({ name, endsAt }: Version): Promise<string> {
    if (this.#isPrepared) {
      try {
        return await this.#expiry.add(hashOf(name), endsAt)
      } catch (error) {
        if (!isMissing(error)) throw error
        this.#isPrepared = false
      }
    }
    this.#prepare()
    this.#isPrepared = true
    return this.#expiry.add(hashOf(name), endsAt)
  }

  /**
   * Supersedes a damaged newest version, with the same compare-and-swap as any other write.
   *
   * @throws BackendError `STORE_CORRUPT` if the version may describe a lease that is still running
   */
  async #repair(name: string, damaged: VersionFile): Promise<void> {
    const folder = this.#folder(name)
    const { number } = damaged
    const remembered = this.#remembered.get(name)
    const empty = { name, version: '', text: '', endsAt: realRuntime.wallMs() }
    if (remembered?.number === number) {
      await this.#append(number + 1, remembered)
    } else if (
      damaged.state === 'truncated' &&
      damaged.endsAt + this.maxClockSkewMs < empty.endsAt
    ) {
      await this.#append(number + 1, empty)
    } else if (damaged.state === 'erased') {
      await pause(realRuntime, RESTORE_GRACE_MS)
      const newest = await readNewest(folder)
      if (newest?.number !== number || newest.state !== 'erased') return
      const previous = await readVersion(folder, number - 1)
      await this.#append(number + 1, previous?.state === 'intact' ? previous : empty)
    } else {
      throw new BackendError(
        'STORE_CORRUPT',
        `the lock store ${this.#directory} has a damaged ${join(folder, String(number))}; once no process holds '${name}', remove ${folder}`,
      )
    }
  }

  #remember(number: number, version: Version): void {
    this.#remembered.delete(version.name)
    this.#remembered.set(version.name, { ...version, number })
    const [oldest] = this.#remembered.keys()
    if (oldest !== undefined && this.#remembered.size > REMEMBERED_MAX)
      this.#remembered.delete(oldest)
  }

  async #writeFile(path: string, bytes: Buffer): Promise<void> {
    await writeFile(path, bytes, { flush: true })
    await chmod(path, this.#modes.file)
  }

  /** @returns whether the file was made. If there is one with this number, it stays */
  async #link(folder: string, number: number, version: Version): Promise<boolean> {
    const temporary = join(folder, temporaryName())
    try {
      await this.#writeFile(temporary, encodeVersion(number, version))
      await link(temporary, join(folder, String(number))).catch(async (cause: unknown) => {
        // The answer of a file server may be lost. Then the second try finds the name taken, by us.
        if ((await stat(temporary)).nlink === 2) return
        if (!NO_HARD_LINKS.has(codeOf(cause) ?? '')) throw cause
        const text = `the lock store ${this.#directory} is on a drive without hard links; use a directory elsewhere: file:/some/dir`
        throw new BackendError('INVALID_CONFIG', text, { cause })
      })
      await syncDirectory(folder)
      return true
    } catch (error) {
      if (codeOf(error) === 'EEXIST') return false
      throw error
    } finally {
      await remove(temporary)
    }
  }

  #folder(name: string): string {
    return join(this.#names, hashOf(name))
  }

  async #guarded<T>(work: () => Promise<T>): Promise<T> {
    try {
      return await work()
    } catch (error) {
      throw fileError(this.#directory, error)
    }
  }
}

/** Removes a folder whose retention has passed. Returns whether it is gone. */
async function removeIfUnused(folder: string): Promise<boolean> {
  const newest = await readNewest(folder)
  if (newest?.state === 'garbage') return false
  if (newest) {
    const endsAt =
      newest.state === 'erased'
        ? (await stat(join(folder, String(newest.number)))).mtimeMs
        : newest.endsAt
    if (endsAt + RETENTION_MS > realRuntime.wallMs()) return false
  }
  const expired = versionNumbers(await listDirectory(folder)).filter(
    (each) => each <= (newest?.number ?? -1),
  )
  return removeFolder(folder, expired)
}

/**
 * Removes the given versions, any stray files, and then the folder. A version that a concurrent
 * writer adds survives and makes `rmdir` fail. Removing the folder recursively would lose its lock.
 *
 * @returns whether the folder is gone
 */
async function removeFolder(folder: string, numbers: readonly number[]): Promise<boolean> {
  // Oldest first, so that an older version never becomes the newest.
  for (const number of numbers.toSorted((a, b) => a - b))
    await rm(join(folder, String(number)), { force: true })
  const strays = (await listDirectory(folder)).filter((name) => !isVersionName(name))
  for (const name of strays) await rm(join(folder, name), { recursive: true, force: true })
  try {
    await rmdir(folder)
    return true
  } catch (error) {
    if (isMissing(error) || isNotEmpty(error)) return isMissing(error)
    throw error
  }
}

/** Reads the version that counts. */
async function readNewest(folder: string): Promise<VersionFile | undefined> {
  for (let tries = 0; tries < READ_TRIES_MAX; tries += 1) {
    const numbers = versionNumbers(await listDirectory(folder))
    if (numbers.length === 0) return undefined
    // The file is gone if other processes have written twice since the listing.
    const newest = await readVersion(folder, Math.max(...numbers))
    if (newest) return newest
  }
  throw new Error(`the newest file in ${folder} disappeared in each of ${READ_TRIES_MAX} tries`)
}

async function readVersion(folder: string, number: number): Promise<VersionFile | undefined> {
  try {
    return decodeVersion(number, await readFile(join(folder, String(number))))
  } catch (error) {
    if (isMissing(error)) return undefined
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
    if (!NO_DIRECTORY_SYNC.has(codeOf(error) ?? '')) throw error
  }
}

/** A missing directory is empty. */
async function listDirectory(directory: string): Promise<string[]> {
  try {
    return await readdir(directory)
  } catch (error) {
    if (codeOf(error) === 'ENOENT') return []
    throw error
  }
}

function isMissing(error: unknown): boolean {
  return codeOf(error) === 'ENOENT' || codeOf(error) === 'ESTALE'
}

/** POSIX allows both codes for a directory that is not empty. */
function isNotEmpty(error: unknown): boolean {
  return codeOf(error) === 'ENOTEMPTY' || codeOf(error) === 'EEXIST'
}

function hashOf(name: string): string {
  return createHash('sha256').update(name).digest('hex')
}

function isVersionName(name: string): boolean {
  return /^[1-9]\d{0,14}$/.test(name)
}

function versionNumbers(names: readonly string[]): number[] {
  return names.filter(isVersionName).map(Number)
}

function temporaryName(): string {
  return `tmp.${Math.floor(realRuntime.wallMs())}.${realRuntime.token()}`
}

function isAbandoned(name: string): boolean {
  const createdAt = /^tmp\.(\d+)\./.exec(name)?.[1]
  return createdAt !== undefined && realRuntime.wallMs() - Number(createdAt) > TEMPORARY_AGE_MS
}

async function remove(path: string): Promise<void> {
  await unlink(path).catch(() => {
    // The next writer removes it.
  })
}
