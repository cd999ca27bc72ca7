/** Typed access to the events that holdfast publishes on `node:diagnostics_channel`. */

import { channels, type HoldfastEvents } from '../core/lease/events.ts'
import { checkFunction, checkOneOf } from '../validation/validate.ts'

/**
 * Calls `listener` for each event of one kind, from all clients in this process. Each event is also
 * a `node:diagnostics_channel` channel, so a monitoring agent can subscribe without importing
 * holdfast. The channel `holdfast:trace` is internal.
 *
 * Payloads are safe to log: they contain no secret, and no field that pino reserves. winston
 * appends the field `message` to the log message.
 *
 * Callbacks run in the async context of the call that they concern, with its active span:
 *
 * - Events and warnings about a wait or a lease: the call that acquired the lock. A lease keeps
 *   that context in memory until it is released.
 * - `holdfast:job` and warnings about a job: the call of `run()` or `start()`.
 * - A listener of `lease.on()`: the call of `on()`.
 * - An abort listener of `lease.signal`: the code that first read `lease.signal`.
 *
 * Commands, connections and timers run in the context in which holdfast was first imported, so they
 * retain no request.
 *
 * @param eventName - The name of the event, which is also its `node:diagnostics_channel` channel.
 * @param listener - Called synchronously. An error that it throws is an uncaught exception.
 * @returns A function that ends this subscription. It is idempotent.
 * @throws `TypeError` if there is no such event, or `listener` is not a function.
 *
 * @example
 * ```ts
 * import { subscribe } from 'holdfast'
 *
 * const unsubscribe = subscribe('holdfast:lost', ({ lockName, reason }) => {
 *   console.error(`lost ${lockName}: ${reason}`)
 * })
 * unsubscribe()
 * ```
 */
export function subscribe<K extends keyof HoldfastEvents>(
  eventName: K,
  listener: (event: HoldfastEvents[K]) => void,
): () => void {
  checkOneOf(eventName, Object.keys(channels), 'event')
  checkFunction(listener, 'subscribe')
  // The wrapper gives each subscription its own identity. It also drops the channel's second
  // argument, which a logger's method would take for the message.
  const handleMessage = (event: unknown): void => listener(event as HoldfastEvents[K])
  const source = channels[eventName]
  source.subscribe(handleMessage)
  return () => source.unsubscribe(handleMessage)
}
