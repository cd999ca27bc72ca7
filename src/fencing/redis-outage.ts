/**
 * Recognizes a command that a Redis client has given up without ever sending it.
 *
 * The error alone does not show that: ioredis rejects a command in flight with the same error as
 * one in its offline queue. So the client must also have been offline from the call until the error.
 */

import type { RedisLike } from '../backends/redis/drivers/clients.ts'
import { getErrorMessage } from '../errors/error-info.ts'

interface ObservableClient {
  /** node-redis has it. */
  readonly isReady?: boolean
  /** ioredis has it. */
  readonly status?: string
  once(event: 'ready', listener: () => void): unknown
}

/** The values of `isReady` and `status` in which a client queues or refuses commands. */
const OFFLINE_STATES: ReadonlySet<unknown> = new Set([
  false,
  'wait',
  'connecting',
  'connect',
  'close',
  'reconnecting',
])

/**
 * The errors with which a client permanently drops a command. The first three are the `TimeoutError`
 * of node-redis: before 6.4, from 6.4 on, and during maintenance. The `commandTimeout` of ioredis is
 * not among them, because the command stays in the offline queue, and runs when the server is back.
 * Nor is the error of a client without an offline queue, which is the same for a wrong password.
 */
const DROPPED_COMMAND_MESSAGE =
  /^$|waiting to be sent$|Waited to write command|^connect E[A-Z]+\b|max retries per request/

/** All calls and guards of a client share one entry, and so one listener, until it is ready. */
const currentOutages = new WeakMap<RedisLike, symbol>()

/** Identifies the period for which a client has been offline. Returns `undefined` outside one. */
export function getOutage(client: RedisLike): symbol | undefined {
  const observable = client as RedisLike & ObservableClient
  if (!OFFLINE_STATES.has(observable.isReady ?? observable.status)) return undefined
  if (!currentOutages.has(client)) {
    currentOutages.set(client, Symbol('outage'))
    observable.once('ready', () => currentOutages.delete(client))
  }
  return currentOutages.get(client)
}

/**
 * Whether a command that was called during an outage has not reached the server, and never will.
 *
 * @param outage - The result of `getOutage` at the time of the call.
 */
export function isUnsent(client: RedisLike, outage: symbol, error: unknown): boolean {
  return (
    currentOutages.get(client) === outage && DROPPED_COMMAND_MESSAGE.test(getErrorMessage(error))
  )
}
