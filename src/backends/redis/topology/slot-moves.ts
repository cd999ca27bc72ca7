import type { Runtime } from '../../../runtime/runtime.ts'
import { LinkedList } from '../../../util/linked-list.ts'
import type { Connection } from '../drivers/connection.ts'
import { CLUSTER_DOWN_ADVICE, describeSilentPrimary, isClusterDownError } from '../errors.ts'
import { getHashSlot } from '../queue/keys.ts'

/**
 * The least time between two slot lookups, and the longest that a command waits for one, because
 * the other node may hang. It is short enough that each probe of `RecoveryMonitor` starts a lookup.
 */
const LOOKUP_INTERVAL_MS = 200

interface SlotMoveListeners {
  /** Called when the driver has followed the slot of a script to another node. */
  readonly onMoved: () => void
  /** Called when a lookup has found the successor of a primary that replies with CLUSTERDOWN. */
  readonly onPrimaryReplaced: () => void
}

interface ScriptInFlight {
  readonly address: string | undefined
  /** The driver's last retried error before the script was sent, which cannot explain its delay. */
  readonly earlierError: Error | undefined
}

/**
 * Wraps a cluster connection, to notice a failover or a migration, and to explain a silence.
 *
 * The driver follows redirects by itself. But a primary that is cut off from its peers never learns
 * of its successor, and only replies with CLUSTERDOWN, so the other nodes are asked. Reconnecting
 * would disturb the healthy shards, and could load the slots from the isolated primary again.
 */
export function withSlotMoveDetection(
  connection: Connection,
  runtime: Pick<Runtime, 'after'>,
  { onMoved, onPrimaryReplaced }: SlotMoveListeners,
): Connection {
  const inFlight = new LinkedList<ScriptInFlight>()
  let recentLookup: Promise<void> | undefined
  const hasMoved = (slot: number, address: string | undefined): boolean =>
    address !== undefined && connection.getSlotOwner?.(slot) !== address
  const startLookup = (key: string, address: string | undefined): Promise<void> =>
    new Promise((resolve) => {
      runtime.after(LOOKUP_INTERVAL_MS, () => {
        recentLookup = undefined
        resolve()
      })
      void connection.lookUpSlot?.(key).then(() => {
        if (hasMoved(getHashSlot(key), address)) onPrimaryReplaced()
        resolve()
      })
    })
  const run: Connection['run'] = async (script, keys, args, onSent) => {
    const key = keys[0] ?? ''
    const slot = getHashSlot(key)
    const address = connection.getSlotOwner?.(slot)
    const entry = inFlight.push({ address, earlierError: connection.getRetriedError?.() })
    try {
      return await connection.run(script, keys, args, onSent)
    } catch (error) {
      // A resend that is refused too fails the command, so the slot map must be current by then.
      if (isClusterDownError(error)) await (recentLookup ??= startLookup(key, address))
      throw error
    } finally {
      inFlight.remove(entry)
      if (hasMoved(slot, address)) onMoved()
    }
  }
  const describeSilence = (): string | undefined => {
    const oldest = inFlight.first?.value
    const error = connection.getRetriedError?.()
    if (error && error !== oldest?.earlierError) return `${error.message}; ${CLUSTER_DOWN_ADVICE}`
    return oldest?.address && describeSilentPrimary(oldest.address)
  }
  return { ...connection, run, describeSilence }
}
