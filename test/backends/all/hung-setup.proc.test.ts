/** A holder reconnects to a primary that hangs, and the address then leads to another server. */

import { once } from 'node:events'
import { type AddressInfo, createServer, type Socket } from 'node:net'
import { expect, onTestFinished, test } from 'vitest'
import { connect } from '../../harness/connect.ts'
import { BACKEND_SERVERS } from '../../harness/helpers/backend-servers.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'

/** Starts a server that accepts connections, and never replies. */
async function startHungServer(): Promise<{ port: number; sockets: Socket[] }> {
  const sockets: Socket[] = []
  const server = createServer((socket) => sockets.push(socket.on('error', () => {}).resume()))
  await once(server.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => {
    for (const socket of sockets) socket.destroy()
    server.close()
  })
  return { port: (server.address() as AddressInfo).port, sockets }
}

test.for(BACKEND_SERVERS.filter(([kind]) => ['redis', 'postgres'].includes(kind)))(
  '%s: the holder keeps dialing beside the hung set-up, and learns of its loss',
  async ([, start]) => {
    const [primary, promoted] = [closeAfterTest(await start()), closeAfterTest(await start())]
    const [primaryPort, promotedPort] = [primary, promoted].map(({ url }) => new URL(url).port)
    const hung = await startHungServer()
    const endpoint = closeAfterTest(await TcpProxy.start(Number(primaryPort)))
    // With these times, no reset starts another set-up.
    const locks = closeAfterTest(
      connect(primary.url.replace(primaryPort!, String(endpoint.port)), {
        ttl: '1h',
        requestTimeoutMs: 600_000,
        logger: { warn() {}, debug() {} },
      }),
    )
    const lease = await locks.acquire('a')
    endpoint.redirect(hung.port)
    await expect.poll(() => hung.sockets.length).toBeGreaterThanOrEqual(4)
    expect(hung.sockets[0]!.closed).toBe(false)
    endpoint.redirectNew(Number(promotedPort))
    await once(lease.signal, 'abort')
    expect(lease.signal.reason).toMatchObject({ reason: 'not-found' })
  },
)
