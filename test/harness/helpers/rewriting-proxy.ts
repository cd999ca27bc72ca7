import { once } from 'node:events'
import { type AddressInfo, connect as connectTo, createServer } from 'node:net'
import { onTestFinished } from 'vitest'

/** Starts a proxy that rewrites the client's packets, and returns its URL. Lengths must not change. */
export async function startRewritingProxy(
  url: string,
  rewrite: (packet: string) => string,
): Promise<string> {
  const proxy = createServer((client) => {
    const upstream = connectTo(Number(new URL(url).port), '127.0.0.1')
    // Either side may close while the other is still writing.
    for (const socket of [client, upstream]) socket.on('error', () => {})
    client.on('data', (data) => upstream.write(rewrite(data.toString('latin1')), 'latin1'))
    client.on('close', () => upstream.destroy())
    upstream.pipe(client)
  })
  onTestFinished(() => void proxy.close())
  await once(proxy.listen(0, '127.0.0.1'), 'listening')
  return url.replace(/:\d+\//, `:${(proxy.address() as AddressInfo).port}/`)
}
