/**
 * The releases that a failover could undo. Every lock adds one, and few are ever read. So they are
 * stored by column: objects that survive for seconds would cost the garbage collector microseconds.
 */

import type { ReleaseCommand } from '../../contract.ts'
import { addMs, DISTANT_PAST, type LeaseInstant, msBetween, NEVER } from '../../runtime/instant.ts'

/**
 * The replication lag that is covered. It counts back from the last release, not from the failover,
 * which an idle client may notice much later. Sentinel needs up to two seconds of it.
 */
export const MAX_LAG_MS = 5000
/** Older releases are not replayed, or a server that closes idle connections would never be idle. */
export const MAX_AGE_MS = 60_000
/** Bounds the memory, and the work after a reconnect. */
export const MAX_RELEASES = 10_000

export interface ConfirmedRelease {
  readonly command: ReleaseCommand
  readonly confirmedAt: LeaseInstant
  /** When the request must have expired, even if the release was lost. */
  readonly expiresAt: LeaseInstant
}

class Segment {
  readonly names: string[] = []
  readonly ownerTokens: string[] = []
  readonly fencingTokens: number[] = []
  readonly retentionsMs: number[] = []
  readonly tombstones: boolean[] = []
  readonly confirmedAt: LeaseInstant[] = []
  readonly expiresAt: LeaseInstant[] = []

  read(): ConfirmedRelease[] {
    return this.names.map((name, index) => {
      const fencingToken = this.fencingTokens[index] as number
      const ownerToken = this.ownerTokens[index] as string
      return {
        command: {
          op: 'release',
          ref: { name, ownerToken, ...(fencingToken > 0 && { fencingToken }) },
          retainMs: this.retentionsMs[index] as number,
          tombstone: this.tombstones[index] as boolean,
        },
        confirmedAt: this.confirmedAt[index] as LeaseInstant,
        expiresAt: this.expiresAt[index] as LeaseInstant,
      }
    })
  }
}

export class ReleaseLog {
  /** Replaces `#previous` as soon as it covers the limits by itself. */
  #current = new Segment()
  #previous = new Segment()

  /** When the last release was confirmed. */
  get lastConfirmedAt(): LeaseInstant {
    return this.#current.confirmedAt.at(-1) ?? DISTANT_PAST
  }

  add(
    { ref, retainMs, tombstone }: ReleaseCommand,
    confirmedAt: LeaseInstant,
    expiresAt: LeaseInstant,
  ): void {
    const times = this.#current.confirmedAt
    if (times.length === MAX_RELEASES || msBetween(times[0] ?? NEVER, confirmedAt) > MAX_AGE_MS) {
      this.#previous = this.#current
      this.#current = new Segment()
    }
    const segment = this.#current
    segment.names.push(ref.name)
    segment.ownerTokens.push(ref.ownerToken)
    segment.fencingTokens.push(ref.fencingToken ?? 0)
    segment.retentionsMs.push(retainMs)
    segment.tombstones.push(tombstone === true)
    segment.confirmedAt.push(confirmedAt)
    segment.expiresAt.push(expiresAt)
  }

  /** Returns the releases within `lagMs` of the last one, newest first. */
  read(lagMs: number): ConfirmedRelease[] {
    const oldestAt = addMs(this.lastConfirmedAt, -lagMs)
    return [...this.#previous.read(), ...this.#current.read()]
      .slice(-MAX_RELEASES)
      .filter(({ confirmedAt }) => confirmedAt >= oldestAt)
      .toReversed()
  }
}
