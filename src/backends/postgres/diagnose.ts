/** Reports the state of a database, and what that means for the guarantees. */
import type { Backend, Diagnostic } from '../../contract.ts'
import { advice, error, latency, ok, rights } from '../shared/diagnostics.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import type { ResultRow } from './client.ts'
import type { Notifications } from './notifications.ts'

const SETTINGS = `SELECT split_part(version(), ' on ', 1) AS version, current_setting('server_encoding') AS encoding,
  current_setting('fsync') AS fsync, current_setting('full_page_writes') AS pages, pg_is_in_recovery()::text AS standby,
  (SELECT count(*) FROM pg_stat_replication)::text AS standbys, current_setting('synchronous_standby_names') AS synchronous,
  current_setting('transaction_read_only') AS readonly`

export async function diagnose(
  backend: Backend,
  query: (text: string) => Promise<readonly ResultRow[]>,
  notifications: Notifications,
): Promise<readonly Diagnostic[]> {
  const startedAt = realRuntime.monotonicMs()
  const [row = {}] = await query(SETTINGS)
  const tookMs = realRuntime.monotonicMs() - startedAt
  const { version, encoding, fsync, pages, standby, standbys, synchronous, readonly } =
    row as Readonly<Record<string, string>>
  const findings = [ok('version', version!), latency(tookMs)]
  if (standby === 'true' || readonly === 'on')
    return [
      ...findings,
      error(
        'standby',
        'this server is a standby, or read-only for this user; give the address of the primary',
      ),
    ]
  if (encoding !== 'UTF8')
    findings.push(error('encoding', `the database is in ${encoding}; names of locks need UTF8`))
  // The database ends with this process, and so do all its users.
  if (version!.includes('PGlite')) return [...findings, await rights(backend)]
  if (fsync === 'off' || pages === 'off')
    findings.push(
      error(
        'disk',
        'fsync or full_page_writes is off, so after a crash two can hold one lock; set both to on',
      ),
    )
  if (standbys !== '0' && synchronous === '')
    findings.push(
      advice(
        'failover',
        'no standby is synchronous, so a failover can lose the newest locks; set synchronous_standby_names',
      ),
    )
  const right = await rights(backend)
  const text =
    'no notifications come through the pooler, so waiters ask every 50 ms; give the address of the database itself'
  const lacksNotifications =
    right.check === 'messages' || (notifications.isDeaf && right.severity !== 'error')
  findings.push(lacksNotifications ? advice('messages', text) : right)
  return findings
}
