/**
 * Identifies processes, and decides from another process whether they have exited.
 *
 * A false "exited" means two holders, so every doubt counts as "running": another pid namespace, a
 * hidden or foreign `/proc`, a sandbox that denies the call, or an unsupported system. Windows is
 * unsupported because it kills `cmd.exe` with its parent and leaves no trace of what that started.
 */
import { readFileSync, readdirSync, readlinkSync } from 'node:fs'
import { codeOf } from '../../problems.ts'
import { LINUX } from '../shared/platform.ts'

export interface ProcessId {
  readonly pid: number
  /** Clock ticks since boot, which detect a reused pid. Linux only. */
  readonly startedAt?: number
  /** The process group. Linux only. */
  readonly group?: number
}

/** The processes behind one instance of the backend, as stored in the log. */
export interface ProcessRecord {
  /** The pid namespace in which the pids are valid. */
  readonly namespace: string
  readonly owner: ProcessId
  /** `undefined`: some child is not identified. */
  readonly children: readonly ProcessId[] | undefined
}

interface ProcessStat extends Required<ProcessId> {
  readonly parent: number
  /** The process has exited, but its parent has not reaped it. */
  readonly isZombie: boolean
}

/** A scan of `/proc` that still finds new pids after this many passes is inconclusive. */
const SCAN_PASSES_MAX = 20

type Identity = Omit<ProcessRecord, 'children'>

/** `null`: not read yet. */
let cachedSelf: Identity | undefined | null = null

/** Identifies this process. Returns `undefined` where pids prove nothing. */
export function identifySelf(): Identity | undefined {
  if (cachedSelf !== null) return cachedSelf
  const namespace = readPidNamespace()
  const owner = identifyProcess(process.pid)
  cachedSelf = owner && namespace !== undefined ? { namespace, owner } : undefined
  return cachedSelf
}

/** Identifies this process or one of its children. */
export function identifyProcess(pid: number): ProcessId | undefined {
  if (!LINUX) return { pid }
  const stat = readStat(pid)
  return stat && { pid, startedAt: stat.startedAt, group: stat.group }
}

/** Whether the process behind a record has certainly exited. */
export function hasOwnerExited({ namespace, owner }: ProcessRecord): boolean {
  return namespace === identifySelf()?.namespace && hasExited(owner)
}

/** Whether the children of a dead owner, and their descendants, have certainly exited. */
export function haveChildrenExited({ namespace, owner, children }: ProcessRecord): boolean {
  if (!children || namespace !== identifySelf()?.namespace || !children.every(hasExited)) return false
  // Without /proc, only the groups that one of these processes has led are known.
  if (!LINUX) return [owner, ...children].every(({ pid }) => isAbsent(-pid))
  return !mayHaveDescendants(children)
}

function hasExited({ pid, startedAt }: ProcessId): boolean {
  const stat = LINUX ? readStat(pid) : undefined
  // A missing entry in /proc proves nothing: `hidepid` hides the processes of other users.
  return stat ? stat.isZombie || stat.startedAt !== startedAt : isAbsent(pid)
}

/**
 * Whether a descendant of these exited children may be running. Ctrl-C ends the shell of `exec` at
 * once, while its command is still cleaning up.
 *
 * Such a process is in the group of a child, is no older than the child, and was adopted by a
 * process outside the group or by init. That excludes the script that started the owner, and the
 * script's later commands. A daemon that has left the group is not found.
 */
function mayHaveDescendants(children: readonly ProcessId[]): boolean {
  // A child can also become the leader of a new group after it was identified.
  const candidates = children.flatMap(({ pid, group = pid, startedAt = 0 }) => [
    { group, startedAt },
    { group: pid, startedAt },
  ])
  // kill(2) gives 0 and -1 other meanings, so the groups 0 and 1 cannot be probed.
  const groups = candidates.filter(({ group }) => group <= 1 || !isAbsent(-group))
  if (groups.length === 0) return false
  const all = scanProcesses()
  if (!all) return true
  const isAdopted = ({ parent, group }: ProcessStat): boolean => parent === 1 || all.get(parent)?.group !== group
  return groups.some(({ group, startedAt }) => {
    const members = [...all.values()].filter((each) => each.group === group)
    const isHidden = members.length === 0 && group > 1 && !isAbsent(-group)
    const running = members.filter(({ pid, isZombie }) => !isZombie && pid !== process.pid)
    return isHidden || running.some((each) => each.startedAt >= startedAt && isAdopted(each))
  })
}

/** Reads all visible processes. It repeats, because a process may fork and exit during a pass. */
function scanProcesses(): Map<number, ProcessStat> | undefined {
  const all = new Map<number, ProcessStat>()
  const seen = new Set<string>()
  try {
    for (let pass = 0; pass < SCAN_PASSES_MAX; pass += 1) {
      const names = readdirSync('/proc').filter((name) => /^\d+$/.test(name) && !seen.has(name))
      if (names.length === 0) return all
      for (const name of names) {
        seen.add(name)
        const stat = readStat(Number(name))
        if (stat) all.set(stat.pid, stat)
      }
    }
  } catch {
    // The caller treats an inconclusive scan as "running".
  }
  return undefined
}

/** Whether no process has this pid or, if it is negative, this group. Signal 0 is not delivered. */
function isAbsent(pid: number): boolean {
  try {
    process.kill(pid, 0)
    return false
  } catch (error) {
    return codeOf(error) === 'ESRCH'
  }
}

function readPidNamespace(): string | undefined {
  if (!LINUX) return process.platform === 'darwin' ? 'darwin' : undefined
  try {
    // Several pids in this line mean that /proc belongs to an outer namespace.
    const isOwnProc = /^NSpid:\s+\d+$/m.test(readFileSync('/proc/self/status', 'utf8'))
    return isOwnProc ? readlinkSync('/proc/self/ns/pid') : undefined
  } catch {
    // Without a namespace, this process neither records nor judges pids.
    return undefined
  }
}

/** Parses `/proc/PID/stat`. See proc_pid_stat(5) for the fields. */
function readStat(pid: number): ProcessStat | undefined {
  let text: string
  try {
    text = readFileSync(`/proc/${pid}/stat`, 'utf8')
  } catch {
    // The process is gone or hidden.
    return undefined
  }
  // The command name before the third field may contain spaces and parentheses.
  const fields = text.slice(text.lastIndexOf(')') + 2).split(' ')
  const field = (number: number): number => Number(fields[number - 3])
  if (!Number.isInteger(field(22))) return undefined
  // A process whose main thread has exited is shown as a zombie while its other threads run.
  const isZombie = fields[0] === 'Z' && field(20) <= 1
  return { pid, parent: field(4), group: field(5), startedAt: field(22), isZombie }
}
