/**
 * Lists the processes of this machine.
 *
 * On Linux it reads /proc and starts no program. Elsewhere it starts `ps`, or PowerShell on Windows (platform.ts says what is missing
 * there). This file imports very little, so that the guardian starts quickly.
 */
import { lstatSync, readFileSync, readdirSync, readlinkSync } from 'node:fs'
import { isatty } from 'node:tty'
import { LINUX, WINDOWS } from '../../backends/shared/platform.ts'

export interface Process {
  readonly pid: number
  /** The name of the executable file. The kernel cuts it. */
  readonly name: string
  readonly parent: number
  readonly group: number
  readonly session: number
  /** Tells a process from a later one with the same pid. Clock ticks since the machine started; 0 where unknown. */
  readonly startedAt: number
}

/** The first word of a guardian's command line. The guardians of nested runs recognise each other by it. */
export const GUARDIAN = 'holdfast-guardian'

/** The terminal signals the command itself. On Windows, the console always signals all its processes. */
export const IN_FOREGROUND: boolean = WINDOWS || isatty(0)

/** The flag in /proc/PID/stat that marks a kernel thread. */
const KERNEL_THREAD = 0x20_00_00

/** @returns undefined if there is no /proc, if the process has ended, or if it belongs to another user */
export function fromProc<T>(read: () => T): T | undefined {
  try {
    return LINUX ? read() : undefined
  } catch {
    return undefined
  }
}

/** @returns false if the process is gone, or if we may not signal it. Signal 0 only asks for that */
export function send(pid: number, signal: NodeJS.Signals | 0): boolean {
  try {
    return process.kill(pid, signal)
  } catch {
    return false
  }
}

/** All running processes, without zombies. Empty: a chroot may have no /proc, and the sandbox of a coding agent on a Mac runs no `ps`. */
export function processes(): Process[] {
  if (WINDOWS) return fromWindows()
  if (!LINUX) return fromPs()
  const entries = fromProc(() => readdirSync('/proc')) ?? []
  return entries.flatMap((entry) => (/^\d/.test(entry) ? (processOf(Number(entry)) ?? []) : []))
}

/** One process, if it runs. */
export function processOf(pid: number): Process | undefined {
  if (WINDOWS) return nameless(pid)
  if (!LINUX) {
    const all = fromPs()
    return all.length > 0 ? all.find((each) => each.pid === pid) : nameless(pid)
  }
  const found = readStat(pid)
  return found && !found.dead ? found : undefined
}

/** The start time of a process, even of a zombie. */
export function startOf(pid: number): number {
  return (LINUX && readStat(pid)?.startedAt) || 0
}

/**
 * The command and all its descendants inherit this descriptor, as with flock(1), and the next one. Scripts use the numbers up to 9, and shells
 * take free numbers from 10 on. A Node program closes the descriptors up to 15 when it starts another program. It closes that of flock, too.
 */
export const INHERITED = 15

/**
 * The descriptors from 3 on that this process was started with: `3>log` of a shell, or the job server of make. Node keeps the lower ones from
 * its children. Call this before a file or a connection is opened.
 *
 * Node has some descriptors of its own by now: event queues, and pipes to itself. They have the lowest numbers that were free. So a pipe
 * below all event queues was there before, even if both of its ends are.
 */
export function givenDescriptors(): number[] {
  const open = (fromProc(() => readdirSync('/proc/self/fd')) ?? []).flatMap((entry) => {
    const path = `/proc/self/fd/${entry}`
    // The mode of the link says whether the descriptor can be read or written. One of them was open for the list only.
    return (
      fromProc(() => ({
        fd: Number(entry),
        target: readlinkSync(path),
        mode: lstatSync(path).mode,
      })) ?? []
    )
  })
  const first = Math.min(
    ...open.flatMap(({ fd, target }) => (target.startsWith('anon_inode:') ? fd : [])),
  )
  const isOwn = ({ fd, target, mode }: (typeof open)[number]): boolean =>
    target.startsWith('anon_inode:') ||
    (fd > first &&
      target.startsWith('pipe:') &&
      open.some((other) => other.fd > first && other.target === target && other.mode !== mode))
  const isTaken = (fd: number): boolean => fd < 3 || fd === INHERITED || fd === INHERITED + 1
  return open.filter((each) => !isTaken(each.fd) && !isOwn(each)).map(({ fd }) => fd)
}

/**
 * The descriptor is open on a file that is different for each wrapper. It must not be the folder above that file: a command in a chroot
 * could escape through it.
 */
export function inheritedFile(wrapper: number): string {
  return `/proc/${wrapper}/stat`
}

/** Whether `pid` still has the descriptor that this wrapper gave to its command. A well-written daemon closes it. */
export function inherits(pid: number, wrapper: number): boolean {
  // When the wrapper is dead, the kernel may add: (deleted).
  return (
    fromProc(() => readlinkSync(`/proc/${pid}/fd/${INHERITED}`))?.split(' ')[0] ===
    inheritedFile(wrapper)
  )
}

export function isGuardian(pid: number): boolean {
  return (
    fromProc(() => readFileSync(`/proc/${pid}/cmdline`, 'latin1'))?.startsWith(`${GUARDIAN}\0`) ??
    false
  )
}

/** Parses `pid (name) state parent group session …`. The name may contain any character. */
function readStat(pid: number): (Process & { readonly dead: boolean }) | undefined {
  const text = fromProc(() => readFileSync(`/proc/${pid}/stat`, 'latin1'))
  if (text === undefined) return undefined
  const nameEnd = text.lastIndexOf(')')
  const name = text.slice(text.indexOf('(') + 1, nameEnd)
  const [state, ...numbers] = text.slice(nameEnd + 2).split(' ')
  const [parent = 0, group = 0, session = 0, , , flags = 0] = numbers.map(Number)
  if ((flags & KERNEL_THREAD) !== 0) return undefined
  // The first thread of a process can be dead while others still run.
  const dead = (state === 'Z' || state === 'X') && Number(numbers[16]) <= 1
  return { pid, name, parent, group, session, startedAt: Number(numbers[18]), dead }
}

/** macOS uses this. It is exported for a test. */
export function fromPs(): Process[] {
  const { spawnSync } = process.getBuiltinModule('node:child_process')
  const { stdout } = spawnSync('ps', ['-A', '-o', 'pid=,ppid=,pgid=,stat=,comm='], {
    encoding: 'utf8',
  })
  return (stdout ?? '').split('\n').flatMap((line) => {
    const [pid, parent, group, state, ...name] = line.trim().split(/\s+/)
    if (!pid || state === undefined || state.startsWith('Z')) return []
    return {
      pid: Number(pid),
      name: name.join(' '),
      parent: Number(parent),
      group: Number(group),
      session: Number(group),
      startedAt: 0,
    }
  })
}

/** PowerShell takes half a second to start, and runs only when a command has to be ended. */
const LIST_WINDOWS = {
  powershell: [
    '-NoProfile',
    '-Command',
    'Get-CimInstance Win32_Process | ForEach-Object { "$($_.ParentProcessId) $($_.ProcessId) $($_.CreationDate.Ticks)" }',
  ],
  // The fallback if there is no PowerShell. Not every Windows lets it report start times.
  wmic: ['path', 'Win32_Process', 'get', 'ParentProcessId,ProcessId'],
}

/**
 * Windows still lists the pid of a parent that has ended, and may give that pid to another process. So a process that is older than its
 * listed parent is not its child. If the parent is gone, the start time of this process is used instead.
 */
function fromWindows(): Process[] {
  const { spawnSync } = process.getBuiltinModule('node:child_process')
  for (const [command, words] of Object.entries(LIST_WINDOWS)) {
    const { stdout } = spawnSync(command, words, { encoding: 'latin1', windowsHide: true })
    const found = [...(stdout ?? '').replaceAll('\0', '').matchAll(/^(\d+) +(\d+) *(\d*)/gm)].map(
      ([, ...each]) => each.map(Number),
    )
    const startedAt = new Map(found.map(([, pid, at]) => [pid, at]))
    const own = startedAt.get(process.pid) ?? 0
    if (found.length > 0)
      return found.map(([parent = 0, pid = 0, at = 0]) =>
        withParent(pid, at < (startedAt.get(parent) ?? own) ? 0 : parent),
      )
  }
  return []
}

/** A process of which only the pid is known, if it runs. A negative pid is a process group, as for kill(2). */
export function nameless(pid: number): Process | undefined {
  return send(pid, 0)
    ? { ...withParent(pid, 0), name: 'a process', session: Math.abs(pid) }
    : undefined
}

function withParent(pid: number, parent: number): Process {
  return { pid, name: '', parent, group: pid, session: pid, startedAt: 0 }
}
