/**
 * Finds the directory of the store, and checks that it is safe to use.
 *
 * By default each user has one directory. It is found from the account and never from the environment, because a cron job and a shell of
 * the same user must exclude each other. If it cannot be used, the result is an error and never another directory: two places are no lock
 * at all.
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
} from 'node:fs'
import { homedir, userInfo } from 'node:os'
import { dirname, isAbsolute, join, resolve } from 'node:path'
import { BackendError } from '../../errors.ts'
import { LINUX, WINDOWS } from '../shared/platform.ts'
import { fileError } from './errors.ts'

/** File modes for a store of one user, or of a group. */
export interface Modes {
  readonly directory: number
  readonly file: number
}

const OWN: Modes = { directory: 0o700, file: 0o600 }
const SHARED: Modes = { directory: 0o2770, file: 0o660 }

/** The types of file systems that other machines, or other kernels, may see: NFS, SMB, 9p, FUSE, AFS, Ceph, OCFS2, GFS2, Lustre and GPFS. */
const DRIVES = new Set([
  ...[0x6969, 0x517b, 0xfe534d42, 0xff534d42, 0x01021997, 0x65735546, 0x5346414f, 0x00c36400],
  ...[0x7461636f, 0x01161970, 0x0bd00bd0, 0x47504653],
])

/**
 * A shell replaces `~` and `$HOME`, but a crontab, systemd and an env file do not. Otherwise: 1. HOLDFAST_URL is `file:~/locks`.  2. Two programs
 * start in two folders.  3. Each has a store in a folder that is called `~`, and both hold.
 */
export function absolutePath(path: string): string {
  if (/^\$\{?\w/.test(path))
    throw new BackendError(
      'INVALID_CONFIG',
      `file: no shell has replaced the variable in '${path}'; write out the whole path`,
    )
  return resolve(path.replace(/^~(?=[/\\]|$)/, () => checkedHome(homedir)))
}

/** The default store of this user: `~/.local/state/holdfast`, and on Windows `AppData\Local\holdfast`. */
export function defaultDirectory(): string {
  const home = checkedHome(() => userInfo().homedir)
  return WINDOWS
    ? join(home, 'AppData', 'Local', 'holdfast')
    : join(home, '.local', 'state', 'holdfast')
}

/**
 * `~` is `$HOME`, as in a shell, because that is where the files are that a tool protects. The default store is in the home of the account: a cron
 * job and a shell share it.
 */
function checkedHome(find: () => string): string {
  try {
    const home = find()
    if (isAbsolute(home)) return home
  } catch {
    // This user id has no account, as in some containers. The error below says what to do.
  }
  throw new BackendError(
    'INVALID_CONFIG',
    'this user has no home directory to keep locks in; use a full path: file:/var/lib/app/locks',
  )
}

/**
 * Git leaves ignored files alone. Otherwise: 1. A works in a checkout, with its locks in `.locks`.  2. B runs `git stash -u` or `git clean -fd`.
 * 3. The store is gone, and B holds, too.
 *
 * Only our own files are listed, because the user may have others there.
 */
const IGNORED = `# Locks are in use here. Without this file, git would take them away.
/.gitignore
/s/
/names/
/log.[0-9]*
/fence.[0-9]*
/tmp.*.[0-9]*
`

/**
 * Makes the directory if it is missing, and refuses one that cannot hold a lock.
 *
 * @param directory an absolute path
 * @param part what is in it: `s`, the sockets of one machine, or `names`, the queues on a drive. There cannot be both
 */
export function prepareDirectory(directory: string, shared: boolean, part: 's' | 'names'): Modes {
  const modes = shared ? SHARED : OWN
  try {
    make(directory, modes, shared)
    refuseOther(directory, part)
    make(join(directory, part), modes, shared)
    // Somebody may have made the other one in between.
    refuseOther(directory, part)
    const ignore = join(directory, '.gitignore')
    if (!existsSync(ignore)) writeFileSync(ignore, IGNORED, { mode: modes.file })
  } catch (error) {
    throw fileError(directory, error)
  }
  if (!WINDOWS) {
    checkOwner(directory, shared)
    checkOwner(join(directory, part), shared)
  }
  return modes
}

/** For example, a machine may see its own disk, and a container on it a drive. */
function refuseOther(directory: string, part: 's' | 'names'): void {
  if (
    isDrive(directory) === (part === 'names') &&
    !existsSync(join(directory, part === 's' ? 'names' : 's'))
  )
    return
  throw new BackendError(
    'STORE_MISMATCH',
    `the lock store ${directory} is on a network drive for some programs, and on a local disk for others; give each kind a directory of its own`,
  )
}

/** Whether other machines, or other kernels, may see this directory, or the place where it will be. */
export function isDrive(directory: string): boolean {
  if (!existsSync(directory) && dirname(directory) !== directory) return isDrive(dirname(directory))
  // On Windows, the real path of a network drive begins with its server. The numbers of the types are those of Linux.
  return WINDOWS
    ? realpathSync.native(directory).startsWith('\\\\')
    : LINUX && DRIVES.has(statfsSync(directory).type)
}

/** Doesn't use the `recursive` option of mkdir, which loops forever where nothing can be made, as in /proc. */
function make(directory: string, modes: Modes, shared: boolean): void {
  if (isDirectory(directory)) return
  if (dirname(directory) !== directory) make(dirname(directory), modes, shared)
  try {
    mkdirSync(directory, modes.directory)
  } catch (error) {
    // Another process may have been faster.
    if (isDirectory(directory)) return
    throw error
  }
  // The umask restricts the mode that mkdir sets, but a group that shares a store must be able to write to it.
  if (shared) chmodSync(directory, modes.directory)
}

function isDirectory(path: string): boolean {
  return statSync(path, { throwIfNoEntry: false })?.isDirectory() ?? false
}

function checkOwner(directory: string, shared: boolean): void {
  const stat = statSync(directory)
  const uid = process.getuid?.()
  const others = shared ? 0o002 : 0o022
  if ((stat.mode & others) !== 0) {
    const whom = shared ? 'everybody' : 'other users'
    const fix = shared ? 'chmod o-w' : 'chmod go-w, or add ?shared to share it with a group'
    throw new BackendError(
      'INVALID_CONFIG',
      `${whom} can write to the lock store ${directory}, and so forge locks; ${fix}`,
    )
  }
  if (shared && (stat.mode & 0o020) === 0) {
    throw new BackendError(
      'INVALID_CONFIG',
      `the lock store ${directory} is private to its owner, so it cannot be shared; use a new directory, or leave out ?shared`,
    )
  }
  if (uid !== undefined && stat.uid !== uid && !shared) {
    throw new BackendError(
      'PERMISSION_DENIED',
      `the lock store ${directory} belongs to another user (uid ${stat.uid}); run this as that user, or use a directory of your own: file:/some/dir`,
    )
  }
  if (
    !lstatSync(directory).isDirectory() &&
    !shared &&
    uid !== undefined &&
    lstatSync(directory).uid !== uid
  ) {
    throw new BackendError(
      'PERMISSION_DENIED',
      `the lock store ${directory} is a link that belongs to another user`,
    )
  }
}
