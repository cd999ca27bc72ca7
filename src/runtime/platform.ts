/**
 * Operating system differences that affect the file backend and `holdfast run`.
 *
 * - Linux exposes a process's start time, environment, file descriptors and namespaces in `/proc`.
 * - macOS has no `/proc`. Processes are listed with `ps`, and identified by their PID alone.
 * - Windows has named pipes instead of Unix sockets, and no signals. A pipe exists only while a
 *   process listens on it. File access is controlled by ACLs, which the file mode does not reflect.
 */

import { closeSync, fsyncSync, openSync } from 'node:fs'
import { hostname } from 'node:os'
import { join } from 'node:path'
import { getFdPath, readLinuxBootId, readLinuxTimeNamespace } from './procfs.ts'

export const IS_LINUX: boolean = process.platform === 'linux'
export const IS_WINDOWS: boolean = process.platform === 'win32'

/**
 * The error code for connecting to a process that has exited. Its Unix socket file remains, whereas
 * its Windows pipe disappears.
 */
export const DEAD_SOCKET_ERROR_CODE: string = IS_WINDOWS ? 'ENOENT' : 'ECONNREFUSED'

/**
 * Whether a live process also refuses connections when its listen backlog is full (128 on macOS).
 * Linux reports a different error in that case.
 */
export const REFUSES_WHEN_BACKLOG_FULL: boolean = !IS_LINUX && !IS_WINDOWS

/**
 * Placeholder for an unavailable boot ID. A reboot can then only be detected by the monotonic clock
 * going backwards.
 */
export const NO_BOOT_ID = ''

/**
 * The longest Unix socket path that works on every platform. The kernel's `sun_path` field holds
 * 108 bytes on Linux and 104 elsewhere, including the terminating NUL.
 */
const MAX_SOCKET_PATH_BYTES = 103

/** Returns an ID that changes with every boot, or `NO_BOOT_ID` if it is unavailable. */
export function readBootId(): string {
  if (IS_WINDOWS) return NO_BOOT_ID
  if (IS_LINUX) return readLinuxBootId()
  const { spawnSync } = process.getBuiltinModule('node:child_process')
  // `sysctl` can fail in a sandbox, such as that of a coding agent. The boot ID is then unknown.
  const { status, stdout } = spawnSync('/usr/sbin/sysctl', ['-n', 'kern.bootsessionuuid'], {
    encoding: 'utf8',
  })
  return status === 0 ? stdout.trim() : NO_BOOT_ID
}

/**
 * Identifies this process's time namespace. Processes with the same value share a monotonic clock,
 * and can connect to each other.
 */
export function readTimeNamespace(): string {
  // On Windows, the host name tells containers apart. Each container has its own named pipes, so
  // its processes cannot connect to those of another.
  if (IS_WINDOWS) return hostname()
  try {
    return readLinuxTimeNamespace()
  } catch {
    // Time namespaces exist only on Linux 5.6 and later. Elsewhere all processes share one clock.
    return 'one'
  }
}

/**
 * Returns the address of a Unix socket, or of a named pipe on Windows. On Linux, a path that is too
 * long for `sun_path` is shortened by going through the directory's file descriptor.
 *
 * @returns A path on which `listen` fails, if the path is too long and cannot be shortened.
 */
export function resolveSocketPath(directory: string, directoryFd: number, name: string): string {
  if (IS_WINDOWS) return `\\\\.\\pipe\\holdfast-${name}`
  const path = join(directory, name)
  if (Buffer.byteLength(path) <= MAX_SOCKET_PATH_BYTES) return path
  return IS_LINUX ? `${getFdPath('self', directoryFd)}/${name}` : `/dev/null/${name}`
}

/** Makes the creation of a file durable, so that it survives a machine crash. */
export function syncDirectoryEntry(directory: string, file: number): void {
  // Windows cannot fsync a directory, but NTFS journals a file's creation before its contents.
  if (IS_WINDOWS) return fsyncSync(file)
  const fd = openSync(directory, 'r')
  try {
    fsyncSync(fd)
  } finally {
    closeSync(fd)
  }
}
