/** Warns about clients that are created for each request and never closed. */
import { formatUrl } from '../backends/shared/format-url.ts'
import { isWorkerd } from '../runtime/is-workerd.ts'
import type { Log } from '../util/log.ts'
import { WarningLimiter } from '../util/warning-limiter.ts'
import { realRuntime } from '../runtime/runtime.ts'

/** A client has one connection or more, and PostgreSQL allows 100 by default. */
const WARNING_THRESHOLD = 10
/** The stack frames in the warning: `connect`, its caller, and the callers of a wrapper. */
const SHOWN_FRAME_COUNT = 4

/** The options in which the drivers keep the address of their server. */
interface DriverOptions {
  readonly connectionString?: string
  readonly url?: string | URL
  readonly hosts?: readonly unknown[]
  readonly host?: string | readonly string[]
  readonly port?: number | readonly number[]
  readonly socket?: DriverOptions
  /** If set, `host` is an unused default. So it is with `path` and `socketPath`. */
  readonly sentinels?: unknown
  readonly path?: unknown
  readonly socketPath?: unknown
}

interface DriverClient {
  readonly options?: DriverOptions
  /** The options of a mysql2 pool. A promise pool wraps one in `pool`. */
  readonly config?: { readonly connectionConfig?: DriverOptions }
  readonly pool?: DriverClient
}

interface Usage {
  openCount: number
  readonly limiter: WarningLimiter
}

/** The usage of each server, by its URL without secrets, database and parameters. */
const usageByServer = new Map<string | object, Usage>()
/** The usage of each driver client whose options name no server, such as that of a cluster. */
const usageByDriverClient = new WeakMap<object, Usage>()

/**
 * Counts a new client, and warns once an hour if ten or more are open for its target.
 *
 * @param target - A URL or a driver client.
 * @param kind - The kind of its backend.
 * @param entry - The function that the public `connect` calls. The stack trace starts at its caller.
 * @returns A function to call when the client has closed.
 */
export function countOpenClient(
  target: string | object,
  kind: string,
  log: Log,
  entry: Function,
): () => void {
  const url = typeof target === 'string' ? target : findDriverUrl(target, kind)
  const key = url === undefined ? target : getServer(String(url))
  const usages = (typeof key === 'string' ? usageByServer : usageByDriverClient) as Map<
    typeof key,
    Usage
  >
  const usage = usages.get(key) ?? { openCount: 0, limiter: new WarningLimiter(realRuntime) }
  usages.set(key, usage)
  usage.openCount += 1
  // In Cloudflare Workers, a connection cannot outlive its request, so each needs its own client.
  if (usage.openCount >= WARNING_THRESHOLD && !isWorkerd() && usage.limiter.claim(kind)) {
    const subject = typeof key === 'string' ? key : 'one driver client'
    log.warn(
      'TOO_MANY_CLIENTS',
      `${usage.openCount} clients for ${subject} are open, and each keeps its own connections or files until close(). Call connect() once, outside of request handlers, and share the client. The latest was created${formatCallers(entry)}`,
    )
  }
  return () => {
    usage.openCount -= 1
    if (usage.openCount === 0 && usage.limiter.allows(kind)) usages.delete(key)
  }
}

/** Returns a URL of the server in a driver client's options, if they name one. */
function findDriverUrl(client: DriverClient, kind: string): string | URL | undefined {
  const options = (client.pool ?? client).config?.connectionConfig ?? client.options ?? {}
  if (options.sentinels || options.path || options.socketPath) return undefined
  const { host, port } = { ...options, ...options.socket }
  const defaultHost = kind === 'postgres' ? (process.env['PGHOST'] ?? 'localhost') : undefined
  const address = options.hosts?.join() ?? [host ?? defaultHost, port].filter(Boolean).join(':')
  return options.connectionString ?? options.url ?? (address ? `${kind}://${address}` : undefined)
}

/** Returns a URL without secrets. If it has a host, only the scheme and the host remain. */
function getServer(url: string): string {
  return formatUrl(url).replace(/^([^/]+\/\/)(?:[^/?@]*@)?([^/?@]+)(?:[/?].*)?$/s, '$1$2')
}

function formatCallers(entry: Function): string {
  const trace = { stack: '' }
  Error.captureStackTrace(trace, entry)
  return ['', ...trace.stack.split('\n').slice(1, 1 + SHOWN_FRAME_COUNT)].join('\n')
}
