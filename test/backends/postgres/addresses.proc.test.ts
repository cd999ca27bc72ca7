/** An address of PostgreSQL means what it means for psql. A client that people have is enough, whatever its options are. */
import { execFile } from 'node:child_process'
import { chownSync, mkdtempSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { connect as connectTo } from 'node:net'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import pg from 'pg'
import postgresJs from 'postgres'
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import type { PostgresDriverModule } from '../../../src/backends/shared/load-driver.ts'
import type { ConnectionOpener } from '../../../src/backends/postgres/connection.ts'
import {
  connectToFirstWritableServer,
  createOpener,
} from '../../../src/backends/postgres/connection.ts'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'
import { connect } from '../../../src/index.ts'
import { findServer } from '../../../tools/servers.mjs'
import { CliProcess } from '../../cli/helpers/holdfast.ts'
import { createCertificates } from '../../../harness/servers/certificates.ts'
import { DatabaseServer, POSTGRES, postgresStandby } from '../../../harness/servers/database.ts'
import { closeAfterTest } from '../../helpers/cleanup.ts'

/** `createCertificates` writes here. Another folder has an authority that signed nothing. */
const certificates = mkdtempSync(join(tmpdir(), 'holdfast-certificates-'))
const strangers = mkdtempSync(join(tmpdir(), 'holdfast-strangers-'))
const sockets = mkdtempSync(join(tmpdir(), 'holdfast-sockets-'))

const RULES = `local all all trust
hostssl all secured 127.0.0.1/32 scram-sha-256
hostnossl all plain 127.0.0.1/32 scram-sha-256
host all test 127.0.0.1/32 trust
host replication test 127.0.0.1/32 trust
host all app 127.0.0.1/32 scram-sha-256
`

/** Encrypts, with a certificate for 127.0.0.1 of an authority that nobody knows. */
const ENCRYPTED: typeof POSTGRES = {
  ...POSTGRES,
  args: (directory, port) => {
    const { uid, gid } = statSync(directory)
    for (const path of [sockets, certificates, join(certificates, 'server.key')])
      chownSync(path, uid, gid)
    writeFileSync(join(directory, 'pg_hba.conf'), RULES)
    const files = [
      `ssl_cert_file=${certificates}/server.crt`,
      `ssl_key_file=${certificates}/server.key`,
    ]
    const settings = ['ssl=on', ...files, `unix_socket_directories=${sockets}`]
    return [...POSTGRES.args(directory, port), ...settings.flatMap((setting) => ['-c', setting])]
  },
}

const isMissing = DatabaseServer.isMissing(POSTGRES)
let server: DatabaseServer
let unencrypted: DatabaseServer
let standby: DatabaseServer
beforeAll(async () => {
  if (isMissing) return
  await createCertificates(certificates)
  await createCertificates(strangers)
  server = await DatabaseServer.start(ENCRYPTED)
  unencrypted = await DatabaseServer.start(POSTGRES)
  standby = await DatabaseServer.start(postgresStandby(unencrypted.port))
  const admin = new pg.Client({
    connectionString: `postgres://test@127.0.0.1:${server.port}/postgres`,
  })
  await admin.connect()
  // The default is md5 before PostgreSQL 14, and RULES demands SCRAM.
  await admin.query("SET password_encryption = 'scram-sha-256'")
  for (const role of ['app', 'secured', 'plain'])
    await admin.query(
      `CREATE ROLE ${role} LOGIN PASSWORD 'a@b'; GRANT CREATE ON DATABASE postgres TO ${role}`,
    )
  await admin.end()
})
afterAll(async () => {
  for (const each of [standby, unencrypted, server]) await each?.end()
  for (const each of [certificates, strangers, sockets]) rmSync(each, { recursive: true })
})

const PROBE = `SELECT concat_ws(' ', current_user, current_database(), current_setting('search_path'),
  CASE WHEN ssl THEN 'encrypted' ELSE 'plain' END) AS seen FROM pg_stat_ssl WHERE pid = pg_backend_pid()`

/** Returns the user, the database, the search path and the encryption of a new connection, or `refused`. */
async function ours(open: ConnectionOpener): Promise<string> {
  const closing = new AbortController()
  try {
    const connection = await open({ onNotification: () => {}, onLost: () => {} }, closing.signal)
    const [row] = await connection.query(PROBE)
    return String(row!['seen'])
  } catch {
    return 'refused'
  } finally {
    closing.abort()
  }
}

const at =
  (url: string, load?: () => Promise<PostgresDriverModule>): ConnectionOpener =>
  async (events, closing) =>
    connectToFirstWritableServer(parsePostgresUrl(url), events, closing, 5000, load)
/** For a project that has postgres.js, and no `pg`. */
const throughPostgresJs = (url: string): ConnectionOpener =>
  at(url, async () => ({ postgres: postgresJs }))

/** Asks the same through psql. */
function theirs(url: string): Promise<string> {
  return new Promise((done) => {
    // The reference is the default version's psql, even on an old server: psql 12 lacks
    // `channel_binding`, and ignores IP addresses in a certificate.
    const psql = join(dirname(findServer('POSTGRES', {}) ?? POSTGRES.program!), 'psql')
    execFile(psql, ['-At', '-w', url, '-c', PROBE], (error, stdout) =>
      done(error ? 'refused' : stdout.trim()),
    )
  })
}

/** TLS and PLAIN are ports of the two servers, STANDBY is that of a standby, and NOBODY is a port where no server listens. */
function addressOf(text: string): string {
  const places = {
    TLS: server.port,
    PLAIN: unencrypted.port,
    STANDBY: standby.port,
    NOBODY: 1,
    SOCKETS: sockets,
  }
  return text
    .replaceAll(/[A-Z]{3,}/g, (word) => String(places[word as keyof typeof places] ?? word))
    .replaceAll('ca.crt', `${certificates}/ca.crt`)
    .replaceAll('strange.crt', `${strangers}/ca.crt`)
}

const modes = ['disable', 'allow', 'prefer', 'require', 'verify-ca', 'verify-full']
const addresses = [
  ...modes.flatMap((mode) => [
    `postgres://test@127.0.0.1:TLS/postgres?sslmode=${mode}`,
    `postgres://test@127.0.0.1:PLAIN/postgres?sslmode=${mode}`,
    `postgres://test@127.0.0.1:TLS/postgres?sslmode=${mode}&sslrootcert=ca.crt`,
    `postgres://test@localhost:TLS/postgres?sslmode=${mode}&sslrootcert=ca.crt`,
    `postgres://secured:a%40b@127.0.0.1:TLS/postgres?sslmode=${mode}`,
    `postgres://plain:a%40b@127.0.0.1:TLS/postgres?sslmode=${mode}`,
  ]),
  'postgres://test@127.0.0.1:TLS/postgres?sslmode=require&sslrootcert=strange.crt',
  'postgres://test@127.0.0.1:TLS/postgres',
  'postgres://secured:a%40b@127.0.0.1:TLS/postgres',
  'postgres://secured:wrong@127.0.0.1:TLS/postgres',
  'postgresql://test@127.0.0.1:NOBODY,127.0.0.1:PLAIN/postgres',
  'postgres://test@/postgres?host=127.0.0.1,127.0.0.1&port=NOBODY,TLS',
  'postgres:///postgres?user=app&password=a%40b&host=SOCKETS&port=TLS',
  'postgres://test@%2Ftmp%2Fnobody,127.0.0.1:TLS/postgres',
  'postgres://test@/postgres?host=SOCKETS&port=TLS&sslmode=require',
  'postgres://test@127.0.0.1:TLS/postgres?options=-c%20search_path%3Dshop',
  'postgres://test@127.0.0.1:TLS/?dbname=template1',
  'postgres://test@127.0.0.1:TLS/postgres?sslmode=nonsense',
  'postgres://test@127.0.0.1:TLS/postgres?port=0',
  'postgres://secured:a%40b@127.0.0.1:TLS/postgres?sslmode=require&channel_binding=require&sslrootcert=ca.crt',
]

describe.skipIf(isMissing)('an address', () => {
  test.each(addresses)('%s leads where psql gets, as safely', async (text) => {
    const url = addressOf(text)
    const expected = await theirs(url)
    expect(await ours(at(url))).toBe(expected)
    expect(await ours(throughPostgresJs(url))).toBe(expected)
  })

  test.each([
    'postgres://test@127.0.0.1:TLS/postgres?sslmode=require',
    'postgres://test@127.0.0.1:PLAIN/postgres',
    'postgres://test@/postgres?host=SOCKETS&port=TLS',
  ])('%s does not keep a program alive', async (text) => {
    for (const client of ['pg', 'postgres']) {
      const program = `
        import client from '${client}'
        import { connectToFirstWritableServer } from './src/backends/postgres/connection.ts'
        import { parsePostgresUrl } from './src/backends/postgres/url.ts'
        const place = parsePostgresUrl('${addressOf(text)}')
        const events = { onNotification() {}, onLost() {} }
        const load = async () => ({ ${client}: client })
        // Like a caller who waits.
        const waiting = setInterval(() => {}, 1000)
        const connection = await connectToFirstWritableServer(place, events, new AbortController().signal, 5000, load)
        console.log(await connection.query('SELECT 1 AS one'))
        clearInterval(waiting)`
      const words = [
        '--experimental-strip-types',
        '--no-warnings',
        '--input-type=module',
        '-e',
        program,
      ]
      const { stdout } = await promisify(execFile)(process.execPath, words, { timeout: 60_000 })
      expect(stdout).toContain('one: 1')
    }
  })

  test('takes the rest from the environment, as psql does', async () => {
    const variables = {
      PGHOST: '127.0.0.1',
      PGPORT: `${server.port}`,
      PGUSER: 'app',
      PGPASSWORD: 'a@b',
    }
    for (const [name, value] of Object.entries({
      ...variables,
      PGDATABASE: 'template1',
      PGSSLMODE: 'disable',
    }))
      vi.stubEnv(name, value)
    onTestFinished(() => void vi.unstubAllEnvs())
    expect(await ours(at('postgres://'))).toBe('app template1 "$user", public plain')
    expect(await ours(throughPostgresJs('postgres://'))).toBe('app template1 "$user", public plain')
    expect(await theirs('postgres://')).toBe('app template1 "$user", public plain')
  })

  test.each([
    ['TLS/postgres?ssl=true', 'refused'],
    ['TLS/postgres?ssl=verify-full', 'refused'],
    ['PLAIN/postgres?ssl=require', 'refused'],
    ['TLS/postgres?ssl=true&sslrootcert=ca.crt', 'encrypted'],
    ['TLS/postgres?ssl=no-verify', 'encrypted'],
  ])('%s is %s as by the Node.js drivers, regardless of PGSSLMODE', async (rest, expected) => {
    onTestFinished(() => void vi.unstubAllEnvs())
    const url = addressOf(`postgres://test@127.0.0.1:${rest}`)
    for (const mode of [undefined, 'disable']) {
      vi.stubEnv('PGSSLMODE', mode)
      expect(await ours(at(url))).toContain(expected)
      expect(await ours(throughPostgresJs(url))).toContain(expected)
    }
  })

  test.each([
    'PGHOSTADDR',
    'PGSERVICE',
    'PGREQUIREAUTH',
    'PGREQUIREPEER',
    'PGSSLCRL',
    'PGSSLCRLDIR',
  ])('is rejected if the unsupported variable %s is set', (variable) => {
    vi.stubEnv(variable, 'value')
    onTestFinished(() => void vi.unstubAllEnvs())
    expect(() => parsePostgresUrl('postgres://host/shop')).toThrow(`${variable} is not supported`)
  })

  test('with several servers leads to the one that can write', async () => {
    const locks = closeAfterTest(
      connect(addressOf('postgres://test@127.0.0.1:STANDBY,127.0.0.1:PLAIN/postgres')),
    )
    expect(await locks.run('a', () => 'ran')).toBe('ran')
  })

  test('with channel_binding=require refuses a certificate that nobody knows', async () => {
    const secured = 'postgres://secured:a%40b@127.0.0.1:TLS/postgres?sslmode=require'
    expect(await ours(at(addressOf(`${secured}&channel_binding=require`)))).toBe('refused')
  })

  test('that asks for encryption or a certificate which the server lacks is an error at once', async () => {
    for (const [{ port }, mode] of [
      [unencrypted, 'require'] as const,
      [server, 'verify-full'] as const,
    ]) {
      const locks = closeAfterTest(
        connect(`postgres://test@127.0.0.1:${port}/postgres?sslmode=${mode}`),
      )
      await expect(locks.acquire('x', { wait: '3s' })).rejects.toMatchObject({
        code: 'INVALID_CONFIG',
      })
    }
  })

  test('takes the password from the file of psql, and prints nothing', async () => {
    const file = join(certificates, 'pgpass')
    const others = '# host:port:database:user:password\n*:1:*:*:wrong\n*:*:*:secured:wrong\n'
    writeFileSync(file, `${others}127.0.0.1:${server.port}:*:app:a\\@b\n`, { mode: 0o600 })
    const url = addressOf('postgres://app@127.0.0.1:TLS/postgres?sslmode=require')
    const env = { HOLDFAST_URL: url, PGPASSFILE: file }
    expect(await new CliProcess(['run', 'quiet', '--', 'true'], { env }).ended).toMatchObject({
      code: 0,
      stderr: '',
    })
    vi.stubEnv('PGPASSFILE', file)
    onTestFinished(() => void vi.unstubAllEnvs())
    expect(await ours(throughPostgresJs(url))).toMatch(/^app/)
  })
})

describe.skipIf(isMissing)('a client of', () => {
  const settings = (): object => ({
    host: '127.0.0.1',
    port: server.port,
    user: 'secured',
    database: 'postgres',
  })
  const encrypted = 'secured postgres "$user", public encrypted'
  const ssl = { rejectUnauthorized: false }

  test.each(['a@b', () => 'a@b', async () => 'a@b'])(
    'pg: its password and TLS are used (%s)',
    async (password) => {
      expect(await ours(createOpener(new pg.Pool({ ...settings(), password, ssl })))).toBe(
        encrypted,
      )
    },
  )

  test('pg: a password that the program replaces in its pool counts for the next connection', async () => {
    const pool = new pg.Pool({ ...settings(), password: 'old', ssl })
    const open = createOpener(pool)
    pool.options.password = 'a@b'
    expect(await ours(open)).toBe(encrypted)
  })

  test.each(['a@b', () => 'a@b', async () => 'a@b'])(
    'postgres.js: the same (%s)',
    async (password) => {
      expect(
        await ours(createOpener(postgresJs({ ...settings(), password, ssl: 'require' }))),
      ).toBe(encrypted)
      expect(await ours(createOpener(postgresJs({ ...settings(), password, ssl })))).toBe(encrypted)
    },
  )

  test('a pool whose clients make their own sockets, as those of Neon do, gets none of ours', async () => {
    const streams: unknown[] = []
    class Client extends pg.Client {
      constructor(options: pg.ClientConfig) {
        super(options)
        streams.push(options.stream)
      }
    }
    expect(
      await ours(
        createOpener(new pg.Pool({ ...settings(), password: 'a@b', ssl, Client } as object)),
      ),
    ).toBe(encrypted)
    expect(streams).toEqual([undefined])
  })

  test('postgres.js: a tunnel of its own is refused, because its host and port may be those of another server', async () => {
    const sql = postgresJs({
      ...settings(),
      password: 'a@b',
      ssl,
      socket: () => connectTo(server.port),
    } as object)
    expect(await ours(createOpener(sql))).toBe('refused')
  })

  test.each(['channel_binding=require', 'require_auth=scram-sha-256'])(
    'postgres.js: with %s, a server that cannot authenticate itself is refused',
    async (query) => {
      const sql = postgresJs(addressOf(`postgres://test@127.0.0.1:PLAIN/postgres?${query}`))
      expect(await ours(createOpener(sql))).toBe('refused')
    },
  )

  test('postgres.js: the role that it sets is ours, too', async () => {
    const connection = { role: 'app', options: '-c work_mem=8MB' }
    const open = createOpener(
      postgresJs({
        port: server.port,
        host: '127.0.0.1',
        user: 'test',
        database: 'postgres',
        connection,
      }),
    )
    const closing = new AbortController()
    onTestFinished(() => closing.abort())
    const own = await open({ onNotification() {}, onLost() {} }, closing.signal)
    expect(
      await own.query("SELECT current_user::text AS role, current_setting('work_mem') AS memory"),
    ).toEqual([{ role: 'app', memory: '8MB' }])
  })

  test('postgres.js: its hosts and its socket are used', async () => {
    const [host, path] = [
      `127.0.0.1:1,127.0.0.1:${server.port}`,
      `${sockets}/.s.PGSQL.${server.port}`,
    ]
    expect(
      await ours(createOpener(postgresJs({ host, user: 'test', database: 'postgres' }))),
    ).toMatch(/^test/)
    expect(
      await ours(createOpener(postgresJs({ path, user: 'app', database: 'postgres' }))),
    ).toMatch(/^app/)
  })
})
