/** The advice in the error of a connection that cannot be opened. */

import { once } from 'node:events'
import { type AddressInfo, createServer, type Socket } from 'node:net'
import { expect, onTestFinished, test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'

/** "Internal error", which is what MongoDB Atlas sends to an IP address that it does not know. */
const ALERT = Buffer.of(21, 3, 3, 0, 2, 2, 80)

test.each([
  'mongodb://HOST/shop?tls=true',
  'rediss://HOST',
  'postgres://me@HOST/shop?sslmode=require',
])('%s: the error does not blame the certificate of the server', async (url) => {
  const server = createServer((socket) => {
    socket.on('error', () => {})
    // PostgreSQL is first asked whether it can encrypt.
    socket.on('data', ({ length }) => void (length === 8 ? socket.write('S') : socket.end(ALERT)))
  })
  onTestFinished(() => void server.close())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const address = url.replace('HOST', `127.0.0.1:${(server.address() as AddressInfo).port}`)
  await expect(closeAfterTest(connect(address)).tryAcquire('a')).rejects.toThrow(
    'the server rejected the TLS handshake',
  )
})

const dropConnection = (socket: Socket): unknown => socket.once('data', () => socket.end())
const staySilent = (socket: Socket): unknown => socket.resume()

// Each case lasts until its `wait` ends.
test.concurrent.for([
  ['a port that drops connections', 'redis://HOST', dropConnection, 1],
  ['a sentinel that drops connections', 'redis+sentinel://HOST/main', dropConnection, 1],
  ['a dead sentinel before that one', 'redis+sentinel://127.0.0.1:1,HOST/main', dropConnection, 1],
  ['a silent sentinel', 'redis+sentinel://HOST/main', staySilent, 0],
  ['a failed lookup', 'redis://disconnected.invalid', staySilent, 0],
] as const)(
  'the error for %s neither guesses nor repeats itself',
  async ([, url, serve, adviceCount], context) => {
    const server = createServer((socket) => serve(socket.on('error', () => {})))
    context.onTestFinished(() => void server.close())
    await once(server.listen(0, '127.0.0.1'), 'listening')
    const address = url.replace('HOST', `127.0.0.1:${(server.address() as AddressInfo).port}`)
    const locks = connect(address)
    context.onTestFinished(() => locks.close())
    const message = await locks.acquire('a', { wait: '4s' }).then(String, String)
    expect(message).toMatch(/has been unavailable|; the last error was: /)
    expect(message.match(/check the port/g) ?? []).toHaveLength(adviceCount)
    expect(message).not.toMatch(/quorum|closed; the connection was lost/)
  },
)

test('the error for an etcd port that drops connections names the scheme for TLS', async () => {
  const server = createServer((socket) => dropConnection(socket.on('error', () => {})))
  onTestFinished(() => void server.close())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const locks = closeAfterTest(
    connect(`etcd://127.0.0.1:${(server.address() as AddressInfo).port}`),
  )
  await expect(locks.tryAcquire('a')).rejects.toThrow('must start with etcds://')
})
