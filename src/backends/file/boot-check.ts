/**
 * Decides whether a segment belongs to this boot. If not, it is either left over from an earlier
 * one, or in use by processes whose clock differs from this one's.
 */

import { BackendError, type BackendErrorCode } from '../../errors/errors.ts'
import type { ClockReading } from '../../queue/expiry.ts'
import { NO_BOOT_ID } from '../../runtime/platform.ts'
import type { ClockIdentity, FileClock } from './clock.ts'
import type { Replica } from './replica.ts'

/** A segment that has just been opened. */
export interface SegmentUnderCheck {
  readonly number: number
  /** The clock of the process that created the segment. */
  readonly header: ClockIdentity
  /** Whether the segment was found to have no users. */
  readonly isAbandoned: boolean
  /** Replays the whole segment into a new replica. */
  replay(): Replica
  /** Closes the segment, and returns the error to throw. */
  closeWithError(code: BackendErrorCode, message: string): BackendError
}

/**
 * Refuses a segment whose leases were last written before this boot began, by the wall clock. A
 * step of that clock looks the same, so the caller must prove that their owners are gone.
 */
export class UnconfirmedRebootError extends BackendError {
  readonly segmentNumber: number
  /** Private, so that a logger does not print the store's state with the error. */
  readonly #replica: Replica

  constructor({ code, message }: BackendError, segmentNumber: number, replica: Replica) {
    super(code, message)
    this.segmentNumber = segmentNumber
    this.#replica = replica
  }

  /** The segment's state, without its expired entries. */
  get replica(): Replica {
    return this.#replica
  }
}

/** Whether a segment was written in this boot and this time namespace. */
export function isUnderOurClock(segment: SegmentUnderCheck, clock: FileClock): boolean {
  const { header } = segment
  const { boot, namespace } = clock.identity
  const isBootUnknown = header.boot === NO_BOOT_ID || boot === NO_BOOT_ID
  const isOurBoot = isBootUnknown ? !hasClockGoneBack(segment, clock) : header.boot === boot
  return header.namespace === namespace && isOurBoot
}

/**
 * Checks that a segment written under a different clock is no longer in use.
 *
 * @returns The time of the segment's last line.
 * @throws `INVALID_CONFIG` if a process that uses the segment may still be alive.
 */
export function assertNotInUseUnderOtherClock(
  segment: SegmentUnderCheck,
  clock: FileClock,
): ClockReading {
  const { header } = segment
  const { boot, namespace } = clock.identity
  const last = segment.replay()
  const now = clock.now()
  const isOurNamespace = header.namespace === namespace
  // Only a monotonic clock that has gone backwards proves a reboot, and thus that the segment's
  // users are dead. A different boot ID does not, because a container may have its own.
  if (isOurNamespace && now.monotonicMs < last.now.monotonicMs) return last.now
  // No reboot is evident, so any queue entry may belong to a live process with another clock: one
  // in another time namespace, or across Windows and WSL, which can share a directory.
  if (header.boot === boot || header.boot === NO_BOOT_ID || boot === NO_BOOT_ID) {
    if (last.table.entryCount === 0) return last.now
    throw segment.closeWithError(
      'INVALID_CONFIG',
      'is in use by processes with a different clock (a container with its own time namespace, or another operating system); use a separate directory for each',
    )
  }
  // The boot IDs differ, but the holders may be alive in a container, so the segment is in use
  // until their leases expire. If their monotonic clock differs from this process's, estimate the
  // elapsed time from the wall clock.
  const elapsedMs = Math.max(0, now.wallMs - last.now.wallMs)
  const estimatedNow = { monotonicMs: last.now.monotonicMs + elapsedMs, wallMs: now.wallMs }
  if (!last.pruneAndCheckInUse(isOurNamespace ? now : estimatedNow)) return last.now
  // After a short boot, the new uptime may already exceed the old one.
  const uptimeMs = Math.max(now.monotonicMs, clock.readUptimeMs?.() ?? 0)
  const predatesBoot = isOurNamespace && elapsedMs > uptimeMs
  if (predatesBoot && segment.isAbandoned) return last.now
  const refusal = segment.closeWithError(
    'INVALID_CONFIG',
    'is in use by processes with a different boot id, probably in a container; use a separate directory for each',
  )
  throw predatesBoot ? new UnconfirmedRebootError(refusal, segment.number, last) : refusal
}

/**
 * Whether the monotonic clock is behind the segment's last timestamp. The clock is read after the
 * segment, because other processes may still be appending.
 */
function hasClockGoneBack(segment: SegmentUnderCheck, clock: FileClock): boolean {
  const last = segment.replay()
  return last.now.monotonicMs > clock.now().monotonicMs
}
