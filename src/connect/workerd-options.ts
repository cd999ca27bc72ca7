/** Adapts a client to Cloudflare Workers, where timers and sockets belong to one request. */

import { BackendError } from '../errors/errors.ts'
import type { Logger } from '../log/log.ts'
import { type Identity, realRuntime, type Runtime } from '../runtime/runtime.ts'
import type { ConnectOptions } from './config.ts'

declare const WebSocketPair: new () => { readonly 0: { readonly readyState: number } }

// oxlint-disable-next-line no-console -- workerd discards process warnings.
const CONSOLE_LOGGER: Logger = { warn: (message) => console.warn(message), debug() {} }

/** Returns `options` with the default runtime and logger for a client in workerd. */
export function withWorkerdDefaults(options: ConnectOptions): ConnectOptions {
  const { runtime = createRequestRuntime(), logger = CONSOLE_LOGGER } = options
  return { ...options, runtime, logger }
}

/**
 * Creates the runtime of one client. It has no `onBeforeExit`, because a Worker never exits, and
 * the listener would keep the client of a canceled request in memory.
 */
function createRequestRuntime(): Runtime {
  const checkRequest = createRequestCheck()
  let identity: Identity | undefined
  return {
    monotonicMs: () => realRuntime.monotonicMs(),
    wallMs: () => realRuntime.wallMs(),
    after: (ms, callback) => realRuntime.after(ms, callback),
    token: () => realRuntime.token(),
    random: () => realRuntime.random(),
    // Every call that waits for the server begins here. It sets no timer, which would keep a
    // Durable Object from hibernating.
    stayAlive() {
      checkRequest()
      return () => {}
    },
    // All Workers report the same host and process ID, and would be taken for one process.
    get identity() {
      identity ??= { host: `worker-${realRuntime.token().slice(0, 8)}`, pid: 1, user: 'worker' }
      return identity
    },
  }
}

/**
 * Returns a function that throws unless it runs in the same request as its first call. workerd has
 * no request ID, but refuses access to another request's I/O object. All requests of one Durable
 * Object count as one.
 */
function createRequestCheck(): () => void {
  let probe: { readonly readyState: number } | undefined
  return () => {
    probe ??= new WebSocketPair()[0]
    try {
      void probe.readyState
    } catch (cause) {
      throw new BackendError(
        'INVALID_CONFIG',
        'another request has used this client, and Cloudflare Workers cannot share connections or timers between requests. Call connect() inside the handler, and close() in ctx.waitUntil()',
        { cause },
      )
    }
  }
}
