/** Checks a Redis server's configuration for settings that weaken the locking guarantees. */

import type { ConnectionManager } from '../../../backend-kit/connection/connection-manager.ts'
import {
  warningDiagnostic,
  errorDiagnostic,
  diagnoseLatency,
  namespaceDiagnostic,
  okDiagnostic,
} from '../../../backend-kit/diagnostics.ts'
import { diagnoseWithTrialLock } from '../../../backend-kit/trial-lock.ts'
import type { Backend, Diagnostic } from '../../../contract.ts'
import { getErrorMessage } from '../../../errors/error-info.ts'
import { realRuntime } from '../../../runtime/runtime.ts'
import type { Connection } from '../drivers/connection.ts'
import { toRedisBackendError } from '../errors.ts'
import type { KeyBuilder } from '../queue/keys.ts'
import { getUnsafeServerReason } from './compatibility.ts'
import { checkEviction } from './eviction.ts'
import { checkHiddenRestarts } from './hidden-restarts.ts'

/** The fields of one reply to INFO. */
type InfoFields = ReadonlyMap<string, string>

/** With more clock skew than this, fencing tokens can decrease after a failover. */
const MAX_CLOCK_SKEW_MS = 1000

/**
 * Redis-compatible servers that holdfast is not tested with, by the INFO field that identifies
 * them.
 */
const UNTESTED_SERVERS = {
  dragonfly_version: 'Dragonfly',
  kvrocks_version: 'Kvrocks',
  mvcc_depth: 'KeyDB',
}

/** The settings besides eviction that mutual exclusion depends on, by their field in INFO. */
const SAFE_SETTINGS = {
  aof_enabled: 'appendonly yes',
  connected_slaves: 'replicas in the URL, if a replica can be promoted',
}

/** What the lock delay leaves of the risk of asynchronous replication. */
const FAILOVER_RISK =
  'a failover can lose a lock, and grant it again while its holder cannot reach the new primary'

/** The client's settings that the verdicts depend on. */
interface ClientConfig {
  readonly allowEviction: boolean
  /** The number of replicas that must acknowledge each grant. */
  readonly replicas: number
  /** Whether the client is one for a cluster, which refuses the option `replicas`. */
  readonly isCluster: boolean
}

export async function diagnose(
  server: ConnectionManager<Connection>,
  backend: Backend,
  config: ClientConfig & Pick<KeyBuilder, 'namespace'> & { readonly database: number },
): Promise<Diagnostic[]> {
  let diagnostics: Diagnostic[]
  let isProxy = false
  let namespace = `the key prefix "${config.namespace}" in database ${config.database}`
  try {
    const connection = await server.getOrConnect()
    namespace += ` of ${connection.getAddresses?.().toSorted().join(', ')}`
    diagnostics = [...(await checkSettings(connection, config)), ...(await checkTiming(connection))]
  } catch (cause) {
    const { code, message } = toRedisBackendError(cause)
    // Locks work without INFO, which a user may not be permitted to run. Some proxies close the
    // connection when they receive it.
    if (code === 'UNAVAILABLE' && !(await isReachable(backend)))
      return [errorDiagnostic('availability', message)]
    isProxy = code !== 'PERMISSION_DENIED'
    const advice = isProxy
      ? 'if this is a proxy, run doctor against each server behind it'
      : 'grant this user +info +time'
    const failover = config.isCluster
      ? ''
      : ' and, if a replica can be promoted, replicas in the URL'
    diagnostics = [
      warningDiagnostic(
        'settings',
        `the server settings could not be checked (${getErrorMessage(cause)}). A lock can be ` +
          `granted twice without maxmemory-policy noeviction, appendonly yes${failover}. ` +
          `Check those by hand, or ${advice}`,
      ),
    ]
  }
  diagnostics.push(namespaceDiagnostic(namespace))
  const probeResult = await diagnoseWithTrialLock(backend)
  // A failed lock, as with a wrong password, also explains why the settings are unreadable.
  if (probeResult.severity === 'error')
    return [...diagnostics.filter(({ check }) => check !== 'settings'), probeResult]
  diagnostics.push(...(await checkHiddenRestarts(server, config.namespace, isProxy)))
  if (probeResult.check !== 'messages') return [...diagnostics, probeResult]
  return [
    ...diagnostics,
    warningDiagnostic(
      'messages',
      `${probeResult.message}, or the user may lack the channel permission: &${config.namespace}*`,
    ),
  ]
}

async function isReachable(backend: Backend): Promise<boolean> {
  const [result] = await Promise.allSettled(backend.execute([{ op: 'inspect', name: 'diagnose:' }]))
  return result?.status === 'fulfilled'
}

async function checkSettings(connection: Connection, config: ClientConfig): Promise<Diagnostic[]> {
  const addresses = connection.getAddresses?.()
  const infos = (await connection.sendToPrimaries('INFO')) as string[]
  return infos.flatMap((info, index) => {
    const unsafeSetup = getUnsafeServerReason(info)
    if (unsafeSetup !== undefined) return [errorDiagnostic('setup', unsafeSetup)]
    const fields = parseInfo(info)
    return [
      checkVersion(fields),
      checkEviction(info, { address: addresses?.[index], allowEviction: config.allowEviction }),
      ...checkPersistence(fields),
      ...checkMissingFields(fields),
      ...(fields.has('connected_slaves') ? [checkReplication(fields, config)] : []),
    ]
  })
}

function checkMissingFields(fields: InfoFields): Diagnostic[] {
  return Object.entries(SAFE_SETTINGS)
    .filter(([field]) => !fields.has(field))
    .map(([field, setting]) =>
      warningDiagnostic(
        'settings',
        `INFO omits ${field}. A lock can be granted twice without ${setting}; check that by hand`,
      ),
    )
}

function parseInfo(info: string): InfoFields {
  return new Map(info.split('\r\n').map((line) => line.split(':', 2) as [string, string]))
}

function checkVersion(fields: InfoFields): Diagnostic {
  const [, untestedServer] =
    Object.entries(UNTESTED_SERVERS).find(([field]) => fields.has(field)) ?? []
  if (untestedServer)
    return warningDiagnostic(
      'version',
      `holdfast was not tested with ${untestedServer}; use Redis or Valkey`,
    )
  const valkey = fields.get('valkey_version')
  if (valkey !== undefined) return okDiagnostic('version', `Valkey ${valkey}`)
  const redis = fields.get('redis_version') ?? 'of unknown version'
  return Number.parseInt(redis, 10) < 6
    ? errorDiagnostic('version', `Redis ${redis} is too old; use 6.2 or later`)
    : okDiagnostic('version', `Redis ${redis}`)
}

/** Checks whether AOF persistence is enabled. Returns nothing if INFO omits `aof_enabled`. */
function checkPersistence(fields: InfoFields): Diagnostic[] {
  switch (fields.get('aof_enabled')) {
    case undefined:
      return []
    case '1':
      return [
        okDiagnostic(
          'persistence',
          'appendonly is on; with appendfsync everysec, a power failure can lose the locks of ' +
            'the last two seconds',
        ),
      ]
    default:
      return [
        warningDiagnostic(
          'persistence',
          'appendonly is off: a restart ends all leases, and jobs forget their completed runs. ' +
            'Run `CONFIG SET appendonly yes`, and add that setting ' +
            'to the configuration file',
        ),
      ]
  }
}

function checkReplication(
  fields: InfoFields,
  { replicas: requiredCount, isCluster }: ClientConfig,
): Diagnostic {
  const connectedCount = Number(fields.get('connected_slaves'))
  if (fields.get('role') === 'slave')
    return errorDiagnostic('replication', 'this server is a replica; connect to the primary')
  if (connectedCount < requiredCount)
    return errorDiagnostic(
      'replication',
      `replicas is ${requiredCount}, but there are only ${connectedCount}: ` +
        'no lock can be granted or renewed',
    )
  if (connectedCount === 0)
    return okDiagnostic('replication', 'there are no replicas, so no failover can lose a lock')
  if (isCluster)
    return warningDiagnostic(
      'replication',
      `${FAILOVER_RISK}, which a cluster cannot prevent; protect your data with fencing tokens`,
    )
  // Together with the primary, this many replicas are a majority of the servers.
  const advisedCount = Math.ceil(connectedCount / 2)
  if (requiredCount < advisedCount)
    return warningDiagnostic(
      'replication',
      `${FAILOVER_RISK}; set replicas to ` +
        `${advisedCount}, so that ${describeProtection(advisedCount, connectedCount)}`,
    )
  return okDiagnostic(
    'replication',
    `replicas is ${requiredCount}, so ${describeProtection(requiredCount, connectedCount)}`,
  )
}

/** Describes the benefit and the limits of waiting for at least half of the replicas. */
function describeProtection(requiredCount: number, connectedCount: number): string {
  const costOfAll = 'locks stop while any server is down, even after a failover'
  if (requiredCount === connectedCount) return `every server has each lock. However, ${costOfAll}`
  return (
    'a majority of the servers has each lock. With equal replica-priority, that covers a crash ' +
    'of the primary, but not SENTINEL FAILOVER or a primary that some servers still reach. ' +
    `replicas=${connectedCount} covers those too, but then ${costOfAll}`
  )
}

/** Measures the round-trip time of an open connection, and the clock skew of each primary. */
async function checkTiming(connection: Connection): Promise<Diagnostic[]> {
  const [sentAtWallMs, sentAt] = [realRuntime.wallMs(), realRuntime.monotonicMs()]
  const replies = (await connection.sendToPrimaries('TIME')) as (readonly [string, string])[]
  const roundTripMs = realRuntime.monotonicMs() - sentAt
  const localTimeMs = (sentAtWallMs + realRuntime.wallMs()) / 2
  return [
    diagnoseLatency(roundTripMs),
    ...replies.map((reply) => checkClockSkew(reply, localTimeMs)),
  ]
}

function checkClockSkew(
  [seconds, micros]: readonly [string, string],
  localTimeMs: number,
): Diagnostic {
  const skewMs = Number(seconds) * 1000 + Number(micros) / 1000 - localTimeMs
  const message =
    `the server clock is ${Math.abs(skewMs).toFixed(0)} ms ` +
    `${skewMs < 0 ? 'behind' : 'ahead of'} this machine's`
  return Math.abs(skewMs) > MAX_CLOCK_SKEW_MS
    ? warningDiagnostic(
        'clock',
        `${message}; synchronize the clocks, or fencing tokens can decrease after a failover`,
      )
    : okDiagnostic('clock', message)
}
