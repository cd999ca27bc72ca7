/** Refuses new locks on a server that can evict held ones. */

import type { ConnectionManager } from '../../../backend-kit/connection/connection-manager.ts'
import {
  errorDiagnostic,
  okDiagnostic,
  warningDiagnostic,
} from '../../../backend-kit/diagnostics.ts'
import type { Diagnostic } from '../../../contract.ts'
import { BackendError } from '../../../errors/errors.ts'
import type { Connection } from '../drivers/connection.ts'
import { toRedisBackendError } from '../errors.ts'
import { isReplica, type ServerInfo, Shard } from '../topology/server-info.ts'

interface EvictionContext {
  readonly address: string | undefined
  /** The option `allowEviction`. */
  readonly allowEviction: boolean
}

/** Judges the `maxmemory-policy` in the output of `INFO`. An error means that locks are refused. */
export function checkEviction(
  info: string,
  { address, allowEviction }: EvictionContext,
): Diagnostic {
  const server = `the server${address ? ` at ${address}` : ''}`
  const [, policy] = /^maxmemory_policy:(\S+)/m.exec(info) ?? []
  if (policy === undefined)
    return warningDiagnostic(
      'eviction',
      `the maxmemory-policy could not be read, because INFO omits it. Ask your provider whether ${server} ` +
        'evicts keys; if it does, it can grant a lock twice',
    )
  if (policy === 'noeviction')
    return okDiagnostic('eviction', 'locks are not evicted when memory is full')
  // Every key of a lock has a TTL, so the `volatile-*` policies evict locks too.
  const hazard =
    `maxmemory-policy is ${policy}, so ${server} can evict a ` +
    'held lock when its memory is full, and grant it twice'
  if (/^maxmemory:0\b/m.test(info))
    return warningDiagnostic(
      'eviction',
      `${hazard}; set it to noeviction before a maxmemory is set`,
    )
  if (allowEviction)
    return warningDiagnostic(
      'eviction',
      `${hazard}. allowEviction accepts that risk; to remove it, set the policy to noeviction`,
    )
  const waysOut =
    'New locks are refused until you do one of these: ' +
    '(1) Set the policy to noeviction. Run `CONFIG SET maxmemory-policy noeviction`, and add that ' +
    "setting to the configuration file; on a managed Redis, use the provider's console (on " +
    'ElastiCache, a parameter group). A full server then rejects writes, so if this one is also a ' +
    'cache, give the locks a server of their own. ' +
    '(2) Accept the risk: pass { allowEviction: true } to connect(), or add the parameter ' +
    'allowEviction=true to the URL.'
  return errorDiagnostic('eviction', `${hazard}. ${waysOut}`)
}

/** Whether a queue has holders. The others store records, such as that of a job's running attempt. */
export function isLockQueue(name: string): boolean {
  return /^(?:lock|semaphore|election):/.test(name)
}

/** The address of a cluster node, or `undefined` for the server of any other connection. */
type NodeAddress = string | undefined

interface Refusal {
  readonly message: string
  /** A key that leads to the evicting server. */
  readonly key: string
  pendingRecheck?: Promise<void> | undefined
}

/** Remembers which servers can evict locks, from the `INFO` that a connection reads anyway. */
export class EvictionGuard {
  readonly #connection: ConnectionManager<Connection>
  readonly #namespace: string
  readonly #allowEviction: boolean
  readonly #refusals = new Map<NodeAddress, Refusal>()

  constructor(
    connection: ConnectionManager<Connection>,
    namespace: string,
    allowEviction: boolean,
  ) {
    this.#connection = connection
    this.#namespace = namespace
    this.#allowEviction = allowEviction
  }

  /** Whether any server is known to evict. Otherwise, the assertions pass. */
  get hasRefusals(): boolean {
    return this.#refusals.size > 0
  }

  record(shard: Shard, info: ServerInfo): void {
    const { address, key } = shard
    const message = this.#findRefusal(shard, info)
    if (message) this.#refusals.set(address, { message, key })
    // Without an address, this may be another shard behind a proxy, so only `recheck` can tell.
    else if (address !== undefined) this.#refusals.delete(address)
  }

  /** @throws BackendError `INVALID_CONFIG` if one of these servers is known to evict. */
  assertAllowed(nodes: readonly NodeAddress[]): void {
    for (const node of nodes) {
      const refusal = this.#refusals.get(node)
      if (refusal) throw new BackendError('INVALID_CONFIG', `redis: ${refusal.message}`)
    }
  }

  /** Like {@link assertAllowed}, but first asks again, because the policy may have been corrected. */
  async recheck(nodes: readonly NodeAddress[]): Promise<void> {
    for (const node of new Set(nodes)) {
      const refusal = this.#refusals.get(node)
      if (refusal) await (refusal.pendingRecheck ??= this.#readPolicy(node, refusal))
    }
    this.assertAllowed(nodes)
  }

  /** Returns an error for each server that is known to evict. */
  async diagnose(): Promise<Diagnostic[]> {
    // The refusals that remain are returned, and other checks report an outage.
    await this.recheck([...this.#refusals.keys()]).catch(() => {})
    return Array.from(this.#refusals.values(), ({ message }) =>
      errorDiagnostic('eviction', message),
    )
  }

  async #readPolicy(node: NodeAddress, refusal: Refusal): Promise<void> {
    try {
      await this.#connection.use(async (connection) => {
        const shard = new Shard(connection, refusal.key, this.#namespace)
        const info = await shard.readInfo()
        this.#refusals.delete(node)
        this.record(shard, info)
      })
    } catch (cause) {
      throw toRedisBackendError(cause)
    } finally {
      refusal.pendingRecheck = undefined
    }
  }

  #findRefusal({ address, connection }: Shard, info: ServerInfo): string | undefined {
    // A replica grants nothing, and the next connection may lead to a safe primary.
    if (isReplica(info)) return undefined
    const finding = checkEviction(info.text, {
      address: address ?? connection.getAddresses?.()[0],
      allowEviction: this.#allowEviction,
    })
    return finding.severity === 'error' ? finding.message : undefined
  }
}
