/** Reads and observes the leader of an election, without becoming a candidate. */

import type { QueueSnapshot } from '../contract.ts'
import type { ClientServices } from '../core/client-services.ts'
import { inspectQueue, type PollOptions, pollQueueSnapshots } from '../core/inspect.ts'
import type { OwnerInfo } from '../core/request/owner-info.ts'
import { decodeOwnerInfo } from '../core/request/owner-metadata.ts'
import { withToJson } from '../util/json.ts'

/** The leader of an election, as seen by an observer. */
export interface Leader {
  /** The fencing token of the term. It increases with each new term. */
  readonly fencingToken: bigint
  /** The leader's process. Its `label` can carry application data, such as its URL. */
  readonly owner: Partial<OwnerInfo>
}

export async function readLeader(
  client: ClientServices,
  name: string,
  queue: string,
): Promise<Leader | undefined> {
  return findLeader(await inspectQueue(client, name, queue))
}

/** Yields the current leader, and then each change of the term or of its label. */
export async function* observeLeader(
  client: ClientServices,
  name: string,
  queue: string,
  options: Omit<PollOptions, 'isWatching'>,
): AsyncGenerator<Leader | undefined> {
  let lastIdentity: string | undefined
  const snapshots = pollQueueSnapshots(client, name, queue, { ...options, isWatching: true })
  for await (const snapshot of snapshots) {
    const current = findLeader(snapshot)
    // On etcd, a Go leader can change its label within a term, with `Proclaim`.
    const identity = `${current?.fencingToken} ${current?.owner.label}`
    if (identity === lastIdentity) continue
    lastIdentity = identity
    yield current
  }
}

function findLeader(snapshot: QueueSnapshot | undefined): Leader | undefined {
  const first = snapshot?.holders[0]
  if (!first) return undefined
  const owner = decodeOwnerInfo(first.metadata)
  // A leader that exceeded `maxHold` stays in the queue for its grace period, so that it can stop
  // before the next term starts. Its own term is over, so report no leader.
  if (first.retained || (first.heldMs ?? 0) >= (owner.maxHoldMs ?? Infinity)) return undefined
  return withToJson({ fencingToken: BigInt(first.fencingToken), owner })
}
