/** Pauses a process at a known moment. */

import type { ChildProcess } from 'node:child_process'
import { existsSync, readFileSync, readdirSync } from 'node:fs'

const TIMEOUT_MS = 20_000

/**
 * Sends SIGSTOP, and blocks until the process can no longer act. Without `/proc`, it does not wait.
 *
 * Linux gives the signal to one thread, which stops the others when it next runs. Until then, a
 * server on a busy machine can still answer a request that was sent after the signal.
 */
export function pauseProcess(child: ChildProcess | undefined): void {
  if (!child?.kill('SIGSTOP')) return
  const threads = `/proc/${child.pid}/task`
  if (!existsSync(threads)) return
  const deadline = performance.now() + TIMEOUT_MS
  while (readdirSync(threads).some((id) => canRun(`${threads}/${id}/stat`))) {
    if (performance.now() > deadline) throw new Error(`Process ${child.pid} has not stopped`)
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1)
  }
}

/** Whether a thread runs or sleeps. One that waits for a disk stops when that call returns. */
function canRun(statFile: string): boolean {
  try {
    return /\) [RS] [^)]*$/.test(readFileSync(statFile, 'latin1'))
  } catch {
    // The thread has exited since it was listed.
    return false
  }
}
