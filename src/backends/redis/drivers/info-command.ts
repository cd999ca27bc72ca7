/**
 * Sends `INFO` as a command of its own, for servers on which a script may not call it.
 *
 * Some proxies close the connection on that command, which would fail the locks in flight. So a
 * client first tries it on a spare connection. Nothing here costs anything until it is used.
 */

import { realRuntime } from '../../../runtime/runtime.ts'
import { isErrorReply, isRefusal } from '../errors.ts'
import type { Connection, ConnectionEvents, RedisConnectionFactory } from './connection.ts'

/** How long a connection remembers a refusal. What looked like one may have been a network fault. */
const RETRY_MS = 60_000

/** Adds {@link Connection.sendInfo} to the connections of a driver. */
export function withInfoCommand(factory: RedisConnectionFactory): RedisConnectionFactory {
  const { isCluster } = factory
  // A cluster client talks to the nodes themselves.
  let isKnownToReply = isCluster
  const open: RedisConnectionFactory['open'] = async (events, closing) => {
    const connection = await factory.open(events, closing)
    const refusedUntil = new Map<string | undefined, number>()
    const send = async (address: string | undefined): Promise<string | undefined> => {
      if (!isKnownToReply && (await closesOnInfo(factory, events, closing))) return undefined
      try {
        const text =
          address !== undefined && connection.sendToNode
            ? await connection.sendToNode(address, 'INFO')
            : (await connection.sendToPrimaries('INFO'))[0]
        isKnownToReply = true
        return String(text)
      } catch (error) {
        if (isRefusal(error)) return undefined
        throw error
      }
    }
    const sendInfo: Connection['sendInfo'] = async (address) => {
      if (realRuntime.monotonicMs() < (refusedUntil.get(address) ?? -Infinity)) return undefined
      const text = await send(address)
      if (text === undefined) refusedUntil.set(address, realRuntime.monotonicMs() + RETRY_MS)
      return text
    }
    return { ...connection, sendInfo }
  }
  return { isCluster, open }
}

/**
 * Returns whether a spare connection that works is closed on `INFO`. A server that accepts no such
 * connection, as at `maxclients`, must still be checked, so the result is then `false`.
 */
async function closesOnInfo(
  factory: RedisConnectionFactory,
  { lookups }: ConnectionEvents,
  closing: AbortSignal,
): Promise<boolean> {
  closing.throwIfAborted()
  const done = new AbortController()
  const events = { lookups, message() {}, lost() {} }
  let hasReplied = false
  try {
    const spare = await factory.open(events, AbortSignal.any([closing, done.signal]))
    await spare.sendToPrimaries('PING')
    hasReplied = true
    await spare.sendToPrimaries('INFO')
    return false
  } catch (error) {
    return hasReplied && !isErrorReply(error)
  } finally {
    done.abort()
  }
}
