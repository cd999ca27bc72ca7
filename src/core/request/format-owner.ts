/** Describes the owner of a request, and the state of its lease, in messages for people. */

import type { BackendPolicy } from '../../contract.ts'
import { stripControlChars } from '../../util/escape.ts'
import { formatElapsed, MAX_LABEL_LENGTH } from '../../util/format.ts'
import {
  getSinceRenewalMsIfOverdue,
  type HolderRenewalInfo,
  isDetachedOwner,
  isForeignOwner,
  type OwnerInfo,
} from './owner-info.ts'

/** Longer labels are truncated in the description of an owner. */
const MAX_SHOWN_LABEL_LENGTH = 60

/**
 * Formats an owner as `web-2 pid 4121 (nightly report)`, or with the user name if it has no label.
 * The format is the same everywhere, so that operators can search logs for it. Control characters
 * are removed, because the values are untrusted and are printed to terminals.
 */
export function formatOwner(owner: Partial<OwnerInfo>): string | undefined {
  const pid = toSafeString(owner.pid)
  const hostAndPid = [toSafeString(owner.host), pid && `pid ${pid}`].filter(Boolean).join(' ')
  const label = toSafeString(owner.label) || toSafeString(owner.user)
  const shownLabel =
    label.length > MAX_SHOWN_LABEL_LENGTH ? `${label.slice(0, MAX_SHOWN_LABEL_LENGTH)}…` : label
  if (!hostAndPid) return shownLabel || undefined
  return shownLabel ? `${hostAndPid} (${shownLabel})` : hostAndPid
}

/** Formats an owner like {@link formatOwner}, or says that it is unknown. */
export function describeOwner(owner: Partial<OwnerInfo>): string {
  return formatOwner(owner) ?? 'an unknown client'
}

/**
 * Returns the possible reasons why a holder has stopped renewing. A holder with `renewalTtlMs` in
 * its metadata cannot have crashed: that field is only set with a backend that detects process
 * exit.
 */
function explainMissedRenewal({ renewalTtlMs }: HolderRenewalInfo['owner']): string {
  return renewalTtlMs === undefined ? 'crashed, paused or partitioned' : 'busy or stopped'
}

/**
 * Describes an overdue holder, as in `has not renewed for 2m 10s: busy or stopped`. Returns
 * `undefined` if it has not missed a renewal.
 */
export function describeOverdueHolder(holder: HolderRenewalInfo): string | undefined {
  const sinceRenewalMs = getSinceRenewalMsIfOverdue(holder)
  return sinceRenewalMs === undefined
    ? undefined
    : `has not renewed for ${formatElapsed(sinceRenewalMs)}: ${explainMissedRenewal(holder.owner)}`
}

/**
 * Tells a blocked caller when the holder's lease expires, if that is useful to know.
 *
 * @param remaining - The formatted time until the expiry.
 */
export function formatExpiryHint(
  holder: Partial<OwnerInfo>,
  remaining: string,
  { detectsProcessExit }: Pick<BackendPolicy, 'detectsProcessExit'>,
): string | undefined {
  if (isDetachedOwner(holder))
    return `Its lease is detached, and expires in ${remaining} unless it is renewed or released.`
  // The lock of a crashed holder would already be free. A foreign key may never expire.
  if (detectsProcessExit || isForeignOwner(holder)) return undefined
  return `Its lease expires in ${remaining} unless it is renewed.`
}

/** Converts an untrusted metadata value to a printable string of bounded length. */
export function toSafeString(value: unknown): string {
  return typeof value === 'string' || typeof value === 'number'
    ? stripControlChars(String(value).slice(0, MAX_LABEL_LENGTH))
    : ''
}
