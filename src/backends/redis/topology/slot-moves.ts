import type { Connection } from '../drivers/connection.ts'
import { getHashSlot } from '../queue/keys.ts'

/**
 * Wraps a cluster connection, to notice a failover or a migration that the driver handles itself.
 *
 * @param onMoved - Called when the driver has followed the slot of a script to another node.
 */
export function withSlotMoveDetection(connection: Connection, onMoved: () => void): Connection {
  const run: Connection['run'] = async (script, keys, args, onSent) => {
    const slot = getHashSlot(keys[0] ?? '')
    const address = connection.getSlotOwner?.(slot)
    try {
      return await connection.run(script, keys, args, onSent)
    } finally {
      if (address !== undefined && connection.getSlotOwner?.(slot) !== address) onMoved()
    }
  }
  return { ...connection, run }
}
