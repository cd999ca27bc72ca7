import type { LockStatus } from '../admin/admin.ts'
import { type AssessedLock, assessLocks } from '../admin/status.ts'
import { getErrorMessage } from '../errors/error-info.ts'
import type { Locks } from '../locks.ts'
import { logInfo } from './output.ts'

/**
 * Adds the status to some of a server's locks. A deadlock may run through the others, but only if a
 * waiter holds a lock, so the server is scanned only then.
 */
export async function assessSelectedLocks(
  locks: Locks,
  selected: readonly LockStatus[],
): Promise<AssessedLock[]> {
  const toKey = ({ kind, name }: LockStatus): string => `${kind} ${name}`
  const selectedKeys = new Set(selected.map(toKey))
  const listing = [...selected]
  try {
    if (selected.some(({ waiters }) => waiters.some(({ owner }) => owner.parentLock)))
      for await (const lock of locks.admin.list())
        if (!selectedKeys.has(toKey(lock))) listing.push(lock)
  } catch (error) {
    // A user may be allowed to inspect a lock, but not to list all of them.
    logInfo(`cannot check for a deadlock: ${getErrorMessage(error)}`)
  }
  return assessLocks(listing).slice(0, selected.length)
}
