/**
 * A named pipe shows that its process lives, also where that process may not use sockets: in the sandboxes of some coding agents.
 *
 * The process keeps its pipe open until it ends, even while it is frozen, and a child process may inherit it. The kernel does not open a pipe
 * for writing that nobody reads, in no container.
 */
import { closeSync, constants, openSync, renameSync } from 'node:fs'
import { codeOf } from '../../util/error-info.ts'

const { O_NONBLOCK, O_RDWR, O_WRONLY } = constants

/** @returns its descriptor, or `undefined` if this system makes no pipe there */
export function openPipe(path: string, mode: number): number | undefined {
  // Until it is open, a pipe looks like that of a dead process.
  const making = `${path}~`
  // Most programs need no pipe, and start sooner without this module.
  const { spawnSync } = process.getBuiltinModule('node:child_process')
  const { status } = spawnSync('mkfifo', ['-m', mode.toString(8), making], { stdio: 'ignore' })
  if (status !== 0) return undefined
  const fd = openSync(making, O_RDWR | O_NONBLOCK)
  renameSync(making, path)
  return fd
}

/** Whether any process has the pipe open. `undefined`: there is none. */
export function isPipeOpen(path: string): boolean | undefined {
  try {
    closeSync(openSync(path, O_WRONLY | O_NONBLOCK))
    return true
  } catch (error) {
    const code = codeOf(error)
    // If this fails for another reason, nobody knows, and the process may be alive.
    return code === 'ENOENT' ? undefined : code !== 'ENXIO'
  }
}
