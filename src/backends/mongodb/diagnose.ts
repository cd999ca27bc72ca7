/** Checks whether the locks on a MongoDB deployment survive the failure of a server. */

import {
  warningDiagnostic,
  namespaceDiagnostic,
  okDiagnostic,
} from '../../backend-kit/diagnostics.ts'
import type { Diagnostic } from '../../contract.ts'

/** The fields of the `hello` reply that describe the deployment. */
export interface Topology {
  /** `'isdbgrid'` if the server is a mongos router of a sharded cluster. */
  readonly msg?: string
  readonly setName?: string
}

const SINGLE_SERVER_MESSAGE =
  'this is a single server; its locks are lost if it fails. Use a replica set'

/** @param namespace - Describes the collection, its database and the servers. */
export function diagnose(namespace: string, { msg, setName }: Topology): Diagnostic[] {
  const collection = namespaceDiagnostic(namespace)
  if (msg === 'isdbgrid')
    return [collection, okDiagnostic('cluster', 'sharded; each lock is on one shard')]
  if (setName === undefined)
    return [collection, warningDiagnostic('failover', SINGLE_SERVER_MESSAGE)]
  return [collection, okDiagnostic('replica set', setName)]
}
