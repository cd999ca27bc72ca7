/** A MariaDB server that an operator has restricted: minimal permissions, TLS, or read-only. */

import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { connect as connectSocket, createServer } from 'node:net'
import { dirname, join } from 'node:path'
import { pipeline } from 'node:stream'
import {
  type Connection,
  createConnection,
  createPool,
  type PoolOptions,
  type RowDataPacket,
} from 'mysql2/promise'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { formatCreateTable } from '../../../src/backends/mysql/table.ts'
import type { Locks } from '../../../src/index.ts'
import { readSnippet } from '../../../tools/docs/pages.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { CliProcess } from '../../harness/helpers/cli.ts'
import { DatabaseServer, SECURED_MARIADB } from '../../harness/servers/database.ts'
import { expectEverythingWorks, expectSeparateNamespaces } from '../all/expect-namespaces.ts'

const isMissing = DatabaseServer.isMissing(SECURED_MARIADB)
let server: DatabaseServer
let url: string
let admin: Connection

beforeAll(async () => {
  if (isMissing) return
  server = await DatabaseServer.start(SECURED_MARIADB)
  url = `mysql://app:secret@127.0.0.1:${server.port}/shop`
  admin = await createConnection(`mysql://root@127.0.0.1:${server.port}`)
  await admin.query('CREATE DATABASE shop')
  await admin.query("CREATE USER app IDENTIFIED BY 'secret'")
  await admin.query('GRANT SELECT, INSERT, UPDATE, DELETE ON shop.* TO app')
})
afterAll(async () => {
  await admin?.end()
  await server?.end()
})

/** MySQL 8 and later need this for a user's first login without TLS. */
const allowKeyRetrieval = (targetUrl: string): string =>
  `${targetUrl}${targetUrl.includes('?') ? '&' : '?'}allowPublicKeyRetrieval=true`

function connectLocks(targetUrl = url): Locks {
  return closeAfterTest(connect(allowKeyRetrieval(targetUrl), { requestTimeoutMs: 10_000 }))
}

async function enableGlobal(name: string): Promise<void> {
  await admin.query(`SET GLOBAL ${name} = 1`)
  onTestFinished(async () => void (await admin.query(`SET GLOBAL ${name} = 0`)))
}

/** Ends all connections of this user. */
async function disconnect(user: string): Promise<void> {
  const kills =
    "SELECT CONCAT('KILL ', id) AS text FROM information_schema.processlist WHERE user = ?"
  // Killing a connection that has closed in the meantime is an error.
  for (const { text } of (await admin.query<RowDataPacket[]>(kills, [user]))[0])
    await admin.query(String(text)).catch(() => {})
}

describe.skipIf(isMissing)('mysql', () => {
  test('without permission to create the table, the error names the command that prints the schema', async () => {
    await expect(connectLocks().tryAcquire('a')).rejects.toThrow(
      'must create it with the SQL that `holdfast schema mysql` prints',
    )
    await admin.query(`USE shop`)
    await admin.query(formatCreateTable())
    expect(await connectLocks().run('a', () => 'ran')).toBe('ran')
  })

  test('locks work in a database of their own, created as documented', async () => {
    const locksUrl = `${url.slice(0, url.lastIndexOf('/'))}/locks`
    await expect(connectLocks(locksUrl).tryAcquire('a')).rejects.toThrow('create the database')
    for (const line of readSnippet('mysql-database').split('\n')) await admin.query(line)
    expect(await connectLocks(locksUrl).run('a', () => 'ran')).toBe('ran')
  })

  test('a user that has only one table can use everything, after the steps in its errors', async () => {
    await admin.query('CREATE DATABASE mall')
    await admin.query('USE mall')
    await admin.query("CREATE USER tenant IDENTIFIED BY 'secret'")
    await admin.query('CREATE TABLE orders (id INT)')
    await admin.query('GRANT SELECT ON orders TO tenant')
    const tenantUrl = `mysql://tenant:secret@127.0.0.1:${server.port}/mall`
    await expect(connectLocks(tenantUrl).tryAcquire('a')).rejects.toThrow('lockTable=')
    // A reserved word.
    const tableUrl = `${tenantUrl}?lockTable=lock`
    const message = await connectLocks(tableUrl).tryAcquire('a').then(String, String)
    const [, command = ''] = /`holdfast (schema .*)` prints/.exec(message) ?? []
    await admin.query(
      (await new CliProcess(command.replace('URL', tableUrl).split(' ')).ended).stdout,
    )
    await admin.query('GRANT SELECT, INSERT, UPDATE, DELETE ON `lock` TO tenant')
    await expectEverythingWorks(tableUrl, '"lock"')
    await expectSeparateNamespaces(tableUrl, `mysql://root@127.0.0.1:${server.port}/mall`)
  })

  test('lockTable creates a missing table for batches, and rejects a table of the application', async () => {
    await admin.query('CREATE DATABASE store')
    await admin.query(`CREATE TABLE store.settings
      (name VARCHAR(99), version VARCHAR(99), value TEXT, summary TEXT, expires_at DATETIME)`)
    const storeUrl = `mysql://root@127.0.0.1:${server.port}/store?lockTable=`
    await expect(connectLocks(`${storeUrl}settings`).tryAcquire('a')).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: expect.stringContaining('set lockTable to an unused name') as string,
    })
    // The batch statements have a derived table of this name.
    const locks = connectLocks(`${storeUrl}request`)
    await Promise.all(Array.from({ length: 30 }, (_, index) => locks.run(`${index}`, () => {})))
  })

  test('names and labels are preserved if init_connect sets another charset', async () => {
    await admin.query('USE shop')
    await admin.query(formatCreateTable())
    await admin.query("SET GLOBAL init_connect = 'SET NAMES latin1'")
    onTestFinished(async () => void (await admin.query("SET GLOBAL init_connect = ''")))
    for (const name of ['José', '订单', '🔒']) {
      await connectLocks().acquire(name, { label: name })
      await admin.query("SET GLOBAL init_connect = ''")
      expect(await connectLocks().tryAcquire(name)).toBeUndefined()
      expect((await connectLocks().admin.inspect(name))?.holders).toMatchObject([
        { owner: { label: name } },
      ])
      await admin.query("SET GLOBAL init_connect = 'SET NAMES latin1'")
    }
  })

  test('if the server requires TLS, the error names the parameter that fixes it', async () => {
    await enableGlobal('require_secure_transport')
    await expect(connectLocks().tryAcquire('b')).rejects.toThrow('?ssl=true')
    await expect(connectLocks(`${url}?ssl=true`).tryAcquire('b')).rejects.toThrow('certificate')
    expect(await connectLocks(`${url}?ssl=required`).run('b', () => 'ran')).toBe('ran')
    expect(await connectLocks(`${url}?ssl=required`).admin.diagnose()).toContainEqual(
      expect.objectContaining({ severity: 'warning', check: 'certificate' }),
    )
  })

  test.runIf(process.env['MYSQLD']).each(['ssl=required', 'allowPublicKeyRetrieval=true'])(
    'a password that MySQL has not cached is refused without TLS, and works with %s',
    async (query) => {
      await admin.query('FLUSH PRIVILEGES')
      const run = (targetUrl: string): Promise<string> =>
        closeAfterTest(connect(targetUrl, { requestTimeoutMs: 10_000 })).run('b', () => 'ran')
      await expect(run(url)).rejects.toMatchObject({ code: 'INVALID_CONFIG' })
      expect(await run(`${url}?${query}`)).toBe('ran')
    },
  )

  test('the URL may contain a CA certificate, as for mysql2', async () => {
    await enableGlobal('require_secure_transport')
    const [[row]] = await admin.query<RowDataPacket[]>('SELECT @@ssl_cert AS path')
    const ca = readFileSync(join(dirname(String(row!['path'])), 'ca.crt'), 'utf8')
    const options = encodeURIComponent(JSON.stringify({ ca }))
    expect(await connectLocks(`${url}?ssl=${options}`).run('b', () => 'ran')).toBe('ran')
    expect(() => connect(`${url}?ssl={ca}`)).toThrow('options in JSON')
  })

  test('the certificate must match the host name, unless ssl-mode is VERIFY_CA', async () => {
    const [[row]] = await admin.query<RowDataPacket[]>('SELECT @@ssl_cert AS path')
    // It has the address 127.0.0.1.
    const hostNameUrl = `${url.replace('127.0.0.1', 'localhost')}?ssl-ca=${join(dirname(String(row!['path'])), 'ca.crt')}`
    await expect(connectLocks(hostNameUrl).tryAcquire('b')).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
    })
    expect(await connectLocks(`${hostNameUrl}&ssl-mode=VERIFY_CA`).run('b', () => 'ran')).toBe(
      'ran',
    )
  })

  test('an IP address is verified against the certificate, like a host name', async () => {
    const [[row]] = await admin.query<RowDataPacket[]>('SELECT @@ssl_cert AS path')
    const listed = `${url}?ssl-ca=${join(dirname(String(row!['path'])), 'ca.crt')}`
    expect(await connectLocks(listed).run('b', () => 'ran')).toBe('ran')

    // The same server, under an address that its certificate does not list.
    const proxy = createServer((client) =>
      // The client resets the connection when it rejects the certificate.
      pipeline(client, connectSocket(server.port, '127.0.0.1'), client, () => {}),
    )
    await once(proxy.listen(server.port, '127.0.0.2'), 'listening')
    onTestFinished(() => void proxy.close())
    const unlisted = listed.replace('127.0.0.1', '127.0.0.2')
    await expect(connectLocks(unlisted).run('b', () => {})).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: expect.stringContaining("127.0.0.2 is not in the cert's list") as string,
    })
    expect(await connectLocks(`${unlisted}&ssl-mode=VERIFY_CA`).run('b', () => 'ran')).toBe('ran')
  })

  test('a user who requires a client certificate can name it and its key in the URL', async () => {
    const [[row]] = await admin.query<RowDataPacket[]>('SELECT @@ssl_cert AS path')
    const file = (name: string): string => join(dirname(String(row!['path'])), name)
    await admin.query("CREATE USER certified IDENTIFIED BY 'secret' REQUIRE X509")
    await admin.query('GRANT SELECT, INSERT, UPDATE, DELETE ON shop.* TO certified')
    const targetUrl = `${url.replace('app', 'certified')}?ssl-ca=${file('ca.crt')}`
    await expect(connectLocks(targetUrl).tryAcquire('b')).rejects.toMatchObject({
      code: 'PERMISSION_DENIED',
    })
    const urlWithCertificate = `${targetUrl}&ssl-cert=${file('client.crt')}&ssl-key=${file('client.key')}`
    expect(await connectLocks(urlWithCertificate).run('b', () => 'ran')).toBe('ran')
  })

  test('a password that is replaced in the pool, as with AWS IAM tokens, applies to the next connection', async () => {
    await admin.query("CREATE USER token IDENTIFIED BY 'old'")
    await admin.query('GRANT SELECT, INSERT, UPDATE, DELETE ON shop.* TO token')
    const pool = closeAfterTest(
      createPool(allowKeyRetrieval(url.replace('app:secret', 'token:old'))),
    )
    const locks = closeAfterTest(connect(pool))
    await locks.run('b', () => {})
    await admin.query("ALTER USER token IDENTIFIED BY 'new'")
    const { config } = pool.pool as unknown as {
      readonly config: { readonly connectionConfig: PoolOptions }
    }
    config.connectionConfig.password = 'new'
    await disconnect('token')
    expect(await locks.run('b', { wait: '30s' }, () => 'ran')).toBe('ran')
  })

  test.each([
    ['locked', 'ACCOUNT LOCK'],
    ['expired', 'PASSWORD EXPIRE'],
  ])(
    'if an account or password is %s, the error names the fix, after which a waiter gets the lock',
    async (user, change) => {
      await admin.query(`CREATE USER ${user} IDENTIFIED BY 'secret'`)
      await admin.query(`GRANT ALL ON shop.* TO ${user}`)
      const targetUrl = url.replace('app', user)
      const locks = connectLocks(targetUrl)
      await locks.run('b', () => {})
      await admin.query(`ALTER USER ${user} ${change}`)
      const message = expect.stringContaining('ALTER USER') as string
      await expect(connectLocks(targetUrl).tryAcquire('b')).rejects.toMatchObject({
        code: 'PERMISSION_DENIED',
        message,
      })

      await disconnect(user)
      await expect(locks.tryAcquire('b')).rejects.toMatchObject({ code: 'UNAVAILABLE', message })
      const waiting = locks.run('b', { wait: '30s' }, () => 'ran')
      await admin.query(`ALTER USER ${user} IDENTIFIED BY 'secret' ACCOUNT UNLOCK`)
      expect(await waiting).toBe('ran')
    },
  )

  test.skipIf(process.env['MYSQLD'])(
    "the error says so if the server rejects the client's host",
    async () => {
      const args: typeof SECURED_MARIADB.args = (...serverArgs) => [
        ...SECURED_MARIADB.args(...serverArgs),
        '--skip-name-resolve',
      ]
      const { port } = closeAfterTest(await DatabaseServer.start({ ...SECURED_MARIADB, args }))
      const root = closeAfterTest(await createConnection(`mysql://root@127.0.0.1:${port}`))
      await root.query("DROP USER root@'127.0.0.1'")
      const error = {
        code: 'PERMISSION_DENIED',
        message: expect.stringContaining('allow or unblock this host') as string,
      }
      await expect(
        connectLocks(`mysql://root@127.0.0.1:${port}/shop`).tryAcquire('b'),
      ).rejects.toMatchObject(error)
      await root.query('CREATE DATABASE shop')
      await root.query("GRANT ALL ON shop.* TO app@'127.0.0.1' IDENTIFIED BY 'secret'")
      await connectLocks(`mysql://app:secret@127.0.0.1:${port}/shop`).run('b', () => {})
    },
  )

  test.each(['socket', 'socketPath', 'unix_socket'])(
    'a URL with %s connects to that socket, and not to the host',
    async (name) => {
      const [[row]] = await admin.query<RowDataPacket[]>(
        'SELECT CONCAT(@@datadir, @@socket) AS path',
      )
      const targetUrl = `mysql://app:secret@localhost:1/shop?${name}=${String(row!['path'])}`
      expect(await connectLocks(targetUrl).run('b', () => 'ran')).toBe('ran')
    },
  )

  test('on a replica, the error and diagnose ask for the primary', async () => {
    await enableGlobal('read_only')
    const error = 'use the URL of the primary'
    await expect(connectLocks().tryAcquire('c')).rejects.toThrow(error)
    await expect(connectLocks().admin.diagnose()).rejects.toThrow(error)
  })
})
