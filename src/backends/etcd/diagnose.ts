/** Checks the connected etcd member for conditions that weaken the locking guarantees. */

import {
  warningDiagnostic,
  errorDiagnostic,
  diagnoseLatency,
  namespaceDiagnostic,
  okDiagnostic,
} from '../../backend-kit/diagnostics.ts'
import { diagnoseWithTrialLock } from '../../backend-kit/trial-lock.ts'
import type { Backend, Diagnostic } from '../../contract.ts'
import { BackendError } from '../../errors/errors.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import type { EtcdClient } from './grpc/client.ts'
import { MixedClustersError } from './grpc/cluster-id.ts'
import { ROOT_ADVICE, STORE_FULL_ADVICE, hasGrpcStatus, isLeaderMissing } from './grpc/errors.ts'
import type { RpcResponse } from './grpc/rpc.ts'
import { getPrefixRange, type KeyLayout } from './queue/keys.ts'

/**
 * The first patch release without known lock-related bugs, by minor version of etcd 3. Older
 * releases can issue smaller fencing tokens after a crash (etcd-io/etcd#17864), and can report a
 * lost lock too late, in a reply or a watch event (#15247, #18089, #20418, #20813).
 */
const MIN_SAFE_PATCH_BY_MINOR: Readonly<Record<number, number>> = { 4: 42, 5: 28, 6: 9 }

/** A cluster that has never been compacted gets a warning from this revision on. */
const MAX_REVISIONS_WITHOUT_COMPACTION = 10_000
/** A cluster that is compacted gets a warning if it still keeps this many revisions. */
const MAX_KEPT_REVISIONS = 1_000_000
/** The advised compaction spares this many revisions, from which lagging watches can resume. */
const SPARED_REVISIONS = 5000

const HIDDEN_VERSION_MESSAGE =
  'this server shows its version and alarms only to root, as 3.6.0 to 3.6.11 do, and those before 3.6.9 have known bugs that affect locks; check `etcd --version`, or upgrade to 3.6.12 or later'

const NO_LEADER_MESSAGE =
  'this member has no Raft leader, so it cannot grant or renew locks; find the failed members with `etcdctl endpoint status` and the --endpoints of all members, and restore a quorum'

export async function diagnose(
  client: EtcdClient,
  layout: KeyLayout,
  backend: Backend,
): Promise<readonly Diagnostic[]> {
  const noLeader = errorDiagnostic('leader availability', NO_LEADER_MESSAGE)
  let status: RpcResponse<'Status'> | undefined
  let silentUrls: readonly string[]
  // Like the status, an empty transaction is answered by the member alone, and has the revision.
  const ping = () => (status ? client.call('Status', {}) : client.call('Txn', {}))
  try {
    // Warm up, so that the latency measurement excludes connection setup.
    status = await readStatus(client)
    if (!status) await ping()
    silentUrls = (await client.diagnoseMembers()).silentUrls
  } catch (cause) {
    if (cause instanceof MixedClustersError) return [errorDiagnostic('setup', cause.message)]
    // A login needs a leader, and so does the transaction.
    if (isLeaderMissing(cause)) return [noLeader]
    throw cause
  }
  const sentAt = realRuntime.monotonicMs()
  const { header } = await ping()
  const memberDiagnostics = [
    diagnoseLatency(realRuntime.monotonicMs() - sentAt),
    status ? checkVersion(status.version) : warningDiagnostic('version', HIDDEN_VERSION_MESSAGE),
  ]
  // The other checks would wait for a leader, and time out.
  if (status?.leader === 0n) return [...memberDiagnostics, noLeader]
  const alarms = status?.errors ?? []
  const missingPermissions = await checkPrefixPermissions(client, layout.customPrefixes)
  const trial = await diagnoseWithTrialLock(backend)
  return [
    ...memberDiagnostics,
    namespaceDiagnostic(`${layout.describePrefixes()} of ${client.endpointUrls.join(', ')}`),
    okDiagnostic('leader', 'this member has a leader'),
    ...silentUrls.map((url) =>
      warningDiagnostic(
        'members',
        `${url} is down or has no leader, so it is unknown whether it belongs to this cluster; check again when it is back`,
      ),
    ),
    ...alarms.map((alarm) => errorDiagnostic('alarm', `${alarm}${formatAlarmAdvice(alarm)}`)),
    ...(await checkCompaction(client, layout, header?.revision ?? 0)),
    ...missingPermissions,
    ...(missingPermissions.length > 0 && trial.severity === 'ok' ? [] : [trial]),
  ]
}

/** See `Backend.checkWritable`. The read that precedes it fails if there is no leader. */
export async function checkWritable(client: EtcdClient): Promise<void> {
  const [alarm] = (await readStatus(client))?.errors ?? []
  if (alarm === undefined) return
  const code = alarm.includes('NOSPACE') ? 'STORE_FULL' : 'UNAVAILABLE'
  throw new BackendError(code, `etcd: ${alarm.trim()}${formatAlarmAdvice(alarm)}`)
}

/** Returns `undefined` if only root may read the status. The trial lock then finds an alarm. */
async function readStatus(client: EtcdClient): Promise<RpcResponse<'Status'> | undefined> {
  try {
    return await client.call('Status', {})
  } catch (error) {
    if (hasGrpcStatus(error, 'permissionDenied')) return undefined
    throw error
  }
}

/** etcd does not report its compaction settings, so check whether an old revision is readable. */
async function checkCompaction(
  client: EtcdClient,
  layout: KeyLayout,
  revision: number,
): Promise<Diagnostic[]> {
  if (revision < MAX_REVISIONS_WITHOUT_COMPACTION)
    return [okDiagnostic('compaction', `the history is short (revision ${revision})`)]
  const oldRevision = Math.max(1, revision - MAX_KEPT_REVISIONS)
  try {
    await client.call('Range', {
      key: Buffer.from(layout.keySpace.privateQueuePrefix),
      revision: oldRevision,
    })
  } catch (error) {
    const isCompacted = hasGrpcStatus(error, 'outOfRange')
    // The trial lock reports any other error, such as a missing permission.
    return isCompacted ? [okDiagnostic('compaction', 'old revisions are compacted')] : []
  }
  const problem =
    oldRevision === 1
      ? `none of the ${revision} revisions has been compacted`
      : `more than ${MAX_KEPT_REVISIONS} revisions are kept`
  return [
    warningDiagnostic(
      'compaction',
      `${problem}, so deleted keys slow down locks and fill the store; unless another application needs the history of its keys, run \`etcdctl compact ${revision - SPARED_REVISIONS}\`, and start etcd with --auto-compaction-retention=1h, or a shorter time. ${ROOT_ADVICE}`,
    ),
  ]
}

/** The trial lock uses holdfast's own prefix, so check the access to the others separately. */
async function checkPrefixPermissions(
  client: EtcdClient,
  prefixes: readonly string[],
): Promise<Diagnostic[]> {
  const diagnostics: Diagnostic[] = []
  for (const prefix of prefixes) {
    const range = getPrefixRange(prefix)
    try {
      // etcd checks the permissions for both branches. Without a condition, only the first runs.
      await client.call('Txn', {
        success: [{ requestRange: { ...range, countOnly: true } }],
        failure: [{ requestPut: { key: Buffer.from(`${prefix}doctor/`) } }],
      })
    } catch (error) {
      // The trial lock reports any other error.
      if (!hasGrpcStatus(error, 'permissionDenied')) continue
      const advice = `etcdctl role grant-permission ROLE readwrite ${prefix} --prefix`
      diagnostics.push(
        errorDiagnostic(
          'permissions',
          `this user cannot write to all of ${prefix}; as root, run: ${advice}`,
        ),
      )
    }
  }
  return diagnostics
}

export function checkVersion(version: string): Diagnostic {
  const [major = 0, minor = 0, patch = 0] = version.split(/[.-]/).map(Number)
  if (major < 3 || (major === 3 && minor < 4))
    return errorDiagnostic(
      'version',
      `version ${version} is too old; upgrade to 3.4.${MIN_SAFE_PATCH_BY_MINOR[4]} or later`,
    )
  const safePatch = MIN_SAFE_PATCH_BY_MINOR[minor]
  return major > 3 || safePatch === undefined || patch >= safePatch
    ? okDiagnostic('version', `version ${version}`)
    : warningDiagnostic(
        'version',
        `version ${version} has known bugs that affect locks; upgrade to 3.${minor}.${safePatch} or later`,
      )
}

function formatAlarmAdvice(alarm: string): string {
  if (alarm.includes('NOSPACE'))
    return `: the store is full, so no new lock is granted; ${STORE_FULL_ADVICE}`
  return alarm.includes('CORRUPT')
    ? ': the members have inconsistent data; do not use this cluster until it is repaired'
    : ''
}
