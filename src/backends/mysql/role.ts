/** What a read says about whether, and how, its server may be written to. */

import type { ServerRow } from './statements.ts'

/**
 * How long writes rely on the `read_only` status that the last read returned. This bounds how long
 * a client can keep writing to a demoted primary during a switchover.
 */
export const REPLICATION_ROLE_TTL_MS = 1000

/** The server's replication role, as reported by the last read. */
export interface ReplicationRole {
  readonly isReadOnly: boolean
  readonly isSemiSyncMariadb: boolean
  /** Whether replicas replay statements, and would evaluate their conditions again. */
  readonly logsStatements: boolean
  /** The monotonic time until which a write may rely on this role without a new read. */
  readonly trustedUntil: number
}

/** The role before the first read. */
export const UNKNOWN_ROLE: ReplicationRole = {
  isReadOnly: false,
  isSemiSyncMariadb: false,
  logsStatements: false,
  trustedUntil: -Infinity,
}

/** @param sentAt - The monotonic time at which the read was sent. */
export function toReplicationRole(row: ServerRow, sentAt: number): ReplicationRole {
  const logsStatements = Number(row.logsStatements) === 1
  return {
    isReadOnly: isReadOnly(row),
    isSemiSyncMariadb: Number(row.semiSync) === 1,
    logsStatements,
    // With statement-based replication, require a read before every write. A write that skips the
    // read carries a deadline, which a replica would check again by its own clock.
    trustedUntil: logsStatements ? -Infinity : sentAt + REPLICATION_ROLE_TTL_MS,
  }
}

export function isReadOnly({ readOnly }: ServerRow): boolean {
  return !['0', 'OFF'].includes(String(readOnly))
}
