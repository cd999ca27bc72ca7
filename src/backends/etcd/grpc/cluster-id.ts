/** Detects a URL whose members belong to different clusters. */

import { BackendError } from '../../../errors/errors.ts'
import type { Runtime } from '../../../runtime/runtime.ts'
import type { Connection } from './connection.ts'
import type { Endpoint } from './endpoint.ts'
import type { Message } from './rpc.ts'

/**
 * How long to wait for the other members' cluster IDs after the first member has reported its own.
 * Slower members are left out of the check that all belong to one cluster.
 */
const SLOW_MEMBER_GRACE_MS = 500
/** The same after a reply without a cluster ID, such as that of a member without a leader. */
const NO_ID_GRACE_MS = 1000
/** Stands in for the term of a member without a leader. Every elected leader has a higher one. */
const NO_LEADER_TERM = 1

/** The members of one URL have reported different cluster IDs. */
export class MixedClustersError extends BackendError {
  constructor(count: number) {
    const problem = `the URL lists members of ${count} different clusters, and each can grant the same lock`
    super('INVALID_CONFIG', `etcd: ${problem}; list the members of one cluster`)
  }
}

/** Opens a connection to one member, which ends when `closing` aborts. */
type MemberConnector = (url: string, ip: string, closing: AbortSignal) => Promise<Connection>

/**
 * Checks that all addresses of all endpoints belong to one cluster. A process may use any of them,
 * so members of different clusters could grant the same lock twice.
 *
 * @param lookups - The IP addresses of each endpoint.
 * @returns The highest Raft term of the members, or 0 if none was asked.
 * @throws MixedClustersError if two members report different cluster IDs.
 */
export async function assertOneCluster(
  lookups: ReadonlyMap<Endpoint, Promise<readonly string[]>>,
  connect: MemberConnector,
  runtime: Runtime,
  closing: AbortSignal,
): Promise<number> {
  const done = new AbortController()
  const signal = AbortSignal.any([closing, done.signal])
  const ids = new Set<bigint>()
  let raftTerm = 0
  await new Promise<void>((resolve) => {
    const queryMember = async (url: string, ip: string): Promise<void> => {
      const header = await readHeader(await connect(url, ip, signal))
      raftTerm = Math.max(raftTerm, header?.raftTerm ?? NO_LEADER_TERM)
      const id = header?.clusterId
      if (ids.size === 0) runtime.after(id ? SLOW_MEMBER_GRACE_MS : NO_ID_GRACE_MS, resolve)
      if (id) ids.add(id)
    }
    // Errors are ignored here: the main connection reports unavailable members.
    const queries = [...lookups].map(async ([{ url }, lookup]) => {
      const ips = await lookup
      const isOnlyMember = lookups.size === 1 && ips.length === 1
      if (isOnlyMember || signal.aborted) return
      await Promise.allSettled(ips.map((ip) => queryMember(url, ip)))
    })
    void Promise.allSettled(queries).then(() => resolve())
  })
  done.abort()
  if (ids.size > 1) throw new MixedClustersError(ids.size)
  return raftTerm
}

/** Reads a member's Raft term, without a login. */
export async function readRaftTerm(connection: Connection): Promise<number> {
  return (await readHeader(connection))?.raftTerm ?? NO_LEADER_TERM
}

/**
 * Reads the header of a watch response, which has the IDs of the cluster and the member. Unlike
 * `Status`, this needs no login (about 100 ms of server CPU time), because even a denied watch
 * returns a header. A member without a leader returns none.
 */
export function readHeader(connection: Connection): Promise<Message<'ResponseHeader'> | undefined> {
  return new Promise((resolve) => {
    const stream = connection.watch(({ header }) => {
      resolve(header)
      stream.end()
    })
    stream.send({ createRequest: { key: Buffer.from('holdfast/') } })
    void stream.ended.then(() => resolve(undefined))
  })
}
