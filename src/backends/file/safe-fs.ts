/**
 * Opens and checks the entries of a store without following links.
 *
 * In a shared store, any member of the group can put a link or a FIFO under one of holdfast's
 * names. A process with more privileges would then write to, or delete, files outside the store.
 *
 * Node has no `openat` or `unlinkat`, so a member can still swap a directory between its check and
 * its use, or a new entry before its `chmod`. SECURITY.md says that users must trust the group.
 */

import {
  closeSync,
  constants,
  fchmodSync,
  fstatSync,
  openSync,
  type Stats,
  unlinkSync,
} from 'node:fs'
import { BackendError } from '../../errors/errors.ts'
import { FOREIGN_ENTRY_ADVICE } from './errors.ts'

/** Makes `open` fail on a symbolic link, and return at once on a FIFO. */
export const NO_FOLLOW_FLAGS: number = constants.O_NOFOLLOW | constants.O_NONBLOCK
/** How many files or sockets one operation opens at once. A process may be limited to 1,024. */
export const MAX_OPEN_FILES = 64

/**
 * Opens a regular file of the store.
 *
 * @param mode - The permissions of the store's files.
 * @throws `STORE_CORRUPT` if the file is of another type, or a hard link to a protected file.
 */
export function openFile(path: string, flags: number, mode: number): { fd: number; inode: number } {
  const fd = openSync(path, flags | NO_FOLLOW_FLAGS, mode)
  const stats = fstatSync(fd)
  // A segment has a second name while it is published, so the link count alone proves nothing.
  const isProtectedElsewhere = stats.nlink > 1 && (stats.mode & mode) !== mode
  if (stats.isFile() && !isProtectedElsewhere) return { fd, inode: stats.ino }
  closeSync(fd)
  throw foreignEntryError(path)
}

/** Creates a file and returns its descriptor. Fails with `EEXIST` on any entry, even a link. */
export function createFile(path: string, mode: number): number {
  const fd = openSync(path, 'wx+', mode)
  // The umask restricts the mode passed to open, but a group sharing the store needs write access.
  fchmodSync(fd, mode)
  return fd
}

/**
 * Throws `STORE_CORRUPT` if a directory of the store has been replaced by a symbolic link.
 *
 * @param stats - The result of `lstat`, or `undefined` if the directory is missing.
 */
export function assertNoLink(path: string, stats: Stats | undefined): void {
  if (stats?.isSymbolicLink()) throw foreignEntryError(path)
}

/** Removes a file if possible. That can fail, as while a Windows virus scanner has it open. */
export function tryUnlink(path: string): void {
  try {
    unlinkSync(path)
  } catch {
    // A leftover file is harmless, and a later cleanup tries again.
  }
}

function foreignEntryError(path: string): BackendError {
  return new BackendError(
    'STORE_CORRUPT',
    `the lock store contains ${path}; ${FOREIGN_ENTRY_ADVICE}`,
  )
}
