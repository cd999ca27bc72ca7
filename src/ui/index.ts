/** The dashboard as a request handler for your own web server. `holdfast ui` uses it, too. */
import type { IncomingMessage, ServerResponse } from 'node:http'
import type { Http2ServerRequest, Http2ServerResponse } from 'node:http2'
import { withoutPassword } from '../backends/shared/parse-url.ts'
import { checkKnown, checkText } from '../util/validate.ts'
import type { QueueKind } from '../core/options.ts'
import type { Locks } from '../locks.ts'
import { ArgumentTypeError } from '../errors.ts'
import { messageOf } from '../util/error-info.ts'
import { ASSETS } from './assets.ts'
import { Board } from './poller.ts'
import { ICON } from './icon.ts'

interface UiOptions {
  /** Whether people may ask a holder to release, and take a lock away. Default false. */
  readonly allowRelease?: boolean
  /** The URL of the server. The page shows it in its title and in commands, without the password. Default: none, and no commands. */
  readonly url?: string
  /**
   * Watch the locks all the time, so that the page can show the last 24 hours. With the name of a file, it remembers them across restarts. Each
   * program needs its own file. Default: watch only while a page is open.
   */
  readonly history?: boolean | string
}

/** Handles a `Request`, or a request of `node:http` or `node:http2`, and so of Express and similar frameworks. */
export interface Dashboard {
  (
    request: IncomingMessage | Http2ServerRequest,
    response: ServerResponse | Http2ServerResponse,
  ): Promise<void>
  // Next.js checks the last signature.
  (request: Request): Promise<Response>
}

/** @param base the path from the page to its files */
const page = (base: string): string => `<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Locks</title>
<link rel="icon" href="${ICON}">
<link rel="stylesheet" href="${base}style.css">
</head>
<body><div id="app"><noscript>This page needs JavaScript. <code>holdfast ls</code> shows the same.</noscript></div><script src="${base}app.js"></script></body>
</html>`

const HEADERS = {
  'content-security-policy':
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
  'x-content-type-options': 'nosniff',
  'referrer-policy': 'no-referrer',
  'cache-control': 'no-store',
}

/**
 * Make a request handler that serves the dashboard. Mount it at any path, with all paths below it, behind your own authentication.
 *
 * @example
 * ```ts
 * import { ui } from 'holdfast/ui'
 *
 * const dashboard = ui(locks)
 * app.all('/admin/locks/*', (c) => dashboard(c.req.raw)) // Hono
 * app.use('/admin/locks', dashboard) // Express
 * ```
 */
export function ui(locks: Locks, options: UiOptions = {}): Dashboard {
  checkKnown(options, new Set(['allowRelease', 'url', 'history']))
  if (typeof (locks as Partial<Locks> | undefined)?.list !== 'function')
    throw new ArgumentTypeError('ui needs the locks: ui(connect(url))')
  const { allowRelease = false, url, history } = options
  checkText(url, 'url')
  const board = new Board(
    locks,
    url === undefined ? undefined : withoutPassword(url),
    undefined,
    history,
  )

  const handle = async (request: Request): Promise<Response> => {
    const { pathname, searchParams } = new URL(request.url)
    const file = pathname.slice(pathname.lastIndexOf('/') + 1)
    if (file === 'release')
      return allowRelease ? release(board, request) : answer(403, 'This dashboard is read-only.')
    if (request.method !== 'GET' && request.method !== 'HEAD')
      return answer(405, 'Only GET is allowed.')
    const [type, read] = ASSETS.get(file) ?? []
    if (read) return answer(200, read(), type)
    if (file === 'data')
      return json(await board.snapshot(Object.fromEntries(searchParams), allowRelease))
    // The links in the page are relative, so it works under any path, with or without a slash at the end.
    return answer(200, page(file === '' ? '' : `./${file}/`), 'text/html')
  }
  const serve = async (
    request: Request | Incoming,
    response: ServerResponse,
  ): Promise<Response | void> => {
    // A second argument proves nothing: Next.js gives one with a `Request`.
    if (typeof request.headers.get === 'function') return handle(request as Request)
    try {
      const answered = await handle(requestOf(request as Incoming))
      response
        .writeHead(answered.status, Object.fromEntries(answered.headers))
        .end(await answered.text())
    } catch (error) {
      response.writeHead(500).end(messageOf(error))
    }
  }
  return serve as Dashboard
}

/** Express cuts the path at which a handler is mounted from `url`. */
type Incoming = IncomingMessage & { readonly originalUrl?: string }

function requestOf({ method = 'GET', headers, url = '/', originalUrl = url }: Incoming): Request {
  // HTTP/2 has the host in `:authority`, and others that are not headers of a `Request`.
  const { ':authority': host, ...all } = headers
  const sent = Object.entries({ host, ...all }).filter(
    ([name, value]) => value !== undefined && !name.startsWith(':'),
  )
  return new Request(new URL(originalUrl, 'http://localhost'), {
    method,
    headers: sent.map(([name, value]) => [name, String(value)]),
  })
}

function answer(status: number, text: string, type = 'text/plain'): Response {
  return new Response(text, {
    status,
    headers: { ...HEADERS, 'content-type': `${type}; charset=utf-8` },
  })
}

function json(value: unknown): Response {
  return answer(200, JSON.stringify(value), 'application/json')
}

/**
 * A browser only sends this header to another origin if that origin allows it, and this one does not. So another website cannot release a lock.
 * The request has no body, because many servers have read that before they call a handler.
 */
async function release(board: Board, { method, headers, url }: Request): Promise<Response> {
  const { host: ownHost, searchParams } = new URL(url)
  const origin = headers.get('origin')
  const host = headers.get('host') ?? ownHost
  // Behind a proxy, the host may be that of the upstream. So the browser's own word counts first.
  const site = headers.get('sec-fetch-site')
  const isOwn = site
    ? site === 'same-origin'
    : !origin || (URL.canParse(origin) && new URL(origin).host === host)
  if (method !== 'POST' || !isOwn || !headers.has('x-holdfast'))
    return answer(403, 'Only the dashboard itself can release a lock.')
  try {
    const { name, kind, fencingToken, ask } = Object.fromEntries(searchParams)
    return json({
      released: await board.release(
        name!,
        BigInt(fencingToken!),
        kind as QueueKind,
        ask === 'true',
      ),
    })
  } catch (error) {
    return answer(400, messageOf(error))
  }
}
