import {
  getSinceRenewalMsIfOverdue,
  type HolderRenewalInfo,
  isDetachedOwner,
  isForeignOwner,
} from '../core/request/owner-info.ts'
import { type CommandName, formatCommand } from '../util/shell.ts'

/**
 * Formats a shell command that frees a lock. A holder that is still renewing gets a release
 * request, so that it can finish its work. Any other holder is force-released. A waiter is removed
 * only if it still waits, because it may hold the lock by the time an operator runs the command.
 *
 * @param url - The server's URL without its password, so that the command reaches the same server.
 * @param mustForce - Whether a request is useless, as for a waiter, or a holder that has ignored one.
 * @returns `undefined` if the holder is not a holdfast client.
 */
export function formatReleaseCommand(
  { kind, ...name }: CommandName & { readonly kind: string },
  holder: HolderRenewalInfo & { readonly fencingToken: bigint },
  url: string | undefined,
  mustForce = false,
): string | undefined {
  if (isForeignOwner(holder.owner)) return undefined
  // A lock, a semaphore and an election may share a name. The CLI tries the lock first, so only the
  // other two need `--kind`.
  const kindFlag = kind === 'lock' ? '' : ` --kind ${kind}`
  const waiterFlag = holder.heldMs === undefined ? ' --if-waiting' : ''
  const actionFlags =
    canReceiveReleaseRequest(holder) && !mustForce
      ? ` --request${kindFlag}`
      : ` --force --fencing-token ${holder.fencingToken}${waiterFlag}`
  return formatCommand('release', name, url, actionFlags)
}

/** Whether a holdfast client still renews the lease. The server cannot tell whether it listens. */
export function canReceiveReleaseRequest(holder: HolderRenewalInfo): boolean {
  return (
    !holder.retained &&
    !isDetachedOwner(holder.owner) &&
    !isForeignOwner(holder.owner) &&
    getSinceRenewalMsIfOverdue(holder) === undefined
  )
}
