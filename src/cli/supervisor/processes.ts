/**
 * Lists and inspects the processes of this machine.
 *
 * Reads /proc on Linux. Runs PowerShell on Windows (see platform.ts for its limitations) and `ps`
 * elsewhere. Imports are kept minimal, so that the watchdog starts quickly.
 */

import { isatty } from 'node:tty'
import { IS_LINUX, IS_WINDOWS } from '../../runtime/platform.ts'
import {
  getProcessStatPath,
  listOpenFds,
  listPids,
  type OpenFd,
  type ProcessStat,
  readFdTarget,
  readProcessStat,
  readProcessTitle,
} from '../../runtime/procfs.ts'

export interface ProcessInfo extends Omit<ProcessStat, 'isZombie' | 'isKernelThread'> {
  /** The start time in the system's own unit, or `UNKNOWN_START_TIME`. Guards against pid reuse. */
  readonly startedAt: number
}

export const UNKNOWN_START_TIME = 0

/** The watchdog's process title, by which an outer run recognizes the watchdog of a nested run. */
export const WATCHDOG_TITLE = 'holdfast-watchdog'

/**
 * Whether the command shares the supervisor's terminal and receives its signals directly. Always
 * true on Windows, where the console signals all attached processes.
 */
export const CHILD_SHARES_TERMINAL: boolean = IS_WINDOWS || isatty(0)

/**
 * Sends a signal, and returns false if the process is gone or permission is denied. Signal 0 only
 * performs that check.
 */
export function trySignal(pid: number, signal: NodeJS.Signals | 0): boolean {
  try {
    return process.kill(pid, signal)
  } catch {
    return false
  }
}

/**
 * Lists running processes, excluding zombies. The list is empty if it is unavailable, as in a
 * chroot without /proc or a macOS sandbox that forbids `ps`.
 */
export function listProcesses(): ProcessInfo[] {
  if (IS_WINDOWS) return listWindowsProcesses()
  if (!IS_LINUX) return listProcessesWithPs()
  return (listPids() ?? []).flatMap((pid) => getProcessInfo(pid) ?? [])
}

/** Looks up a process by pid. Returns `undefined` if it is not running. */
export function getProcessInfo(pid: number): ProcessInfo | undefined {
  if (IS_WINDOWS) return probePid(pid)
  if (!IS_LINUX) {
    const all = listProcessesWithPs()
    return all.length > 0 ? all.find((each) => each.pid === pid) : probePid(pid)
  }
  const stat = readProcessStat(pid)
  return stat?.isZombie || stat?.isKernelThread ? undefined : stat
}

/** Returns the start time of a process, including a zombie. It is known only on Linux. */
export function getProcessStartTime(pid: number): number {
  return readProcessStat(pid)?.startedAt ?? UNKNOWN_START_TIME
}

/**
 * The number of a file descriptor that the command and its descendants inherit, so that they can be
 * identified.
 *
 * 15 avoids the descriptors that scripts use (up to 9) and those that shells allocate first (from
 * 10 upward). It is also the highest that a Node program closes in the children that it spawns, so
 * the same processes inherit it as would inherit the lock descriptor of flock(1). 16 is reserved
 * for the socket by which clients of the `file:` backend tell that the holder is alive.
 */
export const DESCENDANT_MARKER_FD = 15

/**
 * Lists the descriptors above 2 that this process inherited, such as a shell's `3>log` or make's
 * job server. Node does not pass the low ones on to children by itself. Call this before opening
 * any file or connection.
 *
 * Node has already opened event queues and self-pipes, at the lowest free numbers. A pipe numbered
 * below every event queue was therefore inherited, even if both of its ends are open.
 */
export function listInheritedFds(): number[] {
  const openFds = listOpenFds()
  const firstEventQueueFd = Math.min(
    ...openFds.flatMap(({ fd, target }) => (target.startsWith('anon_inode:') ? fd : [])),
  )
  const isOpenedByNode = ({ fd, target, mode }: OpenFd): boolean =>
    target.startsWith('anon_inode:') ||
    (fd > firstEventQueueFd &&
      target.startsWith('pipe:') &&
      openFds.some(
        (other) => other.fd > firstEventQueueFd && other.target === target && other.mode !== mode,
      ))
  const isReserved = (fd: number): boolean =>
    fd < 3 || fd === DESCENDANT_MARKER_FD || fd === DESCENDANT_MARKER_FD + 1
  return openFds.filter((each) => !isReserved(each.fd) && !isOpenedByNode(each)).map(({ fd }) => fd)
}

/**
 * Returns the file that is opened as `DESCENDANT_MARKER_FD` to identify a command's descendants.
 * The path is unique to a supervisor. It must not be a directory, because a command could use an
 * open directory to escape a chroot.
 */
export function getDescendantMarkerPath(supervisorPid: number): string {
  return getProcessStatPath(supervisorPid)
}

/**
 * Whether a process still has `DESCENDANT_MARKER_FD` open, the inherited descriptor that identifies
 * it as a descendant of the given supervisor. Daemons close it.
 */
export function hasDescendantMarkerFd(pid: number, supervisorPid: number): boolean {
  return readFdTarget(pid, DESCENDANT_MARKER_FD) === getDescendantMarkerPath(supervisorPid)
}

export function isWatchdog(pid: number): boolean {
  return readProcessTitle(pid) === WATCHDOG_TITLE
}

/** Long enough for PowerShell to start on an overloaded machine. */
const LIST_TIMEOUT_MS = 30_000

/** What a command that lists processes has printed, and its own pid. */
interface Listing {
  readonly text: string
  readonly listerPid: number
}

/**
 * Runs a command that lists processes. The lock stays held during a kill, so a command that hangs
 * is killed, and its partial output is discarded. Exported for tests.
 */
export function runLister(
  command: string,
  args: string[],
  timeoutMs: number = LIST_TIMEOUT_MS,
): Listing {
  const { spawnSync } = process.getBuiltinModule('node:child_process')
  const { stdout, pid, status, error } = spawnSync(command, args, {
    encoding: 'utf8',
    timeout: timeoutMs,
    killSignal: 'SIGKILL',
    maxBuffer: Infinity,
    windowsHide: true,
  })
  // The call also times out if the lister has finished, but a helper has inherited its pipe.
  const isComplete = !error || status === 0
  return { text: (isComplete && stdout) || '', listerPid: pid }
}

/** Lists processes with `ps`, as on macOS. Exported for tests. */
export function listProcessesWithPs(): ProcessInfo[] {
  const { text } = runLister('ps', ['-A', '-o', 'pid=,ppid=,pgid=,stat=,comm='])
  return text.split('\n').flatMap((line) => {
    const [pid, parent, group, state, ...name] = line.trim().split(/\s+/)
    if (!pid || state === undefined || state.startsWith('Z')) return []
    return {
      pid: Number(pid),
      name: name.join(' '),
      parentPid: Number(parent),
      processGroupId: Number(group),
      sessionId: Number(group),
      startedAt: UNKNOWN_START_TIME,
    }
  })
}

/**
 * Commands that list processes on Windows, in order of preference. PowerShell takes half a second
 * to start, so they run only when a command has to be terminated.
 */
const WINDOWS_LIST_COMMANDS = {
  powershell: [
    '-NoProfile',
    '-Command',
    'Get-CimInstance Win32_Process | ForEach-Object { "$($_.ParentProcessId) $($_.ProcessId) $($_.CreationDate.Ticks)" }',
  ],
  // Start times are omitted, because not every Windows version lets wmic report them.
  wmic: ['path', 'Win32_Process', 'get', 'ParentProcessId,ProcessId'],
}

function listWindowsProcesses(): ProcessInfo[] {
  for (const [command, args] of Object.entries(WINDOWS_LIST_COMMANDS)) {
    const processes = parseWindowsListing(runLister(command, args))
    if (processes.length > 0) return processes
  }
  return []
}

/**
 * Parses the output of `WINDOWS_LIST_COMMANDS`. Exported for tests.
 *
 * Windows keeps reporting a dead parent's pid even after that pid is reused. A process that is
 * older than its reported parent is therefore treated as having none. If the parent is gone, the
 * current process is used for the comparison. Without start times, the order of the rows decides,
 * because Windows lists the oldest process first.
 */
export function parseWindowsListing({ text, listerPid }: Listing): ProcessInfo[] {
  const rows = [...text.replaceAll('\0', '').matchAll(/^(\d+) +(\d+) *(\d*)/gm)].map(
    ([, parentPid, pid, startTime], index) => ({
      pid: Number(pid),
      parentPid: Number(parentPid),
      startedAt: Number(startTime),
      startOrder: Number(startTime) || index,
    }),
  )
  // The lister may have reused the pid of a command that has just exited. It must then neither
  // count as that command, with its console host as a descendant, nor hide the command's orphans.
  const listerOrder = rows.find(({ pid }) => pid === listerPid)?.startOrder ?? Infinity
  const others = rows.filter(
    ({ pid, parentPid, startOrder }) =>
      startOrder < listerOrder || (pid !== listerPid && parentPid !== listerPid),
  )
  const startOrderByPid = new Map(others.map(({ pid, startOrder }) => [pid, startOrder]))
  const ownOrder = startOrderByPid.get(process.pid) ?? 0
  return others.map(({ pid, parentPid, startedAt, startOrder }) => ({
    ...createMinimalProcessInfo(pid),
    parentPid: startOrder < (startOrderByPid.get(parentPid) ?? ownOrder) ? 0 : parentPid,
    startedAt,
  }))
}

/**
 * Checks with signal 0 whether a process exists, and returns a minimal record if so. A negative pid
 * denotes a process group, as in kill(2).
 */
export function probePid(pid: number): ProcessInfo | undefined {
  return trySignal(pid, 0)
    ? { ...createMinimalProcessInfo(pid), name: 'a process', sessionId: Math.abs(pid) }
    : undefined
}

function createMinimalProcessInfo(pid: number): ProcessInfo {
  const startedAt = UNKNOWN_START_TIME
  return { pid, name: '', parentPid: 0, processGroupId: pid, sessionId: pid, startedAt }
}
