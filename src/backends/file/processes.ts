/**
 * Identifies processes, and decides from another process whether they have exited.
 *
 * A false "exited" means two holders, so every doubt counts as "running": another pid namespace, a
 * hidden or foreign `/proc`, a sandbox that denies the call, or an unsupported system. Windows is
 * unsupported because it kills `cmd.exe` with its parent and leaves no trace of what that started.
 */

import { getErrorCode } from '../../errors/error-info.ts'
import { IS_LINUX } from '../../runtime/platform.ts'
import {
  listPids,
  type ProcessStat,
  readExecutablePath,
  readPidNamespace,
  readProcessStat,
} from '../../runtime/procfs.ts'

export interface ProcessIdentity {
  readonly pid: number
  /** The process's start time in clock ticks since boot, to detect a reused pid. Linux only. */
  readonly startedAt?: number
  /** The process group. Linux only. */
  readonly group?: number
  /** The session. Linux only. */
  readonly session?: number
}

/** The processes behind one instance of the backend, as stored in the log. */
export interface ProcessRecord {
  /** The pid namespace in which the pids are valid. */
  readonly namespace: string
  readonly owner: ProcessIdentity
  /**
   * The owner process's running children, and its exited children that may have running
   * descendants. `undefined` if a child could not be identified, so its exit cannot be proven.
   */
  readonly children: readonly ProcessIdentity[] | undefined
}

type ProcessTable = ReadonlyMap<number, ProcessStat>

/** A scan of `/proc` that still finds new pids after this many passes is inconclusive. */
const SCAN_PASSES_MAX = 20
/**
 * Executables that do not adopt orphans. Linux does not show whether a process is a subreaper, so
 * any other program may be one.
 */
const NON_SUBREAPER_EXECUTABLES =
  /\/(?:(?:a|ba|da|fi|k|tc|z)?sh|busybox|nu|make|xargs|node|bun|deno)$/

type OwnerProcessIdentity = Omit<ProcessRecord, 'children'>

/** The cached result of `identifySelf`, or `null` before its first call. */
let cachedSelf: OwnerProcessIdentity | undefined | null = null

/** Identifies this process. Returns `undefined` on systems where pids cannot prove an exit. */
export function identifySelf(): OwnerProcessIdentity | undefined {
  if (cachedSelf !== null) return cachedSelf
  const namespace = process.platform === 'darwin' ? 'darwin' : readPidNamespace()
  const owner = identifyProcess(process.pid)
  cachedSelf = owner && namespace !== undefined ? { namespace, owner } : undefined
  return cachedSelf
}

/** Identifies this process or one of its children. */
export function identifyProcess(pid: number): ProcessIdentity | undefined {
  if (!IS_LINUX) return { pid }
  const stat = readProcessStat(pid)
  if (!stat) return undefined
  return { pid, startedAt: stat.startedAt, group: stat.processGroupId, session: stat.sessionId }
}

/** Whether the process behind a record has certainly exited. */
export function hasOwnerExited({ namespace, owner }: ProcessRecord): boolean {
  return namespace === identifySelf()?.namespace && hasExited(owner)
}

/** Whether the children of a dead owner, and their descendants, have certainly exited. */
export function haveChildrenExited(record: ProcessRecord | undefined): boolean {
  if (!record?.children) return false
  const { namespace, owner, children } = record
  if (namespace !== identifySelf()?.namespace || !children.every(hasExited)) return false
  return selectChildrenWithLiveDescendants(owner, children).length === 0
}

function hasExited({ pid, startedAt }: ProcessIdentity): boolean {
  const stat = readProcessStat(pid)
  // A missing entry in /proc proves nothing: `hidepid` hides the processes of other users.
  return stat ? stat.isZombie || stat.startedAt !== startedAt : isPidOrGroupAbsent(pid)
}

/**
 * Selects the exited children whose descendants may still be running. For example, Ctrl-C ends the
 * shell that `child_process.exec` started at once, while the shell's command is still cleaning up.
 * If a process may descend from several children, only the first child is selected, so the result
 * is no longer than the list of processes.
 *
 * On Linux, a process counts as a child's descendant if it is in the child's session, is no older
 * than the child, and may have been reparented. A daemon that has started its own session is not
 * found.
 */
export function selectChildrenWithLiveDescendants(
  owner: ProcessIdentity,
  exited: readonly ProcessIdentity[],
): readonly ProcessIdentity[] {
  if (exited.length === 0) return exited
  // Without /proc, descendants can be found only by probing process groups: the group led by each
  // child, and the group led by the owner process, which is attributed to the first child.
  if (!IS_LINUX)
    return exited.filter(
      ({ pid }, index) =>
        !isPidOrGroupAbsent(-pid) || (index === 0 && !isPidOrGroupAbsent(-owner.pid)),
    )
  const all = scanProcesses()
  if (!all) return exited
  const selected = new Set(exited.filter((child) => hasHiddenGroup(child, all)))
  for (const each of all.values()) {
    if (each.isZombie || each.isKernelThread || each.pid === process.pid) continue
    // Match the child's recorded session, and also its pid as a session ID, because the child may
    // have started a new session after it was recorded.
    const ancestor = exited.find(
      ({ pid, session, startedAt = 0 }) =>
        (each.sessionId === session || each.sessionId === pid) && each.startedAt >= startedAt,
    )
    if (ancestor && mayBeReparented(each, owner, all)) selected.add(ancestor)
  }
  return exited.filter((child) => selected.has(child))
}

/**
 * Whether a process may be an orphan that was reparented to init, or to a subreaper among the
 * ancestors of the lock-owning process. This check keeps later commands of the shell or script that
 * started the owner from being mistaken for the owner's descendants.
 */
function mayBeReparented(stat: ProcessStat, owner: ProcessIdentity, all: ProcessTable): boolean {
  const parent = all.get(stat.parentPid)
  // A parent that is a zombie exited during the scan of /proc, so its child counts as an orphan.
  if (!parent || parent.isZombie || parent.pid === 1 || parent.sessionId !== stat.sessionId)
    return true
  const mayBeAncestor =
    parent.pid !== owner.pid && parent.startedAt <= (owner.startedAt ?? Infinity)
  return mayBeAncestor && !NON_SUBREAPER_EXECUTABLES.test(readExecutablePath(parent.pid) ?? '')
}

/** Whether a group of this child exists although `/proc` shows no member, as with `hidepid`. */
function hasHiddenGroup({ pid, group = pid }: ProcessIdentity, all: ProcessTable): boolean {
  const isVisible = (id: number): boolean =>
    [...all.values()].some((each) => each.processGroupId === id)
  // kill(2) gives 0 and -1 other meanings, so the groups 0 and 1 cannot be probed.
  return [group, pid].some((id) => id > 1 && !isPidOrGroupAbsent(-id) && !isVisible(id))
}

/**
 * Reads all visible processes. It repeats, because a process may fork and exit during a pass.
 * Returns `undefined` if the scan is inconclusive.
 */
function scanProcesses(): ProcessTable | undefined {
  const all = new Map<number, ProcessStat>()
  const seen = new Set<number>()
  for (let pass = 0; pass < SCAN_PASSES_MAX; pass += 1) {
    const newPids = listPids()?.filter((pid) => !seen.has(pid))
    if (!newPids) return undefined
    if (newPids.length === 0) return all
    for (const pid of newPids) {
      seen.add(pid)
      const stat = readProcessStat(pid)
      if (stat) all.set(pid, stat)
    }
  }
  return undefined
}

/** Whether no process has this pid or, if it is negative, this group. Signal 0 is not delivered. */
function isPidOrGroupAbsent(pid: number): boolean {
  try {
    process.kill(pid, 0)
    return false
  } catch (error) {
    return getErrorCode(error) === 'ESRCH'
  }
}
