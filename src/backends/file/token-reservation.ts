/** Reserves fencing tokens on disk, so that none is issued again after a system crash. */

import { closeSync, constants } from 'node:fs'
import { join } from 'node:path'
import { syncDirectoryEntry } from '../../runtime/platform.ts'
import { listFileNumbers } from './directory.ts'
import { openFile, tryUnlink } from './safe-fs.ts'

/** How far ahead fencing tokens are reserved, in wall-clock microseconds: one disk sync an hour. */
const TOKEN_RESERVATION_WINDOW_MICROS = 3600e6
/** The name of a reservation file is this prefix and the highest reserved fencing token. */
const RESERVATION_PREFIX = 'fencing-token.'

/**
 * Durably reserves `fencingToken` and the tokens of the next hour.
 *
 * @returns The highest reserved token.
 */
export function writeTokenReservation(
  directory: string,
  fileMode: number,
  fencingToken: number,
): number {
  const upTo = fencingToken + TOKEN_RESERVATION_WINDOW_MICROS
  const { fd } = openFile(
    join(directory, `${RESERVATION_PREFIX}${upTo}`),
    constants.O_WRONLY | constants.O_CREAT,
    fileMode,
  )
  try {
    syncDirectoryEntry(directory, fd)
  } finally {
    closeSync(fd)
  }
  for (const lower of listFileNumbers(directory, RESERVATION_PREFIX).filter((each) => each < upTo))
    tryUnlink(join(directory, `${RESERVATION_PREFIX}${lower}`))
  return upTo
}

/** Returns the highest reserved fencing token, or 0. */
export function readReservedToken(directory: string): number {
  return Math.max(0, ...listFileNumbers(directory, RESERVATION_PREFIX))
}
