/** Warns about clients that are created for each request and never closed. */

import { formatUrl } from '../backend-kit/url/format-url.ts'
import type { Log } from '../log/log.ts'
import { WarningLimiter } from '../log/warning-limiter.ts'
import { isWorkerd } from '../runtime/is-workerd.ts'
import { realRuntime } from '../runtime/runtime.ts'

/** A client has one connection or more, and PostgreSQL allows 100 by default. */
const WARNING_THRESHOLD = 10
/** The stack frames in the warning: `connect`, its caller, and the callers of a wrapper. */
const SHOWN_FRAME_COUNT = 4

interface Usage {
  openCount: number
  readonly limiter: WarningLimiter
}

/** The usage by URL without secrets, and by prefix. Driver clients count by their kind. */
const usages = new Map<string, Usage>()

/**
 * Counts a new client, and warns once an hour if ten or more are open for its target and prefix.
 *
 * @param target - A URL or a driver client.
 * @param kind - The kind of its backend.
 * @param prefix - Its option `prefix`.
 * @param entry - The function that the public `connect` calls. The stack trace starts at its caller.
 * @returns A function to call when the client has closed.
 */
export function countOpenClient(
  target: string | object,
  kind: string,
  prefix: string | undefined,
  log: Log,
  entry: Function,
): () => void {
  const server = typeof target === 'string' ? formatUrl(target) : kind
  const key = JSON.stringify([server, prefix])
  const usage = usages.get(key) ?? { openCount: 0, limiter: new WarningLimiter(realRuntime) }
  usages.set(key, usage)
  usage.openCount += 1
  // In Cloudflare Workers, a connection cannot outlive its request, so each needs its own client.
  if (usage.openCount >= WARNING_THRESHOLD && !isWorkerd() && usage.limiter.reserve(kind)) {
    log.warn(
      'TOO_MANY_CLIENTS',
      `${usage.openCount} clients for ${server} are open, and each keeps its own connections or files until close(). Call connect() once, outside of request handlers, and share the client. The latest was created${formatCallers(entry)}`,
    )
  }
  return () => {
    usage.openCount -= 1
    if (usage.openCount === 0 && usage.limiter.allows(kind)) usages.delete(key)
  }
}

function formatCallers(entry: Function): string {
  const trace = { stack: '' }
  Error.captureStackTrace(trace, entry)
  return ['', ...trace.stack.split('\n').slice(1, 1 + SHOWN_FRAME_COUNT)].join('\n')
}
