/**
 * Differences between operating systems. The special cases of the file store and of `holdfast run` have their reasons here.
 *
 * Linux has files that show when a process was started, its environment, its descriptors and its namespaces. A Mac has none of that. There, `ps`
 * lists the processes, and a process is known by its pid alone.
 *
 * Windows has pipes instead of sockets, and no signals. Its pipes are not files: a pipe exists only while a process listens on it. Access
 * to a file depends on a list of users there, and its mode says nothing about that.
 */
import { closeSync, fsyncSync, openSync, readFileSync, readlinkSync } from 'node:fs'
import { hostname } from 'node:os'
import { join } from 'node:path'

export const LINUX: boolean = process.platform === 'linux'
export const WINDOWS: boolean = process.platform === 'win32'

/** The error of a connection to a process that has ended. A socket of a dead process is still there, and a pipe is not. */
export const NOBODY_LISTENS: string = WINDOWS ? 'ENOENT' : 'ECONNREFUSED'

/**
 * Whether a live process refuses connections, too, when it is busy and many connections wait to be accepted: 128 on a Mac. Linux gives another
 * error then.
 */
export const REFUSES_WHEN_BUSY: boolean = !LINUX && !WINDOWS

/** Stands for a boot id that a process cannot know. Then, only a clock that has gone back shows that the machine was restarted. */
export const NO_BOOT_ID = ''

/** The address of a socket has room for 108 bytes on Linux and for 104 elsewhere. The last byte only marks the end. */
const SOCKET_PATH_BYTES_MAX = 103

/** Changes with every boot. */
export function bootId(): string {
  if (WINDOWS) return NO_BOOT_ID
  if (LINUX) return readFileSync('/proc/sys/kernel/random/boot_id', 'utf8').trim()
  const { spawnSync } = process.getBuiltinModule('node:child_process')
  // The sandbox of a coding agent does not allow this.
  const { status, stdout } = spawnSync('/usr/sbin/sysctl', ['-n', 'kern.bootsessionuuid'], {
    encoding: 'utf8',
  })
  return status === 0 ? stdout.trim() : NO_BOOT_ID
}

/** Processes with the same text read the same monotonic clock, and can connect to each other. */
export function timeNamespace(): string {
  // A container has its own pipes, and its own name.
  if (WINDOWS) return hostname()
  try {
    return readlinkSync('/proc/self/ns/time')
  } catch {
    // Time namespaces exist only on Linux 5.6 and later. Elsewhere all processes share one clock.
    return 'one'
  }
}

/**
 * The path of a socket, in the form that its address needs. On Linux, a path that is too long goes through the descriptor of its directory.
 * On Windows, pipes have a namespace of their own.
 *
 * @returns a path on which nobody can listen if the system has no way to reach it
 */
export function socketPath(directory: string, descriptor: number, name: string): string {
  if (WINDOWS) return `\\\\.\\pipe\\holdfast-${name}`
  const path = join(directory, name)
  if (Buffer.byteLength(path) <= SOCKET_PATH_BYTES_MAX) return path
  return LINUX ? `/proc/self/fd/${descriptor}/${name}` : `/dev/null/${name}`
}

/** Makes sure that a new file is still there after a crash of the machine. */
export function syncNewFile(directory: string, file: number): void {
  // Windows cannot sync a directory. But NTFS records that a file was created before it writes the contents.
  if (WINDOWS) return fsyncSync(file)
  const fd = openSync(directory, 'r')
  try {
    fsyncSync(fd)
  } finally {
    closeSync(fd)
  }
}
