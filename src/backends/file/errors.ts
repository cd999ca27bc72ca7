/** Maps file system errors to backend errors. */

import { type ErrorRule, toBackendError } from '../../backend-kit/error-mapping.ts'
import { getErrorCode } from '../../errors/error-info.ts'
import type { BackendError } from '../../errors/errors.ts'

/**
 * The advice for an unusable directory, which is typical of a serverless function. Its temporary
 * directory would work without an error, but would not exclude the other instances.
 */
export const UNUSABLE_DIRECTORY_ADVICE =
  'in a serverless function or a container, use a server, such as redis://host, because instances share no files, not even in /tmp. If all processes run on one machine, use an absolute path that they can write to: file:/some/dir'

/**
 * The advice for a directory that may belong to another user. It quotes no complete command, because
 * the directory may be one that must keep its owner, such as `/var/lib`.
 */
export const FOREIGN_OWNER_ADVICE: string = `if a run with sudo has created it or its parent, give that directory back with \`chown -R\`. To share locks between users, use a new directory of their group, and add ?shared to the URL. Otherwise, ${UNUSABLE_DIRECTORY_ADVICE}`

/** The advice for a link or a special file under one of the store's own names. */
export const FOREIGN_ENTRY_ADVICE =
  'this is a link or a special file, which holdfast neither creates nor follows. Find out who put it there, and remove it'

const ERROR_RULES: readonly ErrorRule[] = [
  [
    /^ENOSPC/,
    'STORE_FULL',
    'free some space. Leases that cannot be renewed expire after their ttl',
  ],
  [/^EDQUOT/, 'STORE_FULL', 'free some space'],
  [/^EFBIG/, 'STORE_FULL', 'raise the file size limit of this process (ulimit -f)'],
  [
    /^(?:EACCES|EPERM)/,
    'PERMISSION_DENIED',
    `this user has no access to it; ${FOREIGN_OWNER_ADVICE}`,
  ],
  [
    /^ERR_ACCESS_DENIED/,
    'PERMISSION_DENIED',
    'file: does not work under node --permission; use a server',
  ],
  [/^EROFS/, 'PERMISSION_DENIED', UNUSABLE_DIRECTORY_ADVICE],
  [
    /^(?:EEXIST|ENOTDIR)/,
    'INVALID_CONFIG',
    'a component of the path is not a directory; use another path',
  ],
  [/^ENAMETOOLONG/, 'INVALID_CONFIG', 'use a shorter path'],
  [/^(?:ELOOP|ENXIO).*, open '/, 'STORE_CORRUPT', FOREIGN_ENTRY_ADVICE],
  [/^ELOOP/, 'INVALID_CONFIG', 'the path contains a symbolic link loop; use another directory'],
  [/^ENOENT.*boot_id/, 'INVALID_CONFIG', 'mount /proc in this sandbox'],
  // rclone reports missing hard links as EIO, which is indistinguishable from a transient error.
  [
    /^EIO.*, link '/,
    'UNAVAILABLE',
    'if this persists, the file system does not support hard links; use another directory',
  ],
  // Transient: too many open files, low memory, a directory being replaced, or an unavailable
  // network file system.
  [/^(?:EMFILE|ENFILE|ENOMEM|EAGAIN|EBUSY|EINTR|ENOENT|EIO|ESTALE|ETIMEDOUT)/, 'UNAVAILABLE'],
]

/** Converts a file system error to a `BackendError`. Returns a `BackendError` unchanged. */
export function toFileError(directory: string, cause: unknown): BackendError {
  const code = getErrorCode(cause)
  return toBackendError(`the lock store ${directory}`, cause, {
    rules: ERROR_RULES,
    code,
    isServerReply: code !== undefined,
  })
}
