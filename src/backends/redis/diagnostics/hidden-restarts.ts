/** Tells `holdfast doctor` what keeps a client from noticing a restart or a promotion. */

import type { ConnectionManager } from '../../../backend-kit/connection/connection-manager.ts'
import { warningDiagnostic } from '../../../backend-kit/diagnostics.ts'
import type { Diagnostic } from '../../../contract.ts'
import { getErrorMessage } from '../../../errors/error-info.ts'
import type { Connection } from '../drivers/connection.ts'
import { toRedisBackendError } from '../errors.ts'
import { getField, Shard } from '../topology/server-info.ts'

const RISK = 'so a restart or a failover can cause two holders'
const USE_FENCING = 'protect your data with fencing tokens'

/** @param isProxy - Whether the endpoint refuses a bare `INFO`, although the user may run it. */
export async function checkHiddenRestarts(
  server: ConnectionManager<Connection>,
  namespace: string,
  isProxy: boolean,
): Promise<Diagnostic[]> {
  const message = await server
    .use((connection) => new Shard(connection, `${namespace}{diagnose:}`, namespace).readInfo())
    .then(
      (info) => {
        if (getField(info, 'run_id') === undefined)
          return `this server hides its restarts (INFO omits run_id), ${RISK}; ${USE_FENCING}`
        if (info.markerError !== undefined)
          return `clients cannot tell each other of a restart (${info.markerError}), ${RISK}; allow scripts to access ${namespace}server:*, or ${USE_FENCING}`
        if (!isProxy) return undefined
        return `a proxy can hide that a server behind it has changed, ${RISK}; connect directly, or ${USE_FENCING}`
      },
      (cause: unknown) =>
        toRedisBackendError(cause).code === 'PERMISSION_DENIED'
          ? `this user cannot see restarts, ${RISK}; grant this user +info +time`
          : `this server hides its restarts (${getErrorMessage(cause)}), ${RISK}; ${USE_FENCING}`,
    )
  return message === undefined ? [] : [warningDiagnostic('restarts', message)]
}
