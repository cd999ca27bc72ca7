/**
 * Imitates the script check in the proxy of an Alibaba Cloud cluster, after the replies in
 * redisson/redisson#4221: the key of a `redis.call` must be a bare `KEYS[n]`.
 */

import { once } from 'node:events'
import { type AddressInfo, connect, createServer } from 'node:net'
import { pipeline } from 'node:stream'

const COMPUTED_KEY = /redis\.p?call\('\w+', (?!KEYS\[\w+\][,)])/
const REFUSAL =
  "return redis.error_reply('ERR bad lua script for redis cluster, all the keys that the script uses should be passed using the KEYS array, and KEYS should not be in expression')"

interface AlibabaProxy {
  readonly url: string
  /** The instance parameters. A change applies to the next command. */
  readonly parameters: Map<string, string>
  end(): Promise<void>
}

export async function startAlibabaProxy(redisPort: number): Promise<AlibabaProxy> {
  const parameters = new Map([['script_check_enable', '1']])

  /** Replaces a refused script, so that Redis sends the refusal in order with its other replies. */
  async function* checkScripts(chunks: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
    let pending = ''
    for await (const chunk of chunks) {
      pending += chunk.toString('latin1')
      for (;;) {
        const [header, arrayHeader = '', length] = /^(\*\d+\r\n)?\$(\d+)\r\n/.exec(pending) ?? []
        if (!header) break
        const end = header.length + Number(length)
        if (pending.length < end + 2) break
        const argument = pending.slice(header.length, end)
        pending = pending.slice(end + 2)
        const isRefused =
          parameters.get('script_check_enable') !== '0' && COMPUTED_KEY.test(argument)
        const checked = isRefused ? REFUSAL : argument
        yield Buffer.from(`${arrayHeader}$${checked.length}\r\n${checked}\r\n`, 'latin1')
      }
    }
  }

  const stop = new AbortController()
  const listener = createServer((client) => {
    const server = connect({ port: redisPort, host: '127.0.0.1', signal: stop.signal })
    // An error closes both sockets, which the client reports.
    pipeline(client, checkScripts, server, client, () => {})
  })
  await once(listener.listen(0, '127.0.0.1'), 'listening')
  return {
    url: `redis://127.0.0.1:${(listener.address() as AddressInfo).port}`,
    parameters,
    async end() {
      stop.abort()
      await once(listener.close(), 'close')
    },
  }
}
