/** Finds the ancestors of this process. */
import { readFileSync } from 'node:fs'

/** Returns the PIDs of all ancestors, parent first. Without `/proc`, only the parent is known. */
export function readAncestorPids(): number[] {
  const pids: number[] = []
  for (let pid = process.ppid; pid > 0 && !pids.includes(pid); pid = readParentPid(pid))
    pids.push(pid)
  return pids
}

/** Reads the PID of a process's parent from `/proc`. Returns 0 if it is unknown. */
function readParentPid(pid: number): number {
  try {
    return Number(/^PPid:\s*(\d+)/m.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1] ?? 0)
  } catch {
    // The process has ended, or this system has no /proc. The result only serves diagnostics.
    return 0
  }
}
