/** The top-level key prefixes in etcd, and how fencing tokens relate to revisions under each. */

/** The prefixes that holdfast can share with other clients of etcd's lock and election recipes. */
export interface KeyPrefixes {
  /** The prefix of mutexes and read-write locks. */
  readonly lockPrefix?: string | undefined
  /** The prefix of elections. */
  readonly electionPrefix?: string | undefined
}

export const DEFAULT_LOCK_PREFIX = 'holdfast/lock/'
export const DEFAULT_ELECTION_PREFIX = 'holdfast/election/'
/** The prefix of the queues that etcd has no recipe for, such as semaphores. */
export const PRIVATE_QUEUE_PREFIX = 'holdfast/queue/'
export const TOMBSTONE_PREFIX = 'holdfast/tombstone/'

/**
 * One transaction can append many holders to a private queue. Their keys share a create revision,
 * so the last two digits of their fencing tokens are their index in the transaction.
 */
const PRIVATE_TOKENS_PER_REVISION = 100

/** Returns the fencing token of a key. For locks and elections, it is the create revision. */
export function toFencingToken(key: string, createRevision: number, index = 0): number {
  return key.startsWith(PRIVATE_QUEUE_PREFIX)
    ? createRevision * PRIVATE_TOKENS_PER_REVISION + index
    : createRevision
}

/** The inverse of {@link toFencingToken}. */
export function toCreateRevision(key: string, fencingToken: number): number {
  return key.startsWith(PRIVATE_QUEUE_PREFIX)
    ? Math.floor(fencingToken / PRIVATE_TOKENS_PER_REVISION)
    : fencingToken
}
