/** Errors that the servers of the other tests cannot be made to send. */

import { once } from 'node:events'
import type { AddressInfo, Server } from 'node:net'
import { createServer } from 'mysql2'
import { expect, onTestFinished, test } from 'vitest'
import { createMysqlBackend } from '../../../src/backends/mysql/index.ts'
import { parseMysqlUrl } from '../../../src/backends/mysql/url.ts'
import { connect } from '../../../src/index.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'

/** Starts a fake MySQL server that rejects each login or each statement, and returns its URL. */
async function startRejectingServer(
  code: number,
  message: string,
  /** If set, logins succeed. */
  onLogin?: () => void,
): Promise<string> {
  const { _server: server } = createServer((connection) => {
    connection.on('error', () => {})
    // The driver's server does not restart the sequence numbers for each command.
    const server = connection as unknown as { sequenceId: number; writeError(_: object): void }
    const reject = (): void => {
      server.sequenceId = 1
      server.writeError({ message, code })
      server.sequenceId = 0
    }
    connection.on('query', reject).on('stmt_prepare', reject)
    connection.serverHandshake({
      protocolVersion: 10,
      serverVersion: '8.0.36',
      connectionId: 1,
      statusFlags: 2,
      characterSet: 8,
      // Without TLS and compression.
      capabilityFlags: 0xff_f7df,
      authCallback: (_: unknown, reply: (_: null, error?: object) => void) => {
        reply(null, onLogin ? undefined : { message, code })
        server.sequenceId = 0
        onLogin?.()
      },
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

test.each([
  ['a Galera node without a quorum', 1047, true],
  ['a shutdown', 1053, true],
  ['a failed commit', 1180, true],
  ['a read-only InnoDB', 1874, true],
  ['offline mode', 3032, true],
  ['a member that has left its group', 3100, true],
  ['a server that is not available', 3168, true],
  ['a killed session', 3169, true],
  ['a new primary with a backlog', 3781, true],
  ['a group that stops during an election', 3782, true],
  ['a member that fails during an election', 3783, true],
  ['a member that is joining', 3796, true],
  ['a member that is stopping', 3799, true],
  ['a read-only schema', 3989, true],
  ['a lack of threads', 1135, false],
  ['a full lock table', 1206, false],
  ['a changed table', 1412, false],
  ['a statement that must be prepared again', 1615, false],
  ['too many transactions', 1637, false],
  ['an aborted lock wait', 1689, false],
  ['a conflict in a group', 3101, false],
  ['ProxySQL without a server', 9001, false],
])('%s (%i) is transient; the client reconnects: %s', async (_, code, reconnects) => {
  let loginCount = 0
  const url = await startRejectingServer(code, 'no', () => (loginCount += 1))
  const backend = closeAfterTest(createMysqlBackend(parseMysqlUrl(url), 60_000))
  for (const _ of [1, 2]) {
    await expect(backend.execute([{ op: 'inspect', name: 'a' }])[0]).rejects.toMatchObject({
      code: 'UNAVAILABLE',
    })
  }
  expect(loginCount > 1).toBe(reconnects)
})
