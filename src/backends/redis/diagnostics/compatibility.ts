/** Detects servers and proxies that speak the Redis protocol but lack something that locks need. */
import type { Diagnostic } from '../../../contract.ts'
import { BackendError } from '../../../errors.ts'
import type { Clocks } from '../../../runtime/runtime.ts'
import type { Log } from '../../../util/log.ts'
import { errorDiagnostic, okDiagnostic, warningDiagnostic } from '../../shared/diagnostics.ts'
import type { Connection, ConnectionEvents, Script } from '../drivers/connection.ts'
import { getHashSlot } from '../queue/keys.ts'

/** Reads `INFO` from a script, because some proxies close the connection on the command itself. */
const READ_INFO_SCRIPT: Script = {
  source: `return { redis.call('INFO', 'server'), redis.call('INFO', 'replication'), redis.call('INFO', 'memory') }`,
}

/** Returns why locks are unsafe on the server that produced this `INFO` output, if they are. */
export function getUnsafeServerReason(info: string): string | undefined {
  if (/^garnet_version:/m.test(info))
    return 'this server is Garnet, whose scripts can grant a lock twice; use Redis or Valkey'
  if (/^role:active-replica\b/m.test(info))
    return (
      'this server is a KeyDB active replica, so its peer can grant the same lock; ' +
      'use a server with a single primary'
    )
  // Only a writable replica is unsafe. A read-only one is accepted: it rejects writes by itself,
  // and may be promoted to primary while a caller waits for a lock.
  if (/^slave_read_only:0/m.test(info))
    return (
      'this server is a writable replica, so its primary can grant the same lock; ' +
      'connect to the primary'
    )
  return undefined
}

/** Checks whether `maxmemory-policy` can evict locks. Returns nothing if `INFO` omits the policy. */
export function checkEviction(info: string): Diagnostic[] {
  const [, policy] = /^maxmemory_policy:(\S+)/m.exec(info) ?? []
  if (policy === undefined) return []
  if (policy === 'noeviction')
    return [okDiagnostic('eviction', 'locks are not evicted when memory is full')]
  // Every key of a lock has a TTL, so the `volatile-*` policies evict locks too.
  const message =
    `maxmemory-policy is ${policy}, so the server can evict a lock when its memory is full; ` +
    'set it to noeviction'
  return [
    /^maxmemory:0\b/m.test(info)
      ? warningDiagnostic('eviction', `${message} before a maxmemory is set`)
      : errorDiagnostic('eviction', message),
  ]
}

/**
 * Reads `INFO`, and rejects a server that could grant a lock twice, such as a writable replica.
 *
 * @param routingKey - Selects the shard behind a proxy. The key is not accessed.
 * @throws BackendError `INVALID_CONFIG` if the server is known to be unsafe for locks
 */
type SafetyCheck = (connection: Connection, routingKey: string) => Promise<void>

/**
 * Creates the safety check of one client. It also warns hourly of a server that can evict locks.
 * That server is not rejected, because it is safe for as long as its memory is not full.
 */
export function createSafetyCheck(log: Log): SafetyCheck {
  return async (connection, routingKey) => {
    // Skip the safety check if INFO fails. Locks do not need the permission to run INFO, and any
    // other failure will recur and be reported with the first lock command.
    const sections = await connection.run(READ_INFO_SCRIPT, [routingKey], []).catch(() => [])
    const info = [sections].flat().join('\n')
    const reason = getUnsafeServerReason(info)
    if (reason !== undefined) throw new BackendError('INVALID_CONFIG', `redis: ${reason}`)
    const [eviction] = checkEviction(info)
    if (eviction?.severity !== 'error') return
    log.warnHourly('EVICTION_POLICY', `redis: a lock can be granted twice: ${eviction.message}`)
  }
}

/**
 * How long a passed safety check is trusted. It bounds how long a primary that was
 * demoted to a writable replica can keep granting locks.
 */
const SAFETY_CHECK_TTL_MS = 1000

interface SafetyCheckOptions {
  readonly assertSafeServer: SafetyCheck
  /** Called to close the connection when a safety check finds the server unsafe for locks. */
  readonly onLost: ConnectionEvents['lost']
}

/**
 * Repeats the safety check on a connection that has just passed it. A primary with
 * `replica-read-only no` keeps its connections when it is demoted, and reports no error.
 *
 * The check is pipelined in front of a script, so it costs no round trip and needs no timer.
 */
export function withPeriodicSafetyCheck(
  connection: Connection,
  clocks: Clocks,
  options: SafetyCheckOptions,
): Connection {
  let nextCheckAt = clocks.monotonicMs() + SAFETY_CHECK_TTL_MS
  let pendingCheck: Promise<void> | undefined
  const run: Connection['run'] = (script, keys, args, onSent) => {
    const now = clocks.monotonicMs()
    if (now >= nextCheckAt) {
      nextCheckAt = now + SAFETY_CHECK_TTL_MS
      const check = assertSafeOrDisconnect(connection, keys, options).then(() => {
        if (pendingCheck === check) pendingCheck = undefined
      })
      pendingCheck = check
    }
    const reply = connection.run(script, keys, args, onSent)
    return pendingCheck ? awaitCheckAndReply(pendingCheck, reply) : reply
  }
  return { ...connection, run }
}

/**
 * Pipelines the safety check in front of each script for a cluster node, until that node has passed
 * it. A check at connection time could reach an unresponsive node, and stall all other slots. One
 * check for each node suffices, because a demoted cluster node redirects writes.
 */
export function withNodeSafetyCheck(
  connection: Connection,
  options: SafetyCheckOptions,
): Connection {
  const checkedAddresses = new Set<string | undefined>()
  const run: Connection['run'] = (script, keys, args, onSent) => {
    const address = connection.getSlotOwner?.(getHashSlot(keys[0] ?? ''))
    if (checkedAddresses.has(address)) return connection.run(script, keys, args, onSent)
    const check = assertSafeOrDisconnect(connection, keys, options)
    // A failed `INFO` passes the check, so it counts only if the node has also run the script.
    return awaitCheckAndReply(check, connection.run(script, keys, args, onSent)).then((result) => {
      checkedAddresses.add(address)
      return result
    })
  }
  return { ...connection, run }
}

function assertSafeOrDisconnect(
  connection: Connection,
  [key = '']: readonly string[],
  { assertSafeServer, onLost }: SafetyCheckOptions,
): Promise<void> {
  return assertSafeServer(connection, key).catch((error: BackendError) => {
    onLost(error)
    throw error
  })
}

async function awaitCheckAndReply(check: Promise<void>, reply: Promise<unknown>): Promise<unknown> {
  const [, result] = await Promise.all([check, reply])
  return result
}
