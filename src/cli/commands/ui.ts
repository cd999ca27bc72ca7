/** `holdfast ui`: the dashboard, on the loopback address. */
import { once } from 'node:events'
import type { IncomingMessage } from 'node:http'
import type { AddressInfo } from 'node:net'
import { codeOf, messageOf } from '../../util/error-info.ts'
import type { CliCommand } from '../args.ts'
import { COMMON, define } from '../args.ts'
import { adviseServer, withLocks } from '../open-client.ts'
import { EXIT, ExitError } from '../exit.ts'
import { answer } from '../output.ts'

/**
 * An address instead of a name. Otherwise: 1. the browser has a page of another website open;  2. the name of that website is made to mean
 * this machine;  3. the browser takes this dashboard for a part of that website.
 */
const NO_NAME = /^(?:localhost|[\d.]+|\[[\da-f:.]+\])(?::\d+)?$/i
/** A browser opens six connections for a page. */
const CONNECTIONS_MAX = 200

export const ui: CliCommand = define({
  summary: 'show all locks in the browser',
  about: [
    'Serve a web page until Ctrl-C, and print its URL. The page shows what is wrong, who holds each lock, who is waiting, and what happened in the last 24 hours.',
    'Only people who know the printed URL can open the page. On a machine that you share, others can see that URL. There, set HOLDFAST_UI_PASSWORD, and the page asks for that password instead.',
  ],
  options: {
    port: { short: 'p', value: 'N', help: 'the port to listen on; default: a free one' },
    host: { value: 'ADDRESS', help: 'the address to listen on; default: 127.0.0.1' },
    'allow-release': { help: 'let the page ask holders to release, and take locks away' },
    'history-file': {
      value: 'FILE',
      help: 'remember the last 24 hours in this file of at most 20 MB, also after a restart',
    },
    ...COMMON,
  },
  examples: [{ text: 'the locks on a Redis server', line: 'holdfast ui --url redis://my-redis' }],
  async start({ values }) {
    const {
      url,
      host = '127.0.0.1',
      port = 0,
      'allow-release': allowRelease,
      'history-file': history = true,
    } = values
    adviseServer(url)
    // No other command needs these.
    const { ui: dashboard } = await import('../../ui/index.ts')
    const { createServer } = process.getBuiltinModule('node:http')
    const { randomBytes } = process.getBuiltinModule('node:crypto')
    // Not an option: everybody on a machine can read the options of a command.
    const password = process.env['HOLDFAST_UI_PASSWORD']
    // Other users of this machine can reach the page, and so can other websites in this browser. But they do not know this path.
    const path = password ? '/' : `/${randomBytes(16).toString('base64url')}/`
    return withLocks(url, async (locks) => {
      // People copy commands from the page into other terminals, where HOLDFAST_URL has another value, or none.
      const handle = dashboard(locks, {
        allowRelease,
        history,
        url: url ?? process.env['HOLDFAST_URL'] ?? 'file:',
      })
      const server = createServer((incoming, outgoing) => {
        const isInvited = password
          ? isSame(passwordOf(incoming), password)
          : isSame(incoming.url!.slice(0, path.length), path) &&
            NO_NAME.test(incoming.headers.host ?? '')
        if (isInvited) void handle(incoming, outgoing)
        else if (password)
          outgoing.writeHead(401, { 'www-authenticate': 'Basic realm="holdfast"' }).end()
        else outgoing.writeHead(403).end('Open the whole URL that holdfast ui has printed.')
      })
      server.maxConnections = CONNECTIONS_MAX
      try {
        await once(server.listen(port, host), 'listening')
      } catch (error) {
        const why = codeOf(error) === 'EADDRINUSE' ? `port ${port} is in use` : messageOf(error)
        throw new ExitError(
          port > 65_535 ? EXIT.usage : EXIT.unavailable,
          `${why}; use another --port or --host`,
        )
      }
      const { port: given } = server.address() as AddressInfo
      const address = `http://${host.includes(':') ? `[${host}]` : host}:${given}${path}`
      answer(`${address}\n`, { url: address })
      const signal = await Promise.race(
        (['SIGINT', 'SIGTERM', 'SIGHUP'] as const).map((each) =>
          once(process, each).then(() => each),
        ),
      )
      server.close()
      server.closeAllConnections()
      return { signal }
    })
  },
})

/** The password that a browser sends, with any user name. */
function passwordOf({ headers }: IncomingMessage): string {
  const [, given = ''] = headers.authorization?.split(' ') ?? []
  return Buffer.from(given, 'base64')
    .toString()
    .replace(/^[^:]*:/, '')
}

/** Compares secrets in a time that does not depend on them. */
function isSame(one: string, other: string): boolean {
  const { createHash, timingSafeEqual } = process.getBuiltinModule('node:crypto')
  const hash = (text: string): Buffer => createHash('sha256').update(text).digest()
  return timingSafeEqual(hash(one), hash(other))
}
