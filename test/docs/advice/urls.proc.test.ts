/** Passes the connection strings of other tools, and locks with the URL that the error suggests. */

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { admin, server as postgres, useServer } from '../../backends/postgres/helpers.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { CliProcess } from '../../harness/helpers/cli.ts'
import { queryMysql } from '../../harness/servers/admin.ts'
import { createCertificates } from '../../harness/servers/certificates.ts'
import { DatabaseServer, POSTGRES, SECURED_MARIADB } from '../../harness/servers/database.ts'
import { Etcd } from '../../harness/servers/etcd.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { expectLock, extract, readFinding, withLocks } from './helpers.ts'

const PASSWORD = 'Tulip7'
const directory = mkdtempSync(join(tmpdir(), 'holdfast-urls-'))
const file = (name: string): string => join(directory, name)
beforeAll(() => createCertificates(directory))
afterAll(() => rmSync(directory, { recursive: true, force: true }))

/** Returns the URL that the error for `text` suggests, with its placeholders filled in. */
async function followAdvice(text: string, scheme: string): Promise<string> {
  const message = await withLocks(text, (locks) => locks.run('a', () => 'accepted')).catch(String)
  expect(message).not.toContain(PASSWORD)
  return extract(message, new RegExp(`write (${scheme}[^\\s;]+)`))
    .replace('USER', 'app')
    .replace('PASSWORD', PASSWORD)
    .replace('DATABASE', 'shop')
}

/** Expects that a lock through `url` is in the same place as one through `reference`. */
async function expectSameLocks(url: string, reference: string): Promise<void> {
  const tryReference = () => withLocks(reference, (locks) => locks.tryAcquire('a'))
  expect(await withLocks(url, (locks) => locks.run('a', tryReference))).toBeUndefined()
}

describe('redis', () => {
  let server: RedisServer
  let tlsPort: number
  beforeAll(async () => {
    tlsPort = await freePort()
    server = await RedisServer.start(
      ...['--requirepass', PASSWORD, '--unixsocket', file('redis.sock')],
      ...['--user', 'app', 'on', `>${PASSWORD}`, '~*', '&*', '+@all'],
      ...['--user', 'open', 'on', 'nopass', '~*', '&*', '+@all'],
      ...['--tls-port', String(tlsPort), '--tls-auth-clients', 'no'],
      ...['--tls-cert-file', file('server.crt'), '--tls-key-file', file('server.key')],
    )
  })
  afterAll(() => server?.end())
  const fill = (text: string): string =>
    text.replace('HOST', `127.0.0.1:${server.port}`).replace('SOCKET', file('redis.sock'))

  test.each([
    [`redis://HOST?password=${PASSWORD}`, 0],
    [`redis://:${PASSWORD}@HOST?db=2`, 2],
    [`redis://HOST/3?username=app&password=${PASSWORD}&connectTimeout=500`, 3],
    [`:${PASSWORD}@HOST`, 0],
    [`HOST?password=${PASSWORD}&db=1`, 1],
    [`SOCKET?password=${PASSWORD}&db=4`, 4],
    [`unix://app:${PASSWORD}@SOCKET?db=5`, 5],
    [`tcp://HOST?database=6&password=${PASSWORD}&read_write_timeout=0`, 6],
  ])('%s', async (text, database) => {
    const url = await followAdvice(fill(text), 'redis')
    await expectSameLocks(url, fill(`redis://:${PASSWORD}@HOST/${database}`))
  })

  test("redis-cli's password without a colon", async () => {
    const text = fill(`redis://${PASSWORD}@HOST/2`)
    const message = await withLocks(text, (locks) => locks.run('a', () => 'accepted')).catch(String)
    expect(message).not.toContain(PASSWORD)
    const login = extract(message, /write (\S+)/).replace('PASSWORD', PASSWORD)
    const url = text.replace(`://${PASSWORD}@`, login)
    await expectSameLocks(url, fill(`redis://app:${PASSWORD}@HOST/2`))
  })

  test("Predis's tls://", async () => {
    const url = await followAdvice(`tls://127.0.0.1:${tlsPort}?password=${PASSWORD}`, 'redis')
    const env = { NODE_EXTRA_CA_CERTS: file('ca.crt') }
    const cli = new CliProcess(['run', 'a', '--url', url, '--', 'echo', 'ran'], { env })
    expect(await cli.ended).toMatchObject({ code: 0, stdout: 'ran\n' })
  })

  test("doctor and ls advise on redis-cli's URL, but a user needs no password", async () => {
    const finding = await readFinding(fill(`redis://${PASSWORD}@HOST`), '://:PASSWORD@')
    expect(finding).not.toContain(PASSWORD)
    const { stderr } = await new CliProcess(['ls', '--url', fill(`redis://${PASSWORD}@HOST`)]).ended
    expect(stderr).toContain('://:PASSWORD@')
    await expectLock(fill('redis://open@HOST'))
  })
})

describe('etcd', () => {
  test('the endpoints of etcdctl', async () => {
    const { members } = closeAfterTest(await Etcd.start())
    const host = `127.0.0.1:${members[0]!.port}`
    for (const text of [`http://${host}`, `http://${host},http://${host}`, `${host},${host}`])
      await expectLock(await followAdvice(text, 'etcd'))
  })

  test('an endpoint with TLS', async () => {
    const { endpoints } = closeAfterTest(await Etcd.start(1, { certificates: directory }))
    // etcdctl gets these files as flags.
    const files = `ca=${file('ca.crt')}&cert=${file('client.crt')}&key=${file('client.key')}`
    await expectLock(`${await followAdvice(endpoints.join(), 'etcd')}?${files}`)
  })
})

describe.skipIf(DatabaseServer.isMissing(POSTGRES))('postgres', () => {
  useServer(POSTGRES)
  beforeAll(async () => {
    await admin.query(`CREATE ROLE app LOGIN PASSWORD '${PASSWORD}'`)
    await admin.query('CREATE DATABASE shop OWNER app')
  })
  const fill = (text: string): string => text.replace('PORT', String(postgres.port))

  test.each([
    `jdbc:postgresql://127.0.0.1:PORT/shop?user=app&password=${PASSWORD}&ssl=false&tcpKeepAlive=true`,
    'jdbc:postgresql://127.0.0.1:PORT/shop',
    `postgresql+asyncpg://app:${PASSWORD}@127.0.0.1:PORT/shop?ssl=prefer`,
    `pgsql://app:${PASSWORD}@127.0.0.1:PORT/shop?serverVersion=16&charset=utf8`,
    'pgsql:host=127.0.0.1;port=PORT;dbname=shop',
    `host=127.0.0.1 port=PORT dbname=shop user=app password='${PASSWORD}' connect_timeout=10`,
    'host=127.0.0.1,127.0.0.1 port=PORT dbname=shop user=app',
    '127.0.0.1:PORT',
  ])('%s', async (text) => {
    const url = await followAdvice(fill(text), 'postgres')
    await expectSameLocks(url, fill('postgres://app@127.0.0.1:PORT/shop'))
  })
})

describe.skipIf(DatabaseServer.isMissing(SECURED_MARIADB))('mysql', () => {
  let server: DatabaseServer
  beforeAll(async () => {
    server = await DatabaseServer.start(SECURED_MARIADB)
    const user = [`CREATE USER app IDENTIFIED BY '${PASSWORD}'`, 'GRANT ALL ON shop.* TO app']
    await queryMysql(server.port, 'CREATE DATABASE shop', ...user)
  })
  afterAll(() => server?.end())
  const fill = (text: string): string => text.replace('PORT', String(server.port))

  test.each([
    `jdbc:mysql://127.0.0.1:PORT/shop?user=app&password=${PASSWORD}&useSSL=false&serverTimezone=UTC`,
    'jdbc:mysql://127.0.0.1:PORT/shop?sslMode=REQUIRED&allowPublicKeyRetrieval=true',
    'jdbc:mariadb://127.0.0.1:PORT/shop?sslMode=trust',
    `mysql+pymysql://app:${PASSWORD}@127.0.0.1:PORT/shop?charset=utf8mb4`,
    `pdo-mysql://app:${PASSWORD}@127.0.0.1:PORT/shop?serverVersion=mariadb-10.11.2`,
    'mysql:host=127.0.0.1;port=PORT;dbname=shop;charset=utf8mb4',
  ])('%s', async (text) => {
    const url = await followAdvice(fill(text), '(?:mysql|mariadb)')
    await expectSameLocks(url, fill('mysql://root@127.0.0.1:PORT/shop'))
  })

  test.each([
    `mysql://127.0.0.1:PORT/shop?user=app&password=${PASSWORD}`,
    `mysql://app:${PASSWORD}@127.0.0.1:PORT/shop?serverVersion=8.0.32&charset=utf8mb4`,
  ])('%s needs no advice', (url) => expectLock(fill(url)))
})
