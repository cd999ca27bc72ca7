import { BackendError } from '../../../errors/errors.ts'
import type { Connection, Script } from '../drivers/connection.ts'
import { getHashSlot, SLOT_COUNT } from '../queue/keys.ts'

/** An entry of the reply to CLUSTER SLOTS. */
type SlotRange = readonly [first: number, last: number, primary: readonly [string, number]]

const NO_OP_SCRIPT: Script = { source: 'return 0' }

/**
 * Makes the driver of a cluster connection learn the current primary of every shard.
 *
 * A driver updates its slot map only after a redirect, and SCAN is never redirected. So a client
 * that only lists would miss a promoted replica or a new shard. A command with a key is redirected,
 * and succeeds only on a node that still serves the key.
 *
 * @param namespace - The start of the keys that this client may access.
 * @throws If a shard does not reply, so that a listing would be partial.
 */
export async function reachAllShards(connection: Connection, namespace: string): Promise<void> {
  const [ranges = []] = (await connection.sendToPrimaries('CLUSTER', 'SLOTS')) as SlotRange[][]
  const probeKeys = findKeyOfEachShard(ranges, namespace)
  await Promise.all(probeKeys.map((key) => connection.run(NO_OP_SCRIPT, [key], [])))
  // ioredis forgets a node whose connection has ended, even if it has just replied.
  if (ranges.length === 0 || (connection.getAddresses?.().length ?? 0) < probeKeys.length)
    throw new BackendError('UNAVAILABLE', 'redis: a shard is down, so a listing would be partial')
}

/** Returns one key for each shard that can store locks. No lock has these keys. */
function findKeyOfEachShard(ranges: readonly SlotRange[], namespace: string): string[] {
  const getKey = (index: number): string => `${namespace}{diagnose:${index}}`
  // A hash tag in `lockKeyPrefix` puts all locks into one slot.
  if (namespace.includes('{')) return [getKey(0)]
  const primaryBySlot = Array.from<string | undefined>({ length: SLOT_COUNT })
  for (const [first, last, [host, port]] of ranges)
    primaryBySlot.fill(`${host}:${port}`, first, last + 1)
  const remaining = new Set(primaryBySlot)
  remaining.delete(undefined)
  const found: string[] = []
  for (let index = 0; remaining.size > 0; index += 1) {
    const key = getKey(index)
    if (remaining.delete(primaryBySlot[getHashSlot(key)])) found.push(key)
  }
  return found
}
