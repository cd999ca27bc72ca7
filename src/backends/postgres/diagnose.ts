/** Checks a PostgreSQL server for settings that weaken the locking guarantees. */

import {
  warningDiagnostic,
  errorDiagnostic,
  diagnoseLatency,
  namespaceDiagnostic,
  okDiagnostic,
} from '../../backend-kit/diagnostics.ts'
import { diagnoseWithTrialLock } from '../../backend-kit/trial-lock.ts'
import type { Backend, Diagnostic } from '../../contract.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import type { ResultRow } from './client.ts'
import { diagnoseStandbys, WAL_RECEIVERS_SQL, type WalReceiver } from './diagnose-standbys.ts'
import { READ_ONLY_ADVICE, UTF8_DATABASE_ADVICE } from './errors.ts'
import { formatEntryFunctions } from './install.ts'
import { ISOLATION_ADVICE } from './isolation.ts'
import type { Notifications } from './notifications.ts'
import { TIMELINE_FUNCTIONS } from './promotion-detector.ts'

const buildSettingsSql = (
  schemaName: string,
): string => `SELECT split_part(version(), ' on ', 1) AS version,
  current_database() AS database, current_setting('server_encoding') AS encoding,
  current_setting('fsync') AS fsync, current_setting('full_page_writes') AS pages,
  pg_is_in_recovery()::text AS standby,
  ${WAL_RECEIVERS_SQL} AS receivers,
  current_setting('synchronous_standby_names') AS synchronous,
  current_setting('default_transaction_isolation') AS isolation,
  current_setting('transaction_read_only') AS readonly,
  (SELECT bool_or(has_function_privilege('public', pg_proc.oid, 'EXECUTE'))
    FROM pg_proc JOIN pg_namespace ON pg_namespace.oid = pronamespace
    WHERE nspname = '${schemaName}' AND proname ~ '^(holdfast_)?command_1$')::text AS is_public`

const HIDDEN_TIMELINE_MESSAGE =
  'this role cannot read the timeline, so no lock delay follows a failover, and one that loses commits can cause two holders; ' +
  `run \`GRANT EXECUTE ON FUNCTION ${TIMELINE_FUNCTIONS} TO role_name\`. ` +
  'If the server does not support these functions, as Aurora, use fencing tokens'

interface SessionChecks {
  readonly lowerIsolationLevel: () => Promise<boolean>
  readonly canReadTimeline: () => Promise<boolean>
}

export async function diagnose(
  backend: Backend,
  query: (sql: string) => Promise<readonly ResultRow[]>,
  notifications: Notifications,
  { server, schemaName }: { readonly server: string; readonly schemaName: string },
  { lowerIsolationLevel, canReadTimeline }: SessionChecks,
): Promise<readonly Diagnostic[]> {
  const startedAt = realRuntime.monotonicMs()
  const [row = {}] = await query(buildSettingsSql(schemaName))
  const latencyMs = realRuntime.monotonicMs() - startedAt
  const { version, encoding, fsync, pages, standby, receivers, synchronous, isolation, readonly } =
    row as Readonly<Record<string, string>>
  const diagnostics = [
    okDiagnostic('version', version!),
    namespaceDiagnostic(
      `the schema "${schemaName}" in the database "${String(row['database'])}" of ${server}`,
    ),
    diagnoseLatency(latencyMs),
  ]
  if (standby === 'true' || readonly === 'on')
    return [
      ...diagnostics,
      errorDiagnostic(
        'standby',
        `this server is a standby, or read-only for this user; ${READ_ONLY_ADVICE}`,
      ),
    ]
  if (encoding !== 'UTF8')
    diagnostics.push(
      errorDiagnostic(
        'encoding',
        `the database encoding is ${encoding}; lock names need UTF8, so ${UTF8_DATABASE_ADVICE}`,
      ),
    )
  // PGlite runs in the same process as all its clients, so durability does not matter.
  if (version!.includes('PGlite')) return [...diagnostics, await diagnoseWithTrialLock(backend)]
  if (fsync === 'off' || pages === 'off')
    diagnostics.push(
      errorDiagnostic(
        'disk',
        'fsync or full_page_writes is off, so a lock can be granted twice after a crash; set both to on, and reload the configuration',
      ),
    )
  if (row['is_public'] === 'true')
    diagnostics.push(
      warningDiagnostic(
        'grants',
        'every role that can see the schema may take and end locks, as after a restore with --no-acl; ' +
          `grant the functions to the roles that need them, and then run \`REVOKE EXECUTE ON FUNCTION ${formatEntryFunctions(schemaName)} FROM PUBLIC\``,
      ),
    )
  const usesOneSnapshot = isolation === 'repeatable read' || isolation === 'serializable'
  if (usesOneSnapshot && !(await lowerIsolationLevel()))
    diagnostics.push(
      warningDiagnostic(
        'isolation',
        `default_transaction_isolation is ${isolation}, so concurrent calls fail, are retried, and fill the server's log; ${ISOLATION_ADVICE}`,
      ),
    )
  if (!(await canReadTimeline()))
    diagnostics.push(warningDiagnostic('failover', HIDDEN_TIMELINE_MESSAGE))
  const replication = diagnoseStandbys(synchronous!, JSON.parse(receivers!) as WalReceiver[])
  if (replication) diagnostics.push(replication)
  // The trial lock would wait for the standby, and time out.
  if (replication?.severity === 'error') return diagnostics
  const permissions = await diagnoseWithTrialLock(backend)
  const message =
    'notifications do not arrive, so waiters poll every 50 ms; if the URL points to a pooler, connect directly to the database'
  const lacksNotifications =
    permissions.check === 'messages' ||
    (notifications.isUnavailable && permissions.severity !== 'error')
  diagnostics.push(lacksNotifications ? warningDiagnostic('messages', message) : permissions)
  return diagnostics
}
