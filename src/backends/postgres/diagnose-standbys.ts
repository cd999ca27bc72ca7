/** Checks whether a primary's commits wait for the right standbys. */

import { errorDiagnostic, warningDiagnostic } from '../../backend-kit/diagnostics.ts'
import type { Diagnostic } from '../../contract.ts'

/** A session that receives the write-ahead log. Only a standby can take over from the primary. */
export interface WalReceiver {
  readonly name: string
  readonly isStandby: boolean
}

/**
 * Lists the {@link WalReceiver}s as JSON, from columns that every role may read. A change feed is
 * connected to a database. A backup tool is not, so only its default name reveals it.
 */
export const WAL_RECEIVERS_SQL = `(SELECT coalesce(json_agg(json_build_object(
    'name', sender.application_name,
    'isStandby', datid IS NULL AND sender.application_name !~ '^(pg_receivewal|pg_basebackup|barman_)'
  ) ORDER BY sender.application_name), '[]')
  FROM pg_stat_replication AS sender JOIN pg_stat_activity USING (pid))::text`

/**
 * The advice has no statement to paste, because only the operator knows which standbys may be
 * promoted, and a wrong name stalls commits.
 *
 * @param setting - `synchronous_standby_names`.
 */
export function diagnoseStandbys(
  setting: string,
  receivers: readonly WalReceiver[],
): Diagnostic | undefined {
  const standbys = receivers.filter(({ isStandby }) => isStandby)
  const advice = `name the standbys that may be promoted in synchronous_standby_names (connected now: ${formatNames(standbys)})`
  if (setting === '') {
    if (standbys.length === 0) return undefined
    return warningDiagnostic(
      'failover',
      'no standby is synchronous, so a failover can lose the newest locks, and their holders must stop within the lock delay. ' +
        'To keep those locks, first set synchronous_commit to local, unless it is off, so that only locks wait for a standby. ' +
        `Then ${advice}. No lock is granted while all of them are down`,
    )
  }
  const names = receivers.map(({ name }) => name)
  if (countMissingStandbys(setting, names) > 0)
    return errorDiagnostic(
      'failover',
      'too few synchronous standbys are connected, so no lock can be granted; start those that synchronous_standby_names lists',
    )
  const others = receivers.filter(({ isStandby }) => !isStandby)
  if (others.length === 0 || !setting.includes('*')) return undefined
  return warningDiagnostic(
    'failover',
    `because of the * in synchronous_standby_names, commits may wait for ${formatNames(others)} instead of a standby, so a failover can lose locks; ` +
      (standbys.length > 0 ? advice : 'if you have no standby, clear that setting'),
  )
}

function formatNames(receivers: readonly WalReceiver[]): string {
  return [...new Set(receivers.map(({ name }) => `"${name}"`))].join(', ')
}

/**
 * Returns how many more standbys a commit needs. Matches the connected standbys by name, because
 * only `pg_monitor` may read their `sync_state`.
 *
 * @param setting - `synchronous_standby_names`, as in `a, b` or `ANY 2 (a, "b c", *)`.
 */
export function countMissingStandbys(setting: string, connected: readonly string[]): number {
  const [, count = '1', list = setting] =
    /^\s*(?:any|first)?\s*(\d+)\s*\((.*)\)\s*$/is.exec(setting) ?? []
  const names = [...list.toLowerCase().matchAll(/"((?:[^"]|"")*)"|[^\s,]+/g)].map(
    ([bare, quoted]) => quoted?.replaceAll('""', '"') ?? bare,
  )
  const candidates = connected.filter(
    (name) => names.includes('*') || names.includes(name.toLowerCase()),
  )
  return Math.max(0, Number(count) - candidates.length)
}
