/**
 * Connection set-up on every kind of server: Unix sockets, TLS, a wrong password, an unavailable
 * server, and an unexpected error. A new kind of server does not compile without a row here.
 */

import {
  chmodSync,
  chownSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { inspect } from 'node:util'
import { Redis } from 'ioredis'
import { MongoClient } from 'mongodb'
import { createConnection, createPool } from 'mysql2/promise'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import type { ServerKind } from '../../../src/backend-kit/backend-definition.ts'
import type { Locks, Target } from '../../../src/index.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { ETCD, REDIS_SERVER, versionOf } from '../../harness/servers/binaries.ts'
import { createCertificates } from '../../harness/servers/certificates.ts'
import {
  DatabaseServer,
  SECURED_MARIADB,
  POSTGRES,
  SINGLE_MONGODB,
} from '../../harness/servers/database.ts'
import { Etcd } from '../../harness/servers/etcd.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

/**
 * The URLs of one server, whose certificate is signed by a private CA. The user `app` has the
 * password `secret`.
 */
interface ServerUrls {
  readonly plain: string
  /** A port on which no server listens. */
  readonly refused: string
  /** Through a unix socket, if the server has one. */
  readonly socket?: string
  /** With TLS. The URL itself makes the client trust the certificate. */
  readonly trusted: string
  readonly untrusted: string
  /**
   * The server fails each command for the lock `broken` with an error that the backend does not
   * know.
   */
  readonly broken: string
  /** A user's client whose connections are all busy for a minute. `free` closes it. */
  busy?(): { readonly client: Target; free(): unknown }
  end(): Promise<unknown>
}

interface ServerSetup {
  readonly isMissing: boolean
  start(): Promise<ServerUrls>
}

const directory = mkdtempSync(join(tmpdir(), 'holdfast-servers-'))
const file = (name: string): string => join(directory, name)
beforeAll(async () => {
  await createCertificates(directory)
  writeFileSync(
    file('both.pem'),
    readFileSync(file('server.key')) + readFileSync(file('server.crt'), 'utf8'),
  )
  // The databases run as another user.
  chmodSync(directory, 0o777)
  for (const name of ['server.key', 'both.pem']) chmodSync(file(name), 0o644)
})
afterAll(() => rmSync(directory, { recursive: true }))

async function startRedis(
  ...extraArgs: string[]
): Promise<{ server: RedisServer; tls: number; admin: Redis }> {
  const tls = await freePort()
  const certificates = ['--tls-cert-file', file('server.crt'), '--tls-key-file', file('server.key')]
  const tlsArgs = [
    '--tls-port',
    `${tls}`,
    '--tls-auth-clients',
    'no',
    '--tls-ca-cert-file',
    file('ca.crt'),
  ]
  const server = await RedisServer.start(
    ...certificates,
    ...tlsArgs,
    '--requirepass',
    'secret',
    ...extraArgs,
  )
  const admin = new Redis(server.port, { password: 'secret' })
  return { server, tls, admin }
}

const SERVER_SETUPS: Readonly<Record<ServerKind, ServerSetup>> = {
  redis: {
    isMissing: versionOf(REDIS_SERVER) === undefined,
    async start() {
      const { server, tls, admin } = await startRedis('--unixsocket', file('redis'))
      const plain = `redis://:secret@127.0.0.1:${server.port}`
      const warmUpLocks = connect(plain, { requestTimeoutMs: 60_000 })
      await warmUpLocks.run('broken', () => {})
      await warmUpLocks.close()
      // Only the format is left.
      const key = 'holdfast:{lock:broken}'
      await admin.set(key, (await admin.getBuffer(key))!.subarray(0, 1))
      admin.disconnect()
      return {
        ...{
          plain,
          broken: plain,
          refused: 'redis://127.0.0.1:1',
          socket: `redis+unix://:secret@${file('redis')}`,
        },
        trusted: `rediss://:secret@127.0.0.1:${tls}?sslmode=require`,
        untrusted: `rediss://:secret@127.0.0.1:${tls}`,
        busy() {
          const client = new Redis(plain)
          client.blpop('nothing', 60).catch(() => {})
          return { client, free: () => client.disconnect() }
        },
        end: () => server.end(),
      }
    },
  },
  etcd: {
    isMissing: versionOf(ETCD) === undefined,
    async start() {
      const clusterOptions = [{}, { certificates: directory }, { args: ['--max-txn-ops', '1'] }]
      const [withUsers, tlsArgs, withTxnLimit] = await Promise.all(
        clusterOptions.map((setting) => Etcd.start(1, setting)),
      )
      for (const command of ['user add root:secret', 'user grant-role root root', 'auth enable'])
        await withUsers!.etcdctl(command.split(' '))
      const getAuthority = (etcd: Etcd): string => `127.0.0.1:${etcd.members[0]!.port}`
      const untrusted = `etcds://${getAuthority(tlsArgs!)}?cert=${file('client.crt')}&key=${file('client.key')}`
      return {
        ...{
          plain: `etcd://root:secret@${getAuthority(withUsers!)}`,
          refused: 'etcd://127.0.0.1:1',
          broken: `etcd://${getAuthority(withTxnLimit!)}`,
        },
        ...{ untrusted, trusted: `${untrusted}&ca=${file('ca.crt')}` },
        end: () => Promise.all([withUsers, tlsArgs, withTxnLimit].map((etcd) => etcd!.end())),
      }
    },
  },
  mysql: {
    isMissing: DatabaseServer.isMissing(SECURED_MARIADB),
    async start() {
      const args: typeof SECURED_MARIADB.args = (...serverArgs) => [
        ...SECURED_MARIADB.args(...serverArgs).filter((arg) => !/^--(?:socket|ssl)/.test(arg)),
        ...[
          `--socket=${file('mysql')}`,
          `--ssl-cert=${file('server.crt')}`,
          `--ssl-key=${file('server.key')}`,
        ],
      ]
      const server = await DatabaseServer.start({ ...SECURED_MARIADB, args })
      const plain = `mysql://app:secret@127.0.0.1:${server.port}/shop`
      const admin = await createConnection({
        port: server.port,
        user: 'root',
        multipleStatements: true,
      })
      await admin.query(
        "CREATE DATABASE shop; CREATE USER app IDENTIFIED BY 'secret'; GRANT ALL ON shop.* TO app",
      )
      const warmUpLocks = connect(plain, { requestTimeoutMs: 60_000 })
      await warmUpLocks.run('first', () => {})
      await warmUpLocks.close()
      await admin.query(`CREATE TRIGGER shop.refuse BEFORE INSERT ON shop.holdfast FOR EACH ROW
        IF NEW.name = 'lock:broken' THEN SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'not today'; END IF`)
      await admin.end()
      return {
        ...{ plain, broken: plain, refused: 'mysql://127.0.0.1:1/shop' },
        socket: `mysql://app:secret@localhost/shop?socket=${file('mysql')}`,
        ...{ trusted: `${plain}?ssl-ca=${file('ca.crt')}`, untrusted: `${plain}?ssl=true` },
        busy() {
          const client = createPool({ uri: plain, connectionLimit: 1 })
          client.query('SELECT SLEEP(60)').catch(() => {})
          return { client, free: () => client.end() }
        },
        end: () => server.end(),
      }
    },
  },
  mongodb: {
    isMissing: DatabaseServer.isMissing(SINGLE_MONGODB),
    async start() {
      const args: typeof SINGLE_MONGODB.args = (...serverArgs) => [
        ...SINGLE_MONGODB.args(...serverArgs).filter((arg) => arg !== '--nounixsocket'),
        ...['--auth', `--unixSocketPrefix=${directory}`, '--tlsMode=preferTLS'],
        ...[`--tlsCertificateKeyFile=${file('both.pem')}`, `--tlsCAFile=${file('ca.crt')}`],
        '--tlsAllowConnectionsWithoutCertificates',
      ]
      const server = await DatabaseServer.start({ ...SINGLE_MONGODB, args })
      const plain = `mongodb://app:secret@127.0.0.1:${server.port}/shop?authSource=admin`
      // The first user can be created without a login.
      const bootstrapClient = new MongoClient(`mongodb://127.0.0.1:${server.port}`)
      await bootstrapClient
        .db('admin')
        .command({ createUser: 'app', pwd: 'secret', roles: ['root'] })
      await bootstrapClient.close()
      const admin = new MongoClient(plain)
      await admin.db().createCollection('holdfast', { validator: { _id: { $ne: 'lock:broken' } } })
      await admin.close()
      const socket = encodeURIComponent(file(`mongodb-${server.port}.sock`))
      return {
        ...{ plain, broken: plain, refused: 'mongodb://127.0.0.1:1/shop' },
        socket: `mongodb://app:secret@${socket}/shop?authSource=admin`,
        ...{
          trusted: `${plain}&tls=true&tlsCAFile=${file('ca.crt')}`,
          untrusted: `${plain}&tls=true`,
        },
        busy() {
          const client = new MongoClient(plain, { maxPoolSize: 1 })
          const orders = client.db().collection('orders')
          const slow = async (): Promise<void> => {
            await orders.insertOne({})
            await orders.findOne({ $where: 'sleep(60000) || true' })
          }
          slow().catch(() => {})
          return { client, free: () => client.close(true) }
        },
        end: () => server.end(),
      }
    },
  },
  postgres: {
    isMissing: DatabaseServer.isMissing(POSTGRES),
    async start() {
      const args: typeof POSTGRES.args = (data, port) => {
        writeFileSync(
          join(data, 'pg_hba.conf'),
          'local all all trust\nhost all test all trust\nhost all all all md5\n',
        )
        // The server refuses a key that others can read.
        const { uid, gid } = statSync(data)
        const copiedFiles = ['server.crt', 'server.key'].map((name) => {
          writeFileSync(join(data, name), readFileSync(file(name)), { mode: 0o600 })
          chownSync(join(data, name), uid, gid)
          return join(data, name)
        })
        const settings = [
          'ssl=on',
          `ssl_cert_file=${copiedFiles[0]}`,
          `ssl_key_file=${copiedFiles[1]}`,
        ]
        const allSettings = [...settings, `unix_socket_directories=${directory}`]
        return [...POSTGRES.args(data, port), ...allSettings.flatMap((setting) => ['-c', setting])]
      }
      const server = await DatabaseServer.start({ ...POSTGRES, args })
      const plain = `postgres://app:secret@127.0.0.1:${server.port}/postgres`
      const admin = new pg.Client(`postgres://test@127.0.0.1:${server.port}/postgres`)
      await admin.connect()
      await admin.query("CREATE ROLE app LOGIN SUPERUSER PASSWORD 'secret'")
      const warmUpLocks = connect(plain, { requestTimeoutMs: 60_000 })
      await warmUpLocks.run('first', () => {})
      await warmUpLocks.close()
      await admin.query(`CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS
        $$ BEGIN IF NEW.name = 'lock:broken' THEN RAISE 'not today'; END IF; RETURN NEW; END $$`)
      await admin.query(
        'CREATE TRIGGER refuse BEFORE INSERT ON holdfast.names FOR EACH ROW EXECUTE FUNCTION refuse()',
      )
      await admin.end()
      return {
        ...{ plain, broken: plain, refused: 'postgres://127.0.0.1:1/postgres' },
        socket: `postgres://app:secret@/postgres?host=${directory}&port=${server.port}`,
        trusted: `${plain}?sslmode=verify-full&sslrootcert=${file('ca.crt')}`,
        untrusted: `${plain}?sslmode=verify-full`,
        busy() {
          const client = new pg.Pool({ connectionString: plain, max: 1 })
          client.query('SELECT pg_sleep(60)').catch(() => {})
          return { client, free: () => client.end() }
        },
        end: () => server.end(),
      }
    },
  },
}

/** Connects a client whose callers would wait for an hour. */
function connectWithLongWait(url: string): Locks {
  return closeAfterTest(connect(url, { wait: '1h' }))
}

for (const [kind, { isMissing, start }] of Object.entries(SERVER_SETUPS))
  describe.skipIf(isMissing)(`on ${kind}:`, () => {
    let urls: ServerUrls
    beforeAll(async () => void (urls = await start()))
    afterAll(() => urls.end())

    test('a lock works, also through a Unix socket and with TLS', async () => {
      for (const url of [urls.plain, urls.socket, urls.trusted])
        if (url !== undefined)
          expect(await connectWithLongWait(url).run('a', () => 'ran')).toBe('ran')
    })

    test('the longest name works, also for a candidate that is asked to resign', async () => {
      const [leader, other] = [urls.plain, urls.plain].map((url) =>
        closeAfterTest(connect(url, { prefix: 'p'.repeat(512) })),
      )
      const name = 'n'.repeat(512)
      const lease = await leader!.election(name).acquire()
      lease.on('release-requested', () => void lease.release())
      expect(await other!.admin.requestRelease(name, { kind: 'election' })).toBe(true)
    })

    test('a client whose connections are all busy gets a lock, and keeps it', async () => {
      const { client, free } = urls.busy?.() ?? { client: urls.plain, free: () => {} }
      const lease = await closeAfterTest(connect(client)).acquire('busy', { wait: '20s' })
      await lease.renew()
      expect(await lease.release()).toBe('released')
      Promise.resolve(free()).catch(() => {})
    })

    test("connecting once for each request leaks no listener on the user's client", async () => {
      const { client, free } = urls.busy?.() ?? { client: urls.plain, free: () => {} }
      const warnings: Error[] = []
      const onWarning = (warning: Error): void => void warnings.push(warning)
      process.on('warning', onWarning)
      onTestFinished(() => void process.off('warning', onWarning))
      // Node warns of the eleventh listener.
      for (let count = 0; count < 12; count += 1) {
        const locks = connect(client)
        await locks.run('request', { wait: '20s' }, () => {})
        await locks.close()
      }
      expect(warnings).toEqual([])
      Promise.resolve(free()).catch(() => {})
    })

    test('the log of an outage shows reconnects and retries, but no token or password', async () => {
      const url = new URL(urls.plain)
      const serverPort = Number(url.port)
      const proxy = closeAfterTest(await TcpProxy.start(serverPort))
      url.port = String(proxy.port)
      if (url.protocol === 'mongodb:') url.searchParams.set('directConnection', 'true')
      const createToken = vi.spyOn(realRuntime, 'token')
      onTestFinished(() => createToken.mockRestore())
      let output = ''
      const record = (...args: unknown[]): string => (output += `${inspect(args)}\n`)
      const logger = { warn: record, debug: record }
      const locks = closeAfterTest(connect(url.href, { logger, ttl: '10m', wait: '1m' }))
      const lease = await locks.acquire('logged')
      const { token } = await locks.acquire('logged-detached', { detached: true, ttl: '10m' })

      proxy.redirect(1)
      const waiting = locks.acquire('logged')
      await locks.renew('logged-detached', token, '10m').catch(() => {})
      await lease.release()
      // The outage must last until the client has noticed it. MongoDB's driver replaces pooled
      // connections itself, and may report a failed server only at its next heartbeat.
      for (const message of ['disconnected', 'retrying the acquisition', 'retrying the release'])
        await expect.poll(() => output, { timeout: 30_000 }).toContain(`holdfast: ${message}`)
      proxy.redirect(serverPort)
      await waiting
      url.password = 'wrong-secret'
      const intruder = closeAfterTest(connect(url.href, { logger }))
      await expect(intruder.ping({ timeout: '1m' })).rejects.toMatchObject({
        code: 'PERMISSION_DENIED',
      })

      expect(output).toContain('reconnected')
      const ownerTokens = createToken.mock.results.map(({ value }) => String(value))
      expect(ownerTokens).not.toEqual([])
      for (const secret of ['secret', token, ...ownerTokens]) expect(output).not.toContain(secret)
    })

    test('a clean close logs nothing, at any level', async () => {
      const lines: string[] = []
      const record = (line: string): unknown => lines.push(line)
      const locks = connect(urls.plain, { logger: { warn: record, debug: record }, wait: '1m' })
      const lease = await locks.acquire('closed-cleanly')
      // A waiter opens the connection for notifications too.
      await locks.tryAcquire('closed-cleanly', { wait: '200ms' })
      await lease.release()
      lines.length = 0
      await locks.close()
      expect(lines).toEqual([])
    })

    test('the error says so if the connection is refused', async () => {
      await expect(connect(urls.refused).acquire('a')).rejects.toThrow('ECONNREFUSED')
    })

    test('an untrusted certificate ends the wait, and the error names the next step', async () => {
      const pattern =
        /^\w+: the server's certificate is not trusted; .* NODE_EXTRA_CA_CERTS \(.*certificate/
      const error = { code: 'INVALID_CONFIG', message: expect.stringMatching(pattern) as string }
      await expect(connectWithLongWait(urls.untrusted).acquire('a')).rejects.toMatchObject(error)
    })

    /** Returns a URL whose CA file has other content, or is missing. Redis has no such parameter. */
    function withCaFile(name: string, change?: (pem: string) => string | Buffer): string {
      const path = file(`${kind}-${name}`)
      if (change) writeFileSync(path, change(readFileSync(file('ca.crt'), 'utf8')))
      return urls.trusted.replace(file('ca.crt'), path)
    }

    test.skipIf(kind === 'redis')('a CA file may have a BOM and CRLF', async () => {
      const url = withCaFile('windows.crt', (pem) => `\uFEFF${pem.replaceAll('\n', '\r\n')}`)
      expect(await connectWithLongWait(url).run('windows', () => 'ran')).toBe('ran')
    })

    test.skipIf(kind === 'redis').for([
      ['absent.crt', 'does not exist', undefined],
      ['empty.crt', 'is empty', () => ''],
      ['wide.crt', 'cannot be parsed; it must be UTF-8', (pem) => Buffer.from(pem, 'utf16le')],
    ] as [string, string, Parameters<typeof withCaFile>[1]][])(
      'the error for the CA file %s says that it %s',
      async ([name, cause, change]) => {
        const lock = async () => connectWithLongWait(withCaFile(name, change)).acquire('a')
        await expect(lock()).rejects.toMatchObject({
          code: 'INVALID_CONFIG',
          message: expect.stringContaining(`the CA file ${file(`${kind}-${name}`)} ${cause}`),
        })
      },
    )

    test('the error for an untrusted certificate names an unusable NODE_EXTRA_CA_CERTS', async () => {
      writeFileSync(file('extra.crt'), '')
      vi.stubEnv('NODE_EXTRA_CA_CERTS', file('extra.crt'))
      onTestFinished(() => void vi.unstubAllEnvs())
      await expect(connectWithLongWait(urls.untrusted).acquire('a')).rejects.toThrow(
        `NODE_EXTRA_CA_CERTS: the CA file ${file('extra.crt')} is empty`,
      )
    })

    test('NODE_TLS_REJECT_UNAUTHORIZED=0 does not override a URL that asks for verification', async () => {
      vi.stubEnv('NODE_TLS_REJECT_UNAUTHORIZED', '0')
      onTestFinished(() => void vi.unstubAllEnvs())
      await expect(connectWithLongWait(urls.untrusted).acquire('unverified')).rejects.toThrow(
        'not trusted',
      )
    })

    test('a certificate for another host ends the wait, and the error does not blame the CA', async () => {
      // A Redis URL cannot name a CA. `test/backends/redis/tls-auth.proc.test.ts` has this test for
      // Redis.
      if (urls.trusted.includes('sslmode=require')) return
      const pattern = /^\w+: the server's certificate is for another host; .*localhost/
      const error = { code: 'INVALID_CONFIG', message: expect.stringMatching(pattern) as string }
      await expect(
        connectWithLongWait(
          urls.trusted.replace('@127.0.0.1', '@localhost').replace('//127.0.0.1', '//localhost'),
        ).acquire('a'),
      ).rejects.toMatchObject(error)
    })

    test('a wrong password ends the wait', async () => {
      await expect(
        connectWithLongWait(urls.plain.replace('secret', 'wrong')).acquire('a'),
      ).rejects.toMatchObject({
        code: 'PERMISSION_DENIED',
      })
    })

    test('an unknown error ends the wait', async () => {
      await expect(connectWithLongWait(urls.broken).acquire('broken')).rejects.toMatchObject({
        code: 'UNKNOWN',
      })
    })
  })
