/**
 * Injects messages into the connections of a waiter. An exception that escapes from a driver's
 * parser would end an application's process, and fails this file.
 */

import { once } from 'node:events'
import { type AddressInfo, connect as connectTcp, createServer, type Socket } from 'node:net'
import { pipeline } from 'node:stream'
import { Redis as Redis5 } from 'ioredis5'
import postgres from 'postgres'
import { createClient } from 'redis'
import { describe, expect, onTestFinished, test } from 'vitest'
import { PostgresBackend } from '../../../src/backends/postgres/backend.ts'
import { connectToFirstWritableServer } from '../../../src/backends/postgres/connection.ts'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { DatabaseServer, MARIADB, MONGODB, POSTGRES } from '../../harness/servers/database.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

interface Scenario {
  readonly url: string
  /** Matches the request after whose reply a connection is a stream. */
  readonly subscription: RegExp
  readonly messages: readonly string[]
  readonly toTarget?: (url: string) => Parameters<typeof connect>[0]
}

/** Expects, for each message, that a waiter which has received it is still granted its lock. */
async function expectHandovers(scenario: Scenario): Promise<void> {
  const { url, subscription, messages, toTarget = String } = scenario
  const { port } = new URL(url)
  const holder = closeAfterTest(connect(url, { ttl: '5m', wait: '1m' }))
  const handOver = async (message: string, index: number): Promise<void> => {
    let stream: Socket | undefined
    const proxy = createServer({ noDelay: true }, (client) => {
      const server = connectTcp(Number(port), '127.0.0.1')
      pipeline(client, server, client, () => {})
      client.on('data', (request) => {
        if (subscription.test(String(request))) server.once('data', () => (stream = client))
      })
    })
    await once(proxy.listen(0, '127.0.0.1'), 'listening')
    onTestFinished(() => void proxy.close())
    const proxyUrl = url.replace(port, String((proxy.address() as AddressInfo).port))
    const lease = await holder.acquire(`lock:${index}`)
    await using waiter = connect(toTarget(proxyUrl), { wait: '1m' })
    const waiting = waiter.run(lease.name, () => 'ran')
    await expect.poll(() => stream).toBeDefined()
    await new Promise((resolve) => stream?.write(message, 'latin1', resolve))
    await lease.release()
    expect(await waiting, JSON.stringify(message)).toBe('ran')
  }
  await Promise.all(messages.map(handOver))
}

const STRAY_REPLIES = [
  '?\r\n',
  '+OK\r\n',
  '-ERR unasked\r\n',
  '*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1\r\n\xff\r\n',
]
/** No real server sends these. ioredis 6 itself throws on them; see SECURITY.md. */
const MALFORMED_FRAMES = [
  '*1\r\n$7\r\nmessage\r\n',
  '*3\r\n$7\r\nmessage\r\n$-1\r\n$-1\r\n',
  '>1\r\n$7\r\nmessage\r\n',
  '*0\r\n',
  '$-1\r\n',
  '*1\r\n$9\r\nsubscribe\r\n',
  '*1\r\n$8\r\npmessage\r\n',
]

test.each([
  ['ioredis', String],
  ['ioredis 5', (url: string) => new Redis5(url, { lazyConnect: true })],
  ['node-redis', (url: string) => createClient({ url })],
])('a waiter survives damaged pub/sub messages with %s', async (driver, toTarget) => {
  const messages = driver === 'ioredis' ? STRAY_REPLIES : [...STRAY_REPLIES, ...MALFORMED_FRAMES]
  const { url } = closeAfterTest(await RedisServer.start())
  await expectHandovers({ url, subscription: /subscribe/i, messages, toTarget })
})

describe.skipIf(DatabaseServer.isMissing(POSTGRES))('postgres', () => {
  const frame = (type: string, body: string): string =>
    `${type}\0\0\0${String.fromCharCode(4 + body.length)}${body}`
  const withPostgresJs = (url: string): PostgresBackend =>
    new PostgresBackend((events, closing) =>
      connectToFirstWritableServer(parsePostgresUrl(url), events, closing, undefined, async () => ({
        postgres,
      })),
    )

  test.each([
    ['pg', String],
    ['postgres.js', withPostgresJs],
  ])('a waiter survives damaged notifications with %s', async (_, toTarget) => {
    const messages = [
      frame('A', ''),
      frame('A', '\0\0\0\0holdfast_announcements\0\xff\0'),
      frame('D', '\0\x09'),
      frame('R', '\0\0\0\x63'),
      frame('?', ''),
    ]
    const { port } = closeAfterTest(await DatabaseServer.start(POSTGRES))
    const url = `postgres://test@127.0.0.1:${port}/postgres`
    await expectHandovers({ url, subscription: /LISTEN/, messages, toTarget })
  })
})

test.skipIf(DatabaseServer.isMissing(MARIADB))(
  'a waiter survives stray MySQL packets',
  async () => {
    const { server, url } = await startMariadb()
    closeAfterTest(server)
    const messages = ['\0\0\0\0', '\x01\0\0\0\xff', '\x01\0\0\x01\xfe']
    await expectHandovers({ url, subscription: /SELECT name, summary/, messages })
  },
)

test.skipIf(DatabaseServer.isMissing(MONGODB))(
  'a waiter survives a damaged change stream',
  async () => {
    const { port } = closeAfterTest(await DatabaseServer.start(MONGODB))
    const url = `mongodb://127.0.0.1:${port}/shop?directConnection=true`
    const messages = ['\xff\xff\xff\xff', '\x05\0\0\0\0', '\x20\0\0\0'.padEnd(32, '\x01')]
    await expectHandovers({ url, subscription: /getMore/, messages })
  },
)
