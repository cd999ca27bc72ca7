/** A PostgreSQL URL means what it means to psql, and a user's client works with any options. */

import { execFile } from 'node:child_process'
import { chownSync, mkdtempSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { connect as connectTo } from 'node:net'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import pg from 'pg'
import postgresJs from 'postgres'
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import { LookupTracker } from '../../../src/backend-kit/connection/lookup-tracker.ts'
import {
  type ConnectionOpener,
  connectToFirstWritableServer,
  createOpener,
} from '../../../src/backends/postgres/connection.ts'
import type { PostgresDriverModule } from '../../../src/backends/postgres/load-driver.ts'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'
import { connect } from '../../../src/index.ts'
import { findServer } from '../../../tools/servers.mjs'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { CliProcess } from '../../harness/helpers/cli.ts'
import { createCertificates } from '../../harness/servers/certificates.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import { startPostgresStandby } from '../../harness/servers/replication.ts'

/** `createCertificates` writes here. The second directory has a CA that has signed nothing. */
const certificates = mkdtempSync(join(tmpdir(), 'holdfast-certificates-'))
const untrustedCertificates = mkdtempSync(join(tmpdir(), 'holdfast-strangers-'))
const socketDirectory = mkdtempSync(join(tmpdir(), 'holdfast-sockets-'))

const HBA_RULES = `local all all trust
hostssl all secured 127.0.0.1/32 scram-sha-256
hostnossl all plain 127.0.0.1/32 scram-sha-256
host all test 127.0.0.1/32 trust
host replication test 127.0.0.1/32 trust
host all app 127.0.0.1/32 scram-sha-256
`

/** A server with TLS, whose certificate for 127.0.0.1 is signed by a private CA. */
const TLS_POSTGRES: typeof POSTGRES = {
  ...POSTGRES,
  args: (directory, port) => {
    const { uid, gid } = statSync(directory)
    for (const path of [socketDirectory, certificates, join(certificates, 'server.key')])
      chownSync(path, uid, gid)
    writeFileSync(join(directory, 'pg_hba.conf'), HBA_RULES)
    const files = [
      `ssl_cert_file=${certificates}/server.crt`,
      `ssl_key_file=${certificates}/server.key`,
    ]
    const settings = ['ssl=on', ...files, `unix_socket_directories=${socketDirectory}`]
    return [...POSTGRES.args(directory, port), ...settings.flatMap((setting) => ['-c', setting])]
  },
}

const isMissing = DatabaseServer.isMissing(POSTGRES)
let server: DatabaseServer
let unencrypted: DatabaseServer
let standby: DatabaseServer
let closedPort: number
beforeAll(async () => {
  if (isMissing) return
  closedPort = await freePort()
  await createCertificates(certificates)
  await createCertificates(untrustedCertificates)
  server = await DatabaseServer.start(TLS_POSTGRES)
  unencrypted = await DatabaseServer.start(POSTGRES)
  standby = await startPostgresStandby(unencrypted.port)
  const admin = new pg.Client({
    connectionString: `postgres://test@127.0.0.1:${server.port}/postgres`,
  })
  await admin.connect()
  // The default is md5 before PostgreSQL 14, and HBA_RULES demands SCRAM.
  await admin.query("SET password_encryption = 'scram-sha-256'")
  for (const role of ['app', 'secured', 'plain'])
    await admin.query(
      `CREATE ROLE ${role} LOGIN PASSWORD 'a@b'; GRANT CREATE ON DATABASE postgres TO ${role}`,
    )
  await admin.end()
})
afterAll(async () => {
  for (const instance of [standby, unencrypted, server]) await instance?.end()
  for (const directory of [certificates, untrustedCertificates, socketDirectory])
    rmSync(directory, { recursive: true })
})

const PROBE = `SELECT concat_ws(' ', current_user, current_database(), current_setting('search_path'),
  CASE WHEN ssl THEN 'encrypted' ELSE 'plain' END) AS seen FROM pg_stat_ssl WHERE pid = pg_backend_pid()`

/** Returns the user, the database, the search path and the encryption of a new connection, or `refused`. */
async function probe(open: ConnectionOpener): Promise<string> {
  const closing = new AbortController()
  try {
    const connection = await open(
      { lookups: new LookupTracker(), onNotification: () => {}, onLost: () => {} },
      closing.signal,
    )
    const [row] = await connection.query(PROBE)
    return String(row!['seen'])
  } catch {
    return 'refused'
  } finally {
    closing.abort()
  }
}

const createUrlOpener =
  (url: string, load?: () => Promise<PostgresDriverModule>): ConnectionOpener =>
  async (events, closing) =>
    connectToFirstWritableServer(parsePostgresUrl(url), events, closing, 5000, load)
/** Connects as a project does that has postgres.js, and no `pg`. */
const createPostgresJsOpener = (url: string): ConnectionOpener =>
  createUrlOpener(url, async () => ({ postgres: postgresJs }))

/** Runs the same probe through psql. */
function probeWithPsql(url: string): Promise<string> {
  return new Promise((resolve) => {
    // The reference is the default version's psql, even on an old server: psql 12 lacks
    // `channel_binding`, and ignores IP addresses in a certificate.
    const psql = join(dirname(findServer('POSTGRES', {}) ?? POSTGRES.program!), 'psql')
    execFile(psql, ['-At', '-w', url, '-c', PROBE], (error, stdout) =>
      resolve(error ? 'refused' : stdout.trim()),
    )
  })
}

/**
 * Replaces the placeholders: TLS, PLAIN and STANDBY are the ports of those servers, and NOBODY is a
 * closed port. EMPTY is a directory without a socket.
 */
function expandUrl(template: string): string {
  const placeholders = {
    TLS: server.port,
    PLAIN: unencrypted.port,
    STANDBY: standby.port,
    NOBODY: closedPort,
    SOCKETS: socketDirectory,
    EMPTY: encodeURIComponent(untrustedCertificates),
  }
  return template
    .replaceAll(/[A-Z]{3,}/g, (placeholder) =>
      String(placeholders[placeholder as keyof typeof placeholders] ?? placeholder),
    )
    .replaceAll('ca.crt', `${certificates}/ca.crt`)
    .replaceAll('strange.crt', `${untrustedCertificates}/ca.crt`)
}

const modes = ['disable', 'allow', 'prefer', 'require', 'verify-ca', 'verify-full']
const urlTemplates = [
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
  'postgres://test@EMPTY,127.0.0.1:TLS/postgres',
  'postgres://test@/postgres?host=SOCKETS&port=TLS&sslmode=require',
  'postgres://test@127.0.0.1:TLS/postgres?options=-c%20search_path%3Dshop',
  'postgres://test@127.0.0.1:TLS/?dbname=template1',
  'postgres://test@127.0.0.1:TLS/postgres?sslmode=nonsense',
  'postgres://test@127.0.0.1:TLS/postgres?port=0',
  'postgres://secured:a%40b@127.0.0.1:TLS/postgres?sslmode=require&channel_binding=require&sslrootcert=ca.crt',
]

describe.skipIf(isMissing)('a URL', () => {
  test.each(urlTemplates)('%s connects like psql, with the same encryption', async (template) => {
    const url = expandUrl(template)
    const expected = await probeWithPsql(url)
    expect(await probe(createUrlOpener(url))).toBe(expected)
    expect(await probe(createPostgresJsOpener(url))).toBe(expected)
  })

  test.each([
    'postgres://test@127.0.0.1:TLS/postgres?sslmode=require',
    'postgres://test@127.0.0.1:PLAIN/postgres',
    'postgres://test@/postgres?host=SOCKETS&port=TLS',
  ])('%s does not keep the process alive', async (template) => {
    for (const client of ['pg', 'postgres']) {
      const program = `
        import client from '${client}'
        import { connectToFirstWritableServer } from './src/backends/postgres/connection.ts'
        import { parsePostgresUrl } from './src/backends/postgres/url.ts'
        import { LookupTracker } from './src/backend-kit/connection/lookup-tracker.ts'
        const place = parsePostgresUrl('${expandUrl(template)}')
        const events = { lookups: new LookupTracker(), onNotification() {}, onLost() {} }
        const load = async () => ({ ${client}: client })
        // Like a caller who waits.
        const waiting = setInterval(() => {}, 1000)
        const connection = await connectToFirstWritableServer(place, events, new AbortController().signal, 5000, load)
        console.log(await connection.query('SELECT 1 AS one'))
        clearInterval(waiting)`
      const args = ['--no-warnings', '--input-type=module', '-e', program]
      const { stdout } = await promisify(execFile)(process.execPath, args, { timeout: 60_000 })
      expect(stdout).toContain('one: 1')
    }
  })

  test('takes missing parts from the environment, as psql does', async () => {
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
    expect(await probe(createUrlOpener('postgres://'))).toBe('app template1 "$user", public plain')
    expect(await probe(createPostgresJsOpener('postgres://'))).toBe(
      'app template1 "$user", public plain',
    )
    expect(await probeWithPsql('postgres://')).toBe('app template1 "$user", public plain')
  })

  test.each([
    ['TLS/postgres?ssl=true', 'refused'],
    ['TLS/postgres?ssl=verify-full', 'refused'],
    ['PLAIN/postgres?ssl=require', 'refused'],
    ['TLS/postgres?ssl=true&sslrootcert=ca.crt', 'encrypted'],
    ['TLS/postgres?ssl=no-verify', 'encrypted'],
  ])('%s is %s as by the Node.js drivers, regardless of PGSSLMODE', async (rest, expected) => {
    onTestFinished(() => void vi.unstubAllEnvs())
    const url = expandUrl(`postgres://test@127.0.0.1:${rest}`)
    for (const mode of [undefined, 'disable']) {
      vi.stubEnv('PGSSLMODE', mode)
      expect(await probe(createUrlOpener(url))).toContain(expected)
      expect(await probe(createPostgresJsOpener(url))).toContain(expected)
    }
  })

  test.each(['PGHOSTADDR', 'PGSERVICE', 'PGREQUIREAUTH', 'PGREQUIREPEER', 'PGSSLCRLDIR'])(
    'is rejected if the unsupported variable %s is set',
    (variable) => {
      vi.stubEnv(variable, 'value')
      onTestFinished(() => void vi.unstubAllEnvs())
      expect(() => parsePostgresUrl('postgres://host/shop')).toThrow(`${variable} is not supported`)
    },
  )

  test('with several hosts connects to the writable one', async () => {
    const locks = closeAfterTest(
      connect(expandUrl('postgres://test@127.0.0.1:STANDBY,127.0.0.1:PLAIN/postgres')),
    )
    expect(await locks.run('a', () => 'ran')).toBe('ran')
  })

  test('with channel_binding=require rejects an untrusted certificate', async () => {
    const securedUrl = 'postgres://secured:a%40b@127.0.0.1:TLS/postgres?sslmode=require'
    expect(await probe(createUrlOpener(expandUrl(`${securedUrl}&channel_binding=require`)))).toBe(
      'refused',
    )
  })

  test('that requires TLS or a certificate which the server lacks fails at once', async () => {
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

  test('takes the password from the pgpass file, and prints nothing', async () => {
    const file = join(certificates, 'pgpass')
    const otherEntries = '# host:port:database:user:password\n*:1:*:*:wrong\n*:*:*:secured:wrong\n'
    writeFileSync(file, `${otherEntries}127.0.0.1:${server.port}:*:app:a\\@b\n`, { mode: 0o600 })
    const url = expandUrl('postgres://app@127.0.0.1:TLS/postgres?sslmode=require')
    const env = { HOLDFAST_URL: url, PGPASSFILE: file }
    expect(await new CliProcess(['run', 'quiet', '--', 'true'], { env }).ended).toMatchObject({
      code: 0,
      stderr: '',
    })
    vi.stubEnv('PGPASSFILE', file)
    onTestFinished(() => void vi.unstubAllEnvs())
    expect(await probe(createPostgresJsOpener(url))).toMatch(/^app/)
  })
})

describe.skipIf(isMissing)("a user's client:", () => {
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
      expect(await probe(createOpener(new pg.Pool({ ...settings(), password, ssl })))).toBe(
        encrypted,
      )
    },
  )

  test('pg: a password that is replaced in the pool applies to the next connection', async () => {
    const pool = new pg.Pool({ ...settings(), password: 'old', ssl })
    const open = createOpener(pool)
    pool.options.password = 'a@b'
    expect(await probe(open)).toBe(encrypted)
  })

  test.each(['a@b', () => 'a@b', async () => 'a@b'])(
    'postgres.js: its password and TLS are used (%s)',
    async (password) => {
      expect(
        await probe(createOpener(postgresJs({ ...settings(), password, ssl: 'require' }))),
      ).toBe(encrypted)
      expect(await probe(createOpener(postgresJs({ ...settings(), password, ssl })))).toBe(
        encrypted,
      )
    },
  )

  test("a pool whose clients create their own sockets, like Neon's, is not given a socket", async () => {
    const streams: unknown[] = []
    class Client extends pg.Client {
      constructor(options: pg.ClientConfig) {
        super(options)
        streams.push(options.stream)
      }
    }
    expect(
      await probe(
        createOpener(new pg.Pool({ ...settings(), password: 'a@b', ssl, Client } as object)),
      ),
    ).toBe(encrypted)
    expect(streams).toEqual([undefined])
  })

  test('postgres.js: a custom socket is rejected, because its host and port may name another server', async () => {
    const sql = postgresJs({
      ...settings(),
      password: 'a@b',
      ssl,
      socket: () => connectTo(server.port),
    } as object)
    expect(await probe(createOpener(sql))).toBe('refused')
  })

  test.each(['channel_binding=require', 'require_auth=scram-sha-256'])(
    'postgres.js: with %s, a server that cannot authenticate itself is refused',
    async (query) => {
      const sql = postgresJs(expandUrl(`postgres://test@127.0.0.1:PLAIN/postgres?${query}`))
      expect(await probe(createOpener(sql))).toBe('refused')
    },
  )

  test('postgres.js: its role and session options are used', async () => {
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
    const opened = await open(
      { lookups: new LookupTracker(), onNotification() {}, onLost() {} },
      closing.signal,
    )
    expect(
      await opened.query(
        "SELECT current_user::text AS role, current_setting('work_mem') AS memory",
      ),
    ).toEqual([{ role: 'app', memory: '8MB' }])
  })

  test('postgres.js: its hosts and its socket are used', async () => {
    const [host, path] = [
      `127.0.0.1:${closedPort},127.0.0.1:${server.port}`,
      `${socketDirectory}/.s.PGSQL.${server.port}`,
    ]
    expect(
      await probe(createOpener(postgresJs({ host, user: 'test', database: 'postgres' }))),
    ).toMatch(/^test/)
    expect(
      await probe(createOpener(postgresJs({ path, user: 'app', database: 'postgres' }))),
    ).toMatch(/^app/)
  })
})
