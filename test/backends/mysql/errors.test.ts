/** Starts a fake MySQL server that rejects each login with an error, and returns its URL. */
import { once } from 'node:events'
import type { AddressInfo, Server } from 'node:net'
import { createServer } from 'mysql2'
import { expect, onTestFinished, test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'

async function startRejectingServer(code: number, message: string): Promise<string> {
  const { _server: server } = createServer((connection) => {
    connection.on('error', () => {})
    connection.serverHandshake({
      protocolVersion: 10,
      serverVersion: '8.0.36',
      connectionId: 1,
      statusFlags: 2,
      characterSet: 8,
      // Without TLS and compression.
      capabilityFlags: 0xff_f7df,
      authCallback: (_: unknown, reply: (_: null, error: object) => void) =>
        reply(null, { message, code }),
    })
  }) as unknown as { readonly _server: Server }
  onTestFinished(() => void server.close())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return `mysql://app:secret@127.0.0.1:${(server.address() as AddressInfo).port}/shop`
}

test.each([
  [
    'PlanetScale',
    1105,
    'Code: UNAVAILABLE\nserver does not allow insecure connections, client must use SSL/TLS',
    '?ssl=true',
  ],
  ['TiDB', 1105, 'Connections using insecure transport are prohibited.', '?ssl=true'],
  ['Azure', 9002, 'SSL connection is required. Please specify SSL options and retry.', '?ssl=true'],
  ['Debian, for root', 1698, "Access denied for user 'root'@'localhost'", 'another user'],
])(
  '%s rejects a login with its own message: the error says what to do',
  async (_, code, message, advice) => {
    await expect(
      closeAfterTest(connect(await startRejectingServer(code, message))).tryAcquire('a'),
    ).rejects.toThrow(advice)
  },
)
