/**
 * Decides in which async context code runs, and so which `AsyncLocalStorage` values it sees.
 *
 * Events and warnings about one call run in that call's context. Everything that calls share, such
 * as timers, batches and connections, runs in the background context. Otherwise it would inherit
 * the context of the request that started it, keep that request in memory, and appear in its trace.
 */

import { AsyncResource } from 'node:async_hooks'
import { type Channel, channel } from 'node:diagnostics_channel'
import { isWorkerd } from './is-workerd.ts'

/** A captured async context. It keeps the `AsyncLocalStorage` values of that context alive. */
export type AsyncContext = Pick<AsyncResource, 'runInAsyncScope'>

const RESOURCE_OPTIONS = { requireManualDestroy: true }

/**
 * Captures the current async context, at about the cost of one promise.
 * `AsyncLocalStorage.snapshot()` is too slow to call for each lock.
 */
export function captureContext(): AsyncContext {
  const resource = new AsyncResource('holdfast', RESOURCE_OPTIONS)
  // Mark the resource as destroyed, so that Jest does not report it as an open handle. Code can
  // still run in its scope. Do not chain this call: in Bun, it returns `undefined`.
  resource.emitDestroy()
  return resource
}

/**
 * The context in which this module was loaded. Node has no API that creates an empty one.
 *
 * In workerd, it is the caller's context. A request may have loaded this module, and other requests
 * cannot enter that request's context. Requests share no client there, so none needs isolation.
 */
export const backgroundContext: AsyncContext = isWorkerd()
  ? { runInAsyncScope: (fn, thisArg, ...args) => Reflect.apply(fn, thisArg, args) }
  : captureContext()

/**
 * Keeps background work out of the application's traces. An instrumented driver would otherwise
 * start a trace for each poll and renewal.
 */
export interface TraceSuppressor {
  /** Calls `fn` in a context in which no span is recorded. */
  readonly suppress: <T>(fn: () => T) => T
  /** Calls `fn` without the effect of an enclosing `suppress`. */
  readonly restore: <T>(fn: () => T) => T
}

/** Other copies of this package share this message, so its members must never change. */
export interface SuppressorRequest {
  /** Set by the subscriber. */
  suppressor?: TraceSuppressor
}

/** Receives a {@link SuppressorRequest}. A channel lets one tracer serve all copies. */
export const suppressorChannel: Channel = channel('holdfast:internal:trace-suppressor')

function findSuppressor(): TraceSuppressor | undefined {
  if (!suppressorChannel.hasSubscribers) return undefined
  const request: SuppressorRequest = {}
  suppressorChannel.publish(request)
  return request.suppressor
}

/** Calls `fn` outside the async context of any request. After `instrument()`, it is not traced. */
export function runInBackground<T>(fn: () => T): T {
  const suppressor = findSuppressor()
  return suppressor
    ? backgroundContext.runInAsyncScope(suppressor.suppress<T>, undefined, fn)
    : backgroundContext.runInAsyncScope(fn)
}

/** Calls application code that has no context of its own, so that it can always start spans. */
export function callApplication<T>(fn: () => T): T {
  const suppressor = findSuppressor()
  return suppressor ? suppressor.restore(fn) : fn()
}
