/** Counts the replicas and cluster nodes on which locks depend. `sentinel.ts` counts its own. */
import type { MemberGroup } from '../../shared/redundancy.ts'
import { getMajority } from '../../shared/redundancy.ts'
import type { Connection } from '../drivers/connection.ts'

/** The fields of one reply to INFO. */
export type InfoFields = ReadonlyMap<string, string>

/**
 * @param primaries - The INFO of each primary.
 * @param replicas - The client's option: how many replicas must acknowledge each grant.
 */
export async function countMembers(
  connection: Connection,
  primaries: readonly InfoFields[],
  replicas: number,
): Promise<MemberGroup[]> {
  const getLowest = (field: string): number =>
    Math.min(...primaries.map((fields) => Number(fields.get(field) ?? Infinity)))
  const groups: MemberGroup[] = []
  if (replicas > 0)
    groups.push({
      members: 'replicas that confirm a lock',
      availableCount: getLowest('connected_slaves'),
      requiredCount: replicas,
      advice:
        'accept that, or run at least two replicas and set the option replicas to half of them, rounded up',
    })
  // INFO has this field only if `min-replicas-to-write` is set.
  const goodReplicaCount = getLowest('min_slaves_good_slaves')
  if (goodReplicaCount < Infinity)
    groups.push({
      members: 'replicas for min-replicas-to-write',
      availableCount: goodReplicaCount,
      requiredCount: await readMinReplicasToWrite(connection),
      advice: 'add a replica, or lower that setting',
    })
  if (primaries.some((fields) => fields.get('cluster_enabled') === '1'))
    groups.push(
      {
        members: 'nodes of the smallest shard',
        availableCount: 1 + getLowest('connected_slaves'),
        requiredCount: 1,
        advice: 'give each primary a replica',
      },
      {
        members: 'primaries that vote on a failover',
        availableCount: primaries.length,
        requiredCount: getMajority(primaries.length),
        advice: 'use at least three shards, unless your provider promotes replicas itself',
      },
    )
  return groups
}

/** Returns the highest `min-replicas-to-write` of the primaries, on which it is known to be set. */
async function readMinReplicasToWrite(connection: Connection): Promise<number> {
  // A user who may not run CONFIG gets the lowest possible value.
  const replies = await connection
    .sendToPrimaries('CONFIG', 'GET', 'min-replicas-to-write')
    .catch(() => [])
  // The value comes last, both in the list of RESP2 and in the map of RESP3.
  return Math.max(1, ...replies.map((reply) => Number(Object.values(reply as object).at(-1) ?? 1)))
}
