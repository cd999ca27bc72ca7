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
/** The same for a diagnosis, which reports the members that are left out. */
const THOROUGH_GRACE_MS = 2000
/** The same after a reply without a cluster ID, such as that of a member without a leader. */
const NO_ID_GRACE_MS = 1000
/** Stands in for the term of a member without a leader. Every elected leader has a higher one. */
const NO_LEADER_TERM = 1
/** How long the members have for a login and a lease. Slower ones are left out of the check. */
const LEASE_TEST_TIMEOUT_MS = 3000
/** Outlasts the test, because a cluster would grant the ID of an expired lease again. */
const TEST_LEASE_TTL_SECONDS = 10

const SAME_ID_EXPLANATION =
  '. These servers have the same cluster ID but separate data, because each was first started on its own, or with --force-new-cluster. Stop all clients, and then list only one server, or join the servers'

/** The members of one URL belong to different clusters. */
export class MixedClustersError extends BackendError {
  constructor(count: number, explanation = '') {
    const problem = `the URL lists members of ${count} different clusters, and each can grant the same lock`
    super('INVALID_CONFIG', `etcd: ${problem}; list the members of one cluster${explanation}`)
  }
}

export interface ClusterCheck {
  /** The IP addresses of each endpoint. */
  readonly lookups: ReadonlyMap<Endpoint, Promise<readonly string[]>>
  /** Opens a connection to one member, which ends when `closing` aborts. */
  readonly connect: (url: string, ip: string, closing: AbortSignal) => Promise<Connection>
  /** Returns an auth token for one member, or `undefined` if none is needed. */
  readonly logIn: (connection: Connection) => Promise<string | undefined>
  readonly runtime: Runtime
  readonly closing: AbortSignal
  /** Whether to test with a lease even if the headers look like those of one cluster. */
  readonly isThorough: boolean
}

export interface ClusterCheckResult {
  /** The highest Raft term of the members, or 0 if none was asked. */
  readonly raftTerm: number
  /** The endpoints that were left out, because none of their addresses has reported its IDs. */
  readonly silentUrls: readonly string[]
}

/** An address that has reported its IDs. */
interface Member {
  readonly url: string
  readonly connection: Connection
  readonly header: Message<'ResponseHeader'>
}

/**
 * Checks that all addresses of all endpoints belong to one cluster. A process may use any of them,
 * so members of different clusters could grant the same lock twice.
 *
 * Equal cluster IDs are no proof. etcd derives its IDs from its first settings, which are the same
 * on every host that starts it with the defaults, and `--force-new-cluster` keeps them.
 *
 * @throws MixedClustersError
 */
export async function assertOneCluster(check: ClusterCheck): Promise<ClusterCheckResult> {
  const done = new AbortController()
  try {
    const { members, raftTerm } = await readMembers(
      check,
      AbortSignal.any([check.closing, done.signal]),
    )
    const countDistinct = (field: 'clusterId' | 'memberId' | 'raftTerm'): number =>
      new Set(members.map(({ header }) => header[field])).size
    if (countDistinct('clusterId') > 1) throw new MixedClustersError(countDistinct('clusterId'))
    // Except during an election, a cluster's members have their own IDs and the same term.
    const isSuspect = countDistinct('memberId') < members.length || countDistinct('raftTerm') > 1
    if (members.length > 1 && (isSuspect || check.isThorough)) {
      const count = await countClustersByLease(members, check)
      if (count > 1) throw new MixedClustersError(count, SAME_ID_EXPLANATION)
    }
    const urls = check.lookups.size > 1 ? [...check.lookups.keys()].map(({ url }) => url) : []
    return { raftTerm, silentUrls: urls.filter((url) => !members.some((each) => each.url === url)) }
  } finally {
    done.abort()
  }
}

/** Returns the members that report their IDs in time. Their connections end with `closing`. */
async function readMembers(
  { lookups, connect, runtime, isThorough }: ClusterCheck,
  closing: AbortSignal,
): Promise<{ members: readonly Member[]; raftTerm: number }> {
  const members: Member[] = []
  const graceMs = isThorough ? THOROUGH_GRACE_MS : SLOW_MEMBER_GRACE_MS
  let raftTerm = 0
  await new Promise<void>((resolve) => {
    const queryMember = async (url: string, ip: string): Promise<void> => {
      const connection = await connect(url, ip, closing)
      const header = await readHeader(connection)
      raftTerm = Math.max(raftTerm, header?.raftTerm ?? NO_LEADER_TERM)
      const id = header?.clusterId
      if (members.length === 0) runtime.after(id ? graceMs : NO_ID_GRACE_MS, resolve)
      if (id) members.push({ url, connection, header })
    }
    // Errors are ignored here: the main connection reports unavailable members.
    const queries = [...lookups].map(async ([{ url }, lookup]) => {
      const ips = await lookup
      const isOnlyMember = lookups.size === 1 && ips.length === 1
      if (isOnlyMember || closing.aborted) return
      await Promise.allSettled(ips.map((ip) => queryMember(url, ip)))
    })
    void Promise.allSettled(queries).then(() => resolve())
  })
  return { members, raftTerm }
}

/**
 * Asks each member for a lease with the same ID, and counts the grants. A cluster grants an ID only
 * once, so neither a lagging member nor a failed call can make the count too high. The lease needs
 * no permission, and has no keys.
 *
 * Each member gets its own login, because a server can stall on the auth token of another cluster.
 */
async function countClustersByLease(
  members: readonly Member[],
  { logIn, runtime }: ClusterCheck,
): Promise<number> {
  // The ID must be positive. For 0, each member would choose its own.
  const id = (Buffer.from(runtime.token(), 'base64url').readBigUInt64BE() >> 1n) | 1n
  let count = 0
  const grants = members.map(async ({ connection }) => {
    const token = await logIn(connection)
    await connection.call('LeaseGrant', [{ id, ttl: TEST_LEASE_TTL_SECONDS }], token)
    count += 1
  })
  await new Promise<void>((resolve) => {
    runtime.after(LEASE_TEST_TIMEOUT_MS, resolve)
    // The expected error is that the lease exists. The main connection reports any other.
    void Promise.allSettled(grants).then(() => resolve())
  })
  return count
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
