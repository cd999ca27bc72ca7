/** Detects a URL whose endpoints belong to different clusters. */
import { BackendError } from '../../errors.ts'
import type { Runtime } from '../../runtime/runtime.ts'
import type { Connection } from './connection.ts'

/**
 * How long to wait for the other members' cluster IDs after the first member has reported its own.
 * Slower members are left out of the check that all belong to one cluster.
 */
const SLOW_MEMBER_GRACE_MS = 500
/** The same after a reply without a cluster ID, such as that of a member without a leader. */
const NO_ID_GRACE_MS = 1000

/** The endpoints of one URL have reported different cluster IDs. */
export class MixedClustersError extends BackendError {
  constructor(count: number) {
    const problem = `the URL lists members of ${count} different clusters, and each can grant the same lock`
    super('INVALID_CONFIG', `etcd: ${problem}; list the members of one cluster`)
  }
}

/** Opens a connection to one endpoint, which ends when `closing` aborts. */
type EndpointConnector = (endpoint: string, closing: AbortSignal) => Promise<Connection>

/**
 * Checks that all endpoints belong to one cluster. Each process picks an endpoint at random, so
 * endpoints of different clusters could grant the same lock twice.
 *
 * @throws MixedClustersError if two endpoints report different cluster IDs.
 */
export async function assertOneCluster(
  endpoints: readonly string[],
  connect: EndpointConnector,
  runtime: Runtime,
  closing: AbortSignal,
): Promise<void> {
  const done = new AbortController()
  const signal = AbortSignal.any([closing, done.signal])
  const ids = new Set<bigint>()
  await new Promise<void>((resolve) => {
    const queries = endpoints.map(async (endpoint) => {
      const id = await readClusterId(await connect(endpoint, signal))
      if (ids.size === 0) runtime.after(id ? SLOW_MEMBER_GRACE_MS : NO_ID_GRACE_MS, resolve)
      if (id) ids.add(id)
    })
    // Errors are ignored here: the main connection reports unavailable members.
    void Promise.allSettled(queries).then(() => resolve())
  })
  done.abort()
  if (ids.size > 1) throw new MixedClustersError(ids.size)
}

/**
 * Reads the cluster ID from the header of a watch response. Unlike `Status`, this needs no login
 * (about 100 ms of server CPU time), because even a denied watch returns a header.
 */
export function readClusterId(connection: Connection): Promise<bigint | undefined> {
  return new Promise((resolve) => {
    const stream = connection.watch(({ header }) => {
      resolve(header?.clusterId)
      stream.end()
    })
    stream.send({ createRequest: { key: Buffer.from('holdfast/') } })
    void stream.ended.then(() => resolve(undefined))
  })
}
