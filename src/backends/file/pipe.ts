/**
 * Proof of liveness through a named pipe (FIFO), for processes that are not allowed to use sockets,
 * as in the sandboxes of some coding agents.
 *
 * A process keeps its pipe open until it exits, even while paused, and a child can inherit it. A
 * non-blocking open for writing fails if the pipe has no reader, including across containers.
 */

import { closeSync, constants, openSync, renameSync } from 'node:fs'
import { getErrorCode } from '../../errors/error-info.ts'
import { NO_FOLLOW_FLAGS, tryUnlink } from './safe-fs.ts'

const { O_RDWR, O_WRONLY } = constants

/** Creates and opens a named pipe. Returns its descriptor, or `undefined` if `mkfifo` fails. */
export function openPipe(path: string, mode: number): number | undefined {
  // Use a temporary name, because a pipe that is not open yet looks like that of a dead process.
  const temporaryPath = `${path}~`
  // Load `node:child_process` lazily to reduce startup time, because most programs need no pipe.
  const { spawnSync } = process.getBuiltinModule('node:child_process')
  const { status } = spawnSync('mkfifo', ['-m', mode.toString(8), temporaryPath], {
    stdio: 'ignore',
  })
  if (status !== 0) return undefined
  let fd: number | undefined
  try {
    fd = openSync(temporaryPath, O_RDWR | NO_FOLLOW_FLAGS)
    renameSync(temporaryPath, path)
    return fd
  } catch (error) {
    // A rename can fail on a full disk, and the leftover would make each later `mkfifo` fail.
    if (fd !== undefined) closeSync(fd)
    tryUnlink(temporaryPath)
    throw error
  }
}

/** Whether any process has the pipe open. Returns `undefined` if the pipe does not exist. */
export function hasPipeReader(path: string): boolean | undefined {
  try {
    closeSync(openSync(path, O_WRONLY | NO_FOLLOW_FLAGS))
    return true
  } catch (error) {
    const code = getErrorCode(error)
    // Only ENXIO proves that there is no reader. After any other error, the process may be alive.
    return code === 'ENOENT' ? undefined : code !== 'ENXIO'
  }
}
