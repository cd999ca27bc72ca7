/** A login with MySQL 8's caching_sha2_password, which MariaDB lacks, on a connection without TLS. */

import { generateKeyPairSync } from 'node:crypto'
import { on, once } from 'node:events'
import { type AddressInfo, createServer, type Socket } from 'node:net'
import { createPool } from 'mysql2'
import { expect, onTestFinished, test } from 'vitest'
import type { MysqlPool } from '../../../src/backends/mysql/url.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'

const serverPublicKey = generateKeyPairSync('rsa', { modulusLength: 2048 }).publicKey.export({
  type: 'spki',
  format: 'pem',
})
const SALT = `${'s'.repeat(8)}\0\xdf\xf7\x08\x02\0\x08\0\x15${'\0'.repeat(10)}${'s'.repeat(12)}\0`
const GREETING = `\x0a8.0.36\0\x01\0\0\0${SALT}caching_sha2_password\0`
const PASSWORD_NOT_CACHED = '\x01\x04'
const KEY_REQUEST = 2

/** Asks for the password, and then denies access with a message that says how it was encrypted. */
async function serveLogin(socket: Socket): Promise<void> {
  const packets = on(socket, 'data')
  let sequence = -2
  const exchange = async (payload: string): Promise<Buffer> => {
    const header = Buffer.from([0, 0, 0, (sequence += 2)])
    header.writeUInt16LE(payload.length)
    socket.write(Buffer.concat([header, Buffer.from(payload, 'latin1')]))
    return ((await packets.next()).value as [Buffer])[0].subarray(4)
  }
  await exchange(GREETING)
  const reply = await exchange(PASSWORD_NOT_CACHED)
  const isKeyRequested = reply.equals(Buffer.of(KEY_REQUEST))
  if (isKeyRequested) await exchange(`\x01${serverPublicKey}`)
  await exchange(
    `\xff\x15\x04#28000got a password, with the ${isKeyRequested ? 'sent' : 'known'} key`,
  )
}

async function startServer(): Promise<string> {
  // The client resets the connection after a failed login.
  const server = createServer((socket) => void serveLogin(socket).catch(() => {}))
  onTestFinished(() => void server.close())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return `mysql://app:secret@127.0.0.1:${(server.address() as AddressInfo).port}/shop`
}

const tryLock = (target: string | MysqlPool): Promise<unknown> =>
  closeAfterTest(connect(target, { requestTimeoutMs: 60_000 })).tryAcquire('a')

test.each(['', '?allowPublicKeyRetrieval=false'])(
  "the server's key is not trusted by default, and the error says what to do: %j",
  async (query) => {
    const url = `${await startServer()}${query}`
    for (const target of [url, createPool(url)])
      await expect(tryLock(target)).rejects.toMatchObject({
        code: 'INVALID_CONFIG',
        message: expect.stringMatching(/\?ssl=true.*\?allowPublicKeyRetrieval=true/) as string,
      })
  },
)

test("a URL and a pool can allow a request for the server's key", async () => {
  const url = `${await startServer()}?allowPublicKeyRetrieval=true`
  for (const target of [url, createPool(url)])
    await expect(tryLock(target)).rejects.toThrow('got a password, with the sent key')
})

test("a pool's pinned key is used, even if the pool allows a request", async () => {
  const uri = await startServer()
  for (const allowPublicKeyRetrieval of [false, true])
    await expect(
      tryLock(createPool({ uri, serverPublicKey, allowPublicKeyRetrieval })),
    ).rejects.toThrow('got a password, with the known key')
})
