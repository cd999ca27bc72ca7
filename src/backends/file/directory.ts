/**
 * Locates the store's directory and checks that it is safe to use.
 *
 * The default directory is derived from the user account, never from environment variables, so that
 * a cron job and a shell of the same user exclude each other. There is no fallback if it is
 * unusable, because processes in different directories would not exclude each other.
 */

import {
  chmodSync,
  existsSync,
  lstatSync,
  mkdirSync,
  realpathSync,
  statfsSync,
  statSync,
  writeFileSync,
  readdirSync,
} from 'node:fs'
import { homedir, userInfo } from 'node:os'
import { dirname, isAbsolute, join, resolve } from 'node:path'
import { getErrorCode } from '../../errors/error-info.ts'
import { BackendError } from '../../errors/errors.ts'
import { IS_LINUX, IS_WINDOWS } from '../../runtime/platform.ts'
import { quoteForShell } from '../../util/shell.ts'
import { FOREIGN_OWNER_ADVICE, UNUSABLE_DIRECTORY_ADVICE, toFileError } from './errors.ts'
import { assertNoLink, tryUnlink } from './safe-fs.ts'

/** A write takes milliseconds, so a temporary file this old was left by a dead process. */
export const STALE_TEMP_FILE_AGE_MS = 600_000

/** The permission bits for a store's directories and files. */
export interface FileModes {
  readonly directory: number
  readonly file: number
}

const PRIVATE_MODES: FileModes = { directory: 0o700, file: 0o600 }
const SHARED_MODES: FileModes = { directory: 0o2770, file: 0o660 }

export function getFileModes(isShared: boolean): FileModes {
  return isShared ? SHARED_MODES : PRIVATE_MODES
}

/**
 * The `statfs` types of file systems that other hosts or kernels may share: NFS, SMB, 9p, FUSE,
 * AFS, Ceph, OCFS2, GFS2, Lustre and GPFS.
 */
const NETWORK_FS_TYPES = new Set([
  ...[0x6969, 0x517b, 0xfe534d42, 0xff534d42, 0x01021997, 0x65735546, 0x5346414f, 0x00c36400],
  ...[0x7461636f, 0x01161970, 0x0bd00bd0, 0x47504653],
])

/**
 * Makes a store path absolute. Expands a leading `~` and rejects an unexpanded variable.
 *
 * Unlike a shell, crontabs, systemd units and env files do not expand `~` or `$HOME`. Taken
 * literally, `file:~/locks` would give each working directory its own store.
 */
export function resolveStorePath(path: string): string {
  if (/^\$\{?\w/.test(path))
    throw new BackendError(
      'INVALID_CONFIG',
      `file: the path '${path}' contains an unexpanded variable; use the full path`,
    )
  return resolve(path.replace(/^~(?=[/\\]|$)/, () => requireHomeDirectory(homedir)))
}

/**
 * Returns the user's default store: `~/.local/state/holdfast`, or `AppData\Local\holdfast` on
 * Windows.
 */
export function getDefaultDirectory(): string {
  const home = requireHomeDirectory(() => userInfo().homedir)
  return IS_WINDOWS
    ? join(home, 'AppData', 'Local', 'holdfast')
    : join(home, '.local', 'state', 'holdfast')
}

/**
 * Returns the home directory from `lookUp`, or throws if there is none.
 *
 * A `~` in a store path uses `$HOME`, as a shell does, so that the store is in the same home as the
 * files that the locks protect. The default store uses the home directory in the user database,
 * which is the same for cron jobs and shells.
 */
function requireHomeDirectory(lookUp: () => string): string {
  try {
    const home = lookUp()
    if (isAbsolute(home)) return home
  } catch {
    // The uid has no account, as in some containers. The error below reports that.
  }
  throw new BackendError(
    'INVALID_CONFIG',
    `cannot locate the lock store because this user has no home directory; ${UNUSABLE_DIRECTORY_ADVICE}`,
  )
}

/**
 * The store's `.gitignore`. Without it, `git stash -u` or `git clean -fd` would delete a store
 * inside a checkout, and a second process could acquire a held lock.
 *
 * It lists only holdfast's files, because the directory may contain the user's files too.
 */
const GITIGNORE = `# A holdfast lock store. This file keeps git clean and git stash from removing active locks.
/.gitignore
/s/
/names/
/log.[0-9]*
/fencing-token.[0-9]*
/tmp.*.[0-9]*
`

/**
 * Creates the store's directory if it is missing, and checks that it is safe to use.
 *
 * @param directory - An absolute path.
 * @param subdirectory - `s` for the sockets of a local store, or `names` for the queues of a store
 *   on a network file system. A store cannot have both.
 */
export function prepareDirectory(
  directory: string,
  isShared: boolean,
  subdirectory: 's' | 'names',
): FileModes {
  const modes = getFileModes(isShared)
  try {
    ensureDirectory(directory, modes, isShared)
    // A rejected attempt must not leave a subdirectory whose mode would fail the corrected one.
    assertSafePermissions(directory, isShared)
    assertNoLocalNetworkMismatch(directory, subdirectory)
    const subdirectoryPath = join(directory, subdirectory)
    const stats = lstatSync(subdirectoryPath, { throwIfNoEntry: false })
    assertNoLink(subdirectoryPath, stats)
    if (!stats?.isDirectory()) createDirectory(subdirectoryPath, modes, isShared)
    // Check again: another process may have concurrently set up the directory as the other kind of
    // store (local or network).
    assertNoLocalNetworkMismatch(directory, subdirectory)
    assertSafePermissions(subdirectoryPath, isShared)
    createGitignore(join(directory, '.gitignore'), modes.file)
  } catch (error) {
    throw toFileError(directory, error)
  }
  return modes
}

/** Writes the store's `.gitignore`, unless that name is taken, even by a dangling link. */
function createGitignore(path: string, mode: number): void {
  if (lstatSync(path, { throwIfNoEntry: false })) return
  try {
    writeFileSync(path, GITIGNORE, { mode, flag: 'wx' })
  } catch (error) {
    // Another process may have created it concurrently.
    if (getErrorCode(error) === 'EEXIST') return
    // A full disk leaves an empty file, which would never be written again.
    tryUnlink(path)
    throw error
  }
}

/**
 * Throws if the directory is used both as a local store and as a network store. For example, a
 * host's local disk can appear as a network file system inside a container.
 */
function assertNoLocalNetworkMismatch(directory: string, subdirectory: 's' | 'names'): void {
  if (
    isNetworkFs(directory) === (subdirectory === 'names') &&
    !existsSync(join(directory, subdirectory === 's' ? 'names' : 's'))
  )
    return
  throw new BackendError(
    'INVALID_CONFIG',
    `the lock store ${directory} is on a network file system for some processes and on a local disk for others; use a separate directory for each group`,
  )
}

/**
 * Whether other hosts or kernels may share a directory. For a missing directory, checks its nearest
 * existing ancestor.
 */
export function isNetworkFs(directory: string): boolean {
  if (!existsSync(directory) && dirname(directory) !== directory)
    return isNetworkFs(dirname(directory))
  // On Windows, a network drive resolves to a UNC path. The type numbers are specific to Linux.
  return IS_WINDOWS
    ? realpathSync.native(directory).startsWith('\\\\')
    : IS_LINUX && NETWORK_FS_TYPES.has(statfsSync(directory).type)
}

/**
 * Creates a directory and its ancestors. Avoids mkdir's `recursive` option, which loops forever
 * where directories cannot be created, as in `/proc`.
 */
function ensureDirectory(directory: string, modes: FileModes, isShared: boolean): void {
  if (isDirectory(directory)) return
  if (dirname(directory) !== directory) ensureDirectory(dirname(directory), modes, isShared)
  createDirectory(directory, modes, isShared)
}

function createDirectory(directory: string, modes: FileModes, isShared: boolean): void {
  try {
    mkdirSync(directory, modes.directory)
  } catch (error) {
    // Another process may have created it concurrently.
    if (isDirectory(directory)) return
    throw error
  }
  // The umask restricts the mode passed to mkdir, but a group sharing the store needs write access.
  if (isShared) chmodSync(directory, modes.directory)
}

function isDirectory(path: string): boolean {
  return statSync(path, { throwIfNoEntry: false })?.isDirectory() ?? false
}

function assertSafePermissions(directory: string, isShared: boolean): void {
  if (IS_WINDOWS) return
  const stat = statSync(directory)
  const uid = process.getuid?.()
  const forbiddenBits = isShared ? 0o002 : 0o022
  if ((stat.mode & forbiddenBits) !== 0) {
    const isOpenToAll = (stat.mode & 0o002) !== 0
    const writers = isOpenToAll ? 'all users' : 'other users'
    const command = `chmod ${isShared ? 'g+w,o-w' : 'go-w'} ${quoteForShell(directory) ?? 'DIRECTORY'}`
    const alternative = isOpenToAll ? '' : '. To share it with its group, add ?shared to the URL'
    throw new BackendError(
      'INVALID_CONFIG',
      `${writers} can write to the lock store ${directory} and could forge locks; use a new directory, or if nothing else uses this one, run \`${command}\`${alternative}`,
    )
  }
  if (isShared && (stat.mode & 0o020) === 0) {
    throw new BackendError(
      'INVALID_CONFIG',
      `the lock store ${directory} is private to its owner, so it cannot be shared; use a new directory, or remove ?shared from the URL`,
    )
  }
  if (uid !== undefined && stat.uid !== uid && !isShared) {
    throw new BackendError(
      'PERMISSION_DENIED',
      `the lock store ${directory} belongs to another user (uid ${stat.uid}); run this as that user. Or, ${FOREIGN_OWNER_ADVICE}`,
    )
  }
  // The path itself may be a link. For a shared store, an administrator may have created it.
  const entry = lstatSync(directory)
  const trustedUids = [uid ?? entry.uid, isShared ? 0 : uid]
  if (entry.isSymbolicLink() && !trustedUids.includes(entry.uid)) {
    throw new BackendError(
      'PERMISSION_DENIED',
      `the lock store ${directory} is a symbolic link that belongs to another user; use a directory of your own: file:/some/dir`,
    )
  }
}

/** Lists the numbers in the file names that consist of `prefix` and a number. */
export function listFileNumbers(directory: string, prefix: string): number[] {
  return readdirSync(directory)
    .filter((name) => name.startsWith(prefix) && /^\d{1,16}$/.test(name.slice(prefix.length)))
    .map((name) => Number(name.slice(prefix.length)))
}
