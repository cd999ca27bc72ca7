/** Detects a URL whose endpoints belong to different clusters. */
import { BackendError } from '../../errors.ts'
import type { Runtime } from '../../runtime/runtime.ts'
import type { Connection } from './connection.ts'

/** After the first reply, how long the other members may take. A slower one is not compared. */
const GRACE_MS = 500

/** The endpoints of one URL have reported different cluster IDs. */
export class MixedClustersError extends BackendError {
  constructor(count: number) {
    const problem = `the URL names members of ${count} different clusters, and each can grant the same lock`
    super('INVALID_CONFIG', `etcd: ${problem}; list the members of one cluster`)
  }
}

/** Opens a connection to one endpoint, which ends when `closing` aborts. */
type Connect = (endpoint: string, closing: AbortSignal) => Promise<Connection>

/**
 * Each process picks an endpoint at random, so endpoints of different clusters grant a lock twice.
 *
 * @throws MixedClustersError if two endpoints report different cluster IDs
 */
export async function assertOneCluster(
  endpoints: readonly string[],
  connect: Connect,
  runtime: Runtime,
  closing: AbortSignal,
): Promise<void> {
  const done = new AbortController()
  const signal = AbortSignal.any([closing, done.signal])
  const ids = new Set<bigint>()
  await new Promise<void>((resolve) => {
    const queries = endpoints.map(async (endpoint) => {
      const id = await readClusterId(await connect(endpoint, signal))
      if (!id) return
      if (ids.size === 0) runtime.after(GRACE_MS, resolve)
      ids.add(id)
    })
    // The connection for commands reports members that are unavailable.
    void Promise.allSettled(queries).then(() => resolve())
  })
  done.abort()
  if (ids.size > 1) throw new MixedClustersError(ids.size)
}

/**
 * Reads the header of a watch response. Unlike `Status`, that needs no login, which costs a member
 * about 100 ms of CPU time: a watch that is denied has a header too.
 */
function readClusterId(connection: Connection): Promise<bigint | undefined> {
  return new Promise((resolve) => {
    const stream = connection.watch(({ header }) => resolve(header?.clusterId))
    stream.send({ create: { key: Buffer.from('holdfast/') } })
    void stream.ended.then(() => resolve(undefined))
  })
}
