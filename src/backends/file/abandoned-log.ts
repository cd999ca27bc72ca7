/**
 * Replaces a log that has an incompatible format or predates this boot, and is no longer in use.
 * Otherwise acquisitions would fail after an upgrade that skips several versions, or a power cut.
 */

import { BackendError } from '../../errors/errors.ts'
import { UnconfirmedRebootError } from './boot-check.ts'
import type { FileClock } from './clock.ts'
import { toFileError } from './errors.ts'
import { areAllOwnersGone } from './owner-monitor.ts'
import { Peers, createInstanceId } from './peers.ts'
import { sealNewestSegment } from './segments.ts'

interface ReplacementOptions {
  readonly directory: string
  readonly fileMode: number
  readonly clock: FileClock
  /** Opens the store, and replaces the segment with this number, which has no users. */
  readonly openStore: (abandonedSegment: number | undefined) => void
}

/** Whether an error refuses a log that could be replaced if no process uses it. */
export function isReplaceableLogError(error: unknown): error is BackendError {
  if (!(error instanceof BackendError)) return false
  return error instanceof UnconfirmedRebootError || error.code === 'INCOMPATIBLE_VERSION'
}

/**
 * Replaces the log that `error` has refused. The caller must have closed its store.
 *
 * Every existing user can be detected by its socket or pipe. An incompatible log is sealed first,
 * so no new process can start using it. The other kind needs no seal yet: once a new process has
 * written to it, it no longer predates this boot.
 *
 * @throws BackendError if the log is still in use.
 */
export async function replaceAbandonedLog(
  error: BackendError,
  { directory, fileMode, clock, openStore }: ReplacementOptions,
): Promise<void> {
  const mayHaveRebooted = error instanceof UnconfirmedRebootError
  const instance = createInstanceId()
  let peers: Peers | undefined
  try {
    peers = new Peers(directory, instance, 0o600, {
      onWakeup: () => {},
      onDeath: () => {},
      hasExited: () => false,
    })
    const segmentNumber = mayHaveRebooted
      ? error.segmentNumber
      : sealNewestSegment(directory, fileMode, instance, clock.now().wallMs)
    const pids = await peers.listPids()
    const isAbandoned =
      pids.length === 0 && (!mayHaveRebooted || (await areAllOwnersGone(error.replica, peers)))
    try {
      // Another process may already have started a new log.
      openStore(isAbandoned ? segmentNumber : undefined)
    } catch (openError) {
      if (pids.length === 0 || mayHaveRebooted) throw openError
      throw new BackendError(
        error.code,
        `${error.message}, or stop the processes that use it: pid ${pids.join()}. If they have already exited, remove ${directory}`,
      )
    }
  } catch (cause) {
    throw toFileError(directory, cause)
  } finally {
    peers?.close()
  }
}
