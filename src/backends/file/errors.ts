/** Translates errors of the file system into errors of the contract. */
import type { BackendError } from '../../errors.ts'
import type { Sign } from '../shared/error-mapping.ts'
import { failure } from '../shared/error-mapping.ts'
import { codeOf } from '../../util/error-info.ts'

const SIGNS: readonly Sign[] = [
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
    'this user has no access to it; use another directory: file:/some/dir',
  ],
  [
    /^ERR_ACCESS_DENIED/,
    'PERMISSION_DENIED',
    'file: does not work under node --permission; use a server',
  ],
  [/^EROFS/, 'PERMISSION_DENIED', 'use a directory that you can write to: file:/some/dir'],
  [
    /^(?:EEXIST|ENOTDIR)/,
    'INVALID_CONFIG',
    'a part of its path is not a directory; use another one',
  ],
  [/^ENAMETOOLONG/, 'INVALID_CONFIG', 'use a shorter path'],
  [/^ELOOP/, 'INVALID_CONFIG', 'the links in its path form a loop; use another one'],
  [/^ENOENT.*boot_id/, 'INVALID_CONFIG', 'mount /proc in this sandbox'],
  // rclone reports a missing feature as an I/O error, which cannot be told from a transient one.
  [
    /^EIO.*, link '/,
    'UNAVAILABLE',
    'if this persists, the drive has no hard links; use another directory',
  ],
  // Too many open files, too little memory, a directory that somebody replaces, and a network drive that is away.
  [/^(?:EMFILE|ENFILE|ENOMEM|EAGAIN|EBUSY|EINTR|ENOENT|EIO|ESTALE|ETIMEDOUT)/, 'UNAVAILABLE'],
]

/** Turns an error of the file system into a `BackendError`. A `BackendError` is returned as it is. */
export function fileError(directory: string, cause: unknown): BackendError {
  const code = codeOf(cause)
  return failure(`the lock store ${directory}`, cause, {
    signs: SIGNS,
    code,
    isAnswer: code !== undefined,
  })
}
