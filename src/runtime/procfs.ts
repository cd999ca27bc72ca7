/**
 * Reads and parses Linux's `/proc`. See proc(5) for the formats.
 *
 * The watchdog of `holdfast run` loads this module, so it imports nothing but `node:fs`.
 */

import { lstatSync, readFileSync, readdirSync, readlinkSync } from 'node:fs'

/** The fields of `/proc/PID/stat` that holdfast uses. */
export interface ProcessStat {
  readonly pid: number
  /** The executable name, possibly truncated by the kernel. */
  readonly name: string
  readonly parentPid: number
  readonly processGroupId: number
  readonly sessionId: number
  /** The start time in clock ticks since boot. Guards against pid reuse. */
  readonly startedAt: number
  /** The process has exited, but its parent has not finished reaping it. */
  readonly isZombie: boolean
  readonly isKernelThread: boolean
}

/** A file descriptor of this process. */
export interface OpenFd {
  readonly fd: number
  /** A path, or a description such as `pipe:[123]`. */
  readonly target: string
  /** The mode of the descriptor's symlink, which tells a pipe's read end from its write end. */
  readonly mode: number
}

/** The flag of kernel threads in `/proc/PID/stat`. */
const PF_KTHREAD = 0x20_00_00

/**
 * Runs a read of `/proc`. Returns `undefined` if there is no `/proc`, or if the process has exited,
 * is hidden or belongs to another user.
 */
export function tryReadProc<T>(read: () => T): T | undefined {
  try {
    return process.platform === 'linux' ? read() : undefined
  } catch {
    return undefined
  }
}

/** Lists the pids of all visible processes. */
export function listPids(): number[] | undefined {
  return tryReadProc(() => readdirSync('/proc').map(Number).filter(Number.isInteger))
}

export function getProcessStatPath(pid: number): string {
  return `/proc/${pid}/stat`
}

export function readProcessStat(pid: number): ProcessStat | undefined {
  // Node has a fast path for UTF-8, with which a scan of all processes costs a third.
  return tryReadProc(() => parseProcessStat(readFileSync(getProcessStatPath(pid), 'utf8')))
}

/**
 * Parses `pid (name) state parent group session …`, in which the name may contain any character.
 * The fields are numbered as in proc_pid_stat(5). Returns `undefined` if the text is incomplete.
 */
export function parseProcessStat(text: string): ProcessStat | undefined {
  const nameEnd = text.lastIndexOf(')')
  const fields = text.slice(nameEnd + 2).split(' ')
  const getField = (number: number): number => Number(fields[number - 3])
  const [state] = fields
  const threadCount = getField(20)
  const startedAt = getField(22)
  if (!Number.isInteger(startedAt)) return undefined
  return {
    pid: Number.parseInt(text, 10),
    name: text.slice(text.indexOf('(') + 1, nameEnd),
    parentPid: getField(4),
    processGroupId: getField(5),
    sessionId: getField(6),
    startedAt,
    // A process whose main thread has exited is shown as a zombie while its other threads run.
    isZombie: (state === 'Z' || state === 'X') && threadCount <= 1,
    isKernelThread: (getField(9) & PF_KTHREAD) !== 0,
  }
}

/** Returns the pids of all ancestors, parent first. Without `/proc`, only the parent is known. */
export function readAncestorPids(): number[] {
  const pids: number[] = []
  let pid = process.ppid
  while (pid > 0 && !pids.includes(pid)) {
    pids.push(pid)
    pid = readProcessStat(pid)?.parentPid ?? 0
  }
  return pids
}

export function readExecutablePath(pid: number): string | undefined {
  return tryReadProc(() => readlinkSync(`/proc/${pid}/exe`))
}

/** Returns the first word of a process's command line, which `process.title` sets. */
export function readProcessTitle(pid: number): string | undefined {
  return tryReadProc(() => readFileSync(`/proc/${pid}/cmdline`, 'latin1').split('\0')[0])
}

/** Returns a path that leads to what a process has open as `fd`. */
export function getFdPath(pid: number | 'self', fd: number): string {
  return `/proc/${pid}/fd/${fd}`
}

/** Returns the path that a process has open as `fd`, even if that file has been deleted since. */
export function readFdTarget(pid: number, fd: number): string | undefined {
  return tryReadProc(() => readlinkSync(getFdPath(pid, fd)).replace(/ \(deleted\)$/, ''))
}

/** Lists the file descriptors of this process. The list is empty without `/proc`. */
export function listOpenFds(): OpenFd[] {
  const fds = tryReadProc(() => readdirSync('/proc/self/fd').map(Number)) ?? []
  // The listing includes the descriptor that `readdirSync` used, which is closed by now.
  return fds.flatMap((fd) => {
    const path = getFdPath('self', fd)
    return tryReadProc(() => ({ fd, target: readlinkSync(path), mode: lstatSync(path).mode })) ?? []
  })
}

/**
 * Identifies this process's pid namespace. Returns `undefined` if `/proc` belongs to an outer
 * namespace, whose pids differ from the ones that this process uses.
 */
export function readPidNamespace(): string | undefined {
  return tryReadProc(() => {
    // The line has one pid for each namespace, from that of `/proc` to that of this process.
    const isOwnProc = /^NSpid:\s+\d+$/m.test(readFileSync('/proc/self/status', 'utf8'))
    return isOwnProc ? readlinkSync('/proc/self/ns/pid') : undefined
  })
}

/**
 * Identifies this process's time namespace.
 *
 * @throws Error without `/proc`, and before Linux 5.6.
 */
export function readLinuxTimeNamespace(): string {
  return readlinkSync('/proc/self/ns/time')
}

/**
 * Returns the ID that the kernel generates at each boot.
 *
 * @throws Error without `/proc`.
 */
export function readLinuxBootId(): string {
  return readFileSync('/proc/sys/kernel/random/boot_id', 'utf8').trim()
}
