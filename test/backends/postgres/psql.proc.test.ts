/**
 * With the same URL, environment and home directory, holdfast logs in as `psql` does, or its error
 * names the setting, and following its advice leads to a lock.
 */

import { exec, execFile } from 'node:child_process'
import * as fs from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import pg from 'pg'
import postgresJs from 'postgres'
import { afterAll, afterEach, beforeAll, describe, expect, test, vi } from 'vitest'
import { LookupTracker } from '../../../src/backend-kit/connection/lookup-tracker.ts'
import { connectToFirstWritableServer } from '../../../src/backends/postgres/connection.ts'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'
import { findServer } from '../../../tools/servers.mjs'
import { expectLock, getCommands, withLocks } from '../../docs/advice/helpers.ts'
import { createCertificates } from '../../harness/servers/certificates.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'

const execute = promisify(execFile)
const runInShell = promisify(exec)

/** Has the certificates, the server's socket, and a home directory for each test. */
const root = fs.mkdtempSync(join(tmpdir(), 'holdfast-psql-'))
let home: string
let server: DatabaseServer

const HBA_RULES = `host all test 127.0.0.1/32 trust
hostssl all client 127.0.0.1/32 cert
host all legacy 127.0.0.1/32 password
host all all 127.0.0.1/32 scram-sha-256
local all test trust
local all all scram-sha-256
`

/** A server whose certificate for 127.0.0.1 is signed by a private CA. */
const TLS_POSTGRES: typeof POSTGRES = {
  ...POSTGRES,
  args(directory, port) {
    const { uid, gid } = fs.statSync(directory)
    for (const path of [root, join(root, 'server.key')]) fs.chownSync(path, uid, gid)
    fs.writeFileSync(join(directory, 'pg_hba.conf'), HBA_RULES)
    const settings = [
      'ssl=on',
      `ssl_ca_file=${root}/ca.crt`,
      `ssl_cert_file=${root}/server.crt`,
      `ssl_key_file=${root}/server.key`,
      `unix_socket_directories=${root}`,
    ]
    return [...POSTGRES.args(directory, port), ...settings.flatMap((setting) => ['-c', setting])]
  },
}

const CREATE_FILES = `
  printf '[ca]\\ndefault_ca=own\\n[own]\\ndatabase=index\\ndefault_md=sha256\\n' > ca.conf
  touch index
  ca='openssl ca -config ca.conf -cert ca.crt -keyfile ca.key'
  $ca -gencrl -crldays 2 -out empty.crl
  $ca -revoke server.crt
  $ca -gencrl -crldays 2 -out revoked.crl
  openssl pkey -in client.key -aes256 -passout pass:tulip -out encrypted.key
  openssl req -x509 -key client.key -subj /CN=stranger -out stranger.crt`

const isMissing = DatabaseServer.isMissing(POSTGRES)
beforeAll(async () => {
  if (isMissing) return
  await createCertificates(root)
  await execute('sh', ['-ec', CREATE_FILES], { cwd: root })
  server = await DatabaseServer.start(TLS_POSTGRES)
  const admin = new pg.Client(`postgres://test@127.0.0.1:${server.port}/postgres`)
  await admin.connect()
  await admin.query("SET password_encryption = 'scram-sha-256'")
  for (const role of ['app', 'client', 'legacy'])
    await admin.query(`CREATE ROLE ${role} LOGIN SUPERUSER PASSWORD 'tu:lip'`)
  for (const database of ['shop', 'app']) await admin.query(`CREATE DATABASE ${database}`)
  await admin.end()
})
afterEach(() => void vi.unstubAllEnvs())
afterAll(async () => {
  await server?.end()
  fs.rmSync(root, { recursive: true })
})

/** In all values, `PORT` is the server's port, `HOST` its address, and `ROOT` is {@link root}. */
interface Setup {
  readonly url: string
  readonly env?: Readonly<Record<string, string>>
  /** The text of files in the home directory, which is `HOME` in the other values. */
  readonly files?: Readonly<Record<string, string>>
  /** The files in `~/.postgresql`, each a copy of a file in {@link root}. */
  readonly tls?: Readonly<Record<string, string>>
}

function expand(text: string): string {
  const values = { PORT: server.port, HOST: `127.0.0.1:${server.port}`, ROOT: root, HOME: home }
  return text.replaceAll(/\b(?:PORT|HOST|ROOT|HOME)\b/g, (name) => `${values[name as 'PORT']}`)
}

/** Replaces the environment and the home directory, and returns the URL. */
function arrange({ url, env = {}, files = {}, tls = {} }: Setup): string {
  home = fs.mkdtempSync(join(root, 'home-'))
  fs.mkdirSync(join(home, '.postgresql'))
  for (const name of Object.keys(process.env))
    if (name.startsWith('PG')) vi.stubEnv(name, undefined)
  for (const [name, value] of Object.entries({ ...env, HOME: 'HOME' }))
    vi.stubEnv(name, expand(value))
  for (const [name, text] of Object.entries(files))
    fs.writeFileSync(join(home, name), expand(text), { mode: 0o600 })
  for (const [name, source] of Object.entries(tls))
    fs.writeFileSync(join(home, '.postgresql', name), fs.readFileSync(join(root, source)), {
      mode: 0o600,
    })
  return expand(url)
}

const PROBE = `SELECT concat_ws(' ', current_user, current_database(),
  CASE WHEN ssl THEN 'tls' WHEN inet_server_port() IS NULL THEN 'socket' ELSE 'plain' END, client_dn,
  substring(current_setting('application_name') FROM 'billing')) AS seen
  FROM pg_stat_ssl WHERE pid = pg_backend_pid()`

/** Returns the user, the database, the transport and the client certificate, or `refused`. */
function probeWithPsql(url: string): Promise<string> {
  // The reference is the default version's psql, even on an old server.
  const psql = join(dirname(findServer('POSTGRES', {}) ?? POSTGRES.program!), 'psql')
  return execute(psql, ['-XAtw', url, '-c', PROBE]).then(
    ({ stdout }) => stdout.trim(),
    () => 'refused',
  )
}

/** Like {@link probeWithPsql}, once with each driver. */
async function probeWithDrivers(url: string): Promise<string[]> {
  const closing = new AbortController()
  const probe = async (driver: object): Promise<string> => {
    const events = { lookups: new LookupTracker(), onNotification() {}, onLost() {} }
    const location = parsePostgresUrl(url)
    const connection = await connectToFirstWritableServer(
      location,
      events,
      closing.signal,
      5000,
      async () => driver,
    )
    const [row] = await connection.query(PROBE)
    return String(row!['seen'])
  }
  const drivers = [{ pg }, { postgres: postgresJs }]
  const results = await Promise.all(drivers.map((driver) => probe(driver).catch(() => 'refused')))
  closing.abort()
  return results
}

/** Returns the message of the permanent error with which a lock fails. */
async function readRefusal(url: string): Promise<string> {
  const error = await withLocks(url, (locks) => locks.run('a', () => {})).catch(
    (thrown: unknown) => thrown,
  )
  expect(error).toMatchObject({
    code: expect.stringMatching(/^(?:INVALID_CONFIG|PERMISSION_DENIED)$/) as string,
  })
  const { message } = error as Error
  expect(message).not.toMatch(/tu(?::|%3A)?lip/)
  return message
}

const TEST = 'postgres://test@HOST/shop'
const APP = 'postgres://app@HOST/shop'
const CLIENT = 'postgres://client@HOST/shop'
const LOGIN = 'postgres://app:tu%3Alip@HOST/shop'
const CA = { 'root.crt': 'ca.crt' }
const WRONG_CA = { 'root.crt': 'stranger.crt' }
const KEY_PAIR = { 'postgresql.crt': 'client.crt', 'postgresql.key': 'client.key' }
const ENCRYPTED_KEY_PAIR = { ...KEY_PAIR, 'postgresql.key': 'encrypted.key' }
const pgpass = (...lines: string[]): Pick<Setup, 'files'> => ({
  files: { '.pgpass': lines.join('\n') },
})
const ANY = String.raw`*:*:*:*:tu\:lip`

describe.skipIf(isMissing)('holdfast logs in as psql does', () => {
  test.for<[string, Setup, string]>([
    ['root.crt with verify-full', { url: `${TEST}?sslmode=verify-full`, tls: CA }, 'test shop tls'],
    [
      'root.crt with verify-ca',
      { url: TEST, env: { PGSSLMODE: 'verify-ca' }, tls: CA },
      'test shop tls',
    ],
    ['root.crt with require', { url: `${TEST}?sslmode=require`, tls: CA }, 'test shop tls'],
    ['another root.crt with require', { url: `${TEST}?sslmode=require`, tls: WRONG_CA }, 'refused'],
    [
      'sslrootcert before root.crt',
      { url: `${TEST}?sslmode=require&sslrootcert=ROOT/ca.crt`, tls: WRONG_CA },
      'test shop tls',
    ],
    [
      'sslrootcert=system before root.crt',
      { url: `${TEST}?sslrootcert=system`, tls: CA },
      'refused',
    ],
    [
      'root.crt with channel binding',
      { url: `${LOGIN}?channel_binding=require`, tls: CA },
      'app shop tls',
    ],
    [
      'root.crl',
      { url: `${TEST}?sslmode=require`, tls: { ...CA, 'root.crl': 'empty.crl' } },
      'test shop tls',
    ],
    [
      'a revocation in root.crl',
      { url: `${TEST}?sslmode=require`, tls: { ...CA, 'root.crl': 'revoked.crl' } },
      'refused',
    ],
    [
      'root.crl without a CA',
      { url: `${TEST}?sslmode=require`, tls: { 'root.crl': 'revoked.crl' } },
      'test shop tls',
    ],
    [
      'sslcrl before root.crl',
      {
        url: `${TEST}?sslmode=require&sslcrl=ROOT/empty.crl`,
        tls: { ...CA, 'root.crl': 'revoked.crl' },
      },
      'test shop tls',
    ],
    [
      'PGSSLCRL',
      { url: `${TEST}?sslmode=require`, env: { PGSSLCRL: 'ROOT/revoked.crl' }, tls: CA },
      'refused',
    ],
    ['postgresql.crt', { url: CLIENT, tls: KEY_PAIR }, 'client shop tls /CN=client'],
    [
      'sslcert with postgresql.key',
      {
        url: `${CLIENT}?sslmode=require&sslcert=ROOT/client.crt`,
        tls: { 'postgresql.key': 'client.key' },
      },
      'client shop tls /CN=client',
    ],
    [
      'sslpassword',
      { url: `${CLIENT}?sslpassword=tulip`, tls: ENCRYPTED_KEY_PAIR },
      'client shop tls /CN=client',
    ],
    ['sslcertmode=disable', { url: `${TEST}?sslcertmode=disable`, tls: KEY_PAIR }, 'test shop tls'],
    [
      'a missing CA file without TLS',
      { url: `${TEST}?sslmode=disable`, env: { PGSSLROOTCERT: 'HOME/none' } },
      'test shop plain',
    ],
    [
      'a missing CA file on a socket',
      { url: 'postgres://test@/shop?host=ROOT&port=PORT', env: { PGSSLROOTCERT: 'HOME/none' } },
      'test shop socket',
    ],

    [
      'passfile before PGPASSFILE',
      {
        url: `${APP}?passfile=HOME/a`,
        env: { PGPASSFILE: 'HOME/b' },
        files: { a: ANY, b: '*:*:*:*:wrong' },
      },
      'app shop tls',
    ],
    [
      'a missing passfile before .pgpass',
      { url: `${APP}?passfile=HOME/none`, ...pgpass(ANY) },
      'refused',
    ],
    [
      'PGPASSWORD before .pgpass',
      { url: APP, env: { PGPASSWORD: 'wrong' }, ...pgpass(ANY) },
      'refused',
    ],
    [
      '.pgpass with PGDATABASE',
      {
        url: 'postgres://app@HOST',
        env: { PGDATABASE: 'shop' },
        ...pgpass('*:*:app:*:wrong', String.raw`*:*:shop:*:tu\:lip`),
      },
      'app shop tls',
    ],
    [
      '.pgpass with a short line, an escaped star and CRLF',
      { url: APP, ...pgpass('*:*:*:app\r', String.raw`\*:*:*:*:wrong`, `${ANY}\r`, '') },
      'app shop tls',
    ],
    [
      '.pgpass with a socket directory',
      {
        url: 'postgres://app@/shop?host=ROOT&port=PORT',
        ...pgpass('localhost:*:*:*:wrong', String.raw`ROOT:*:*:*:tu\:lip`),
      },
      'app shop socket',
    ],
    [
      'a directory as an unneeded password file',
      { url: TEST, env: { PGPASSFILE: 'HOME' } },
      'test shop tls',
    ],

    [
      'PGOPTIONS and PGAPPNAME',
      { url: TEST, env: { PGOPTIONS: '-c role=app', PGAPPNAME: 'billing' } },
      'app shop tls billing',
    ],
    [
      'the URL before variables',
      {
        url: `${TEST}?options=-c%20role%3Dlegacy`,
        env: { PGOPTIONS: '-c role=app', PGUSER: 'app', PGDATABASE: 'postgres', PGPORT: 'none' },
      },
      'legacy shop tls',
    ],
    [
      'empty variables',
      { url: TEST, env: { PGUSER: '', PGOPTIONS: '', PGSSLROOTCERT: '', PGPASSFILE: '' } },
      'test shop tls',
    ],
    [
      'empty parameters that hide nothing',
      { url: 'postgres://127.0.0.1/?port=PORT&user=test&dbname=shop&options=&password=&passfile=' },
      'test shop tls',
    ],
    [
      'repeated parameters',
      { url: `${APP}?user=legacy&user=test&dbname=shop&dbname=postgres` },
      'test postgres tls',
    ],
    [
      'one port for several hosts',
      { url: 'postgres://test@/shop?host=HOME,127.0.0.1', env: { PGPORT: 'PORT' } },
      'test shop tls',
    ],
    ['more ports than hosts', { url: `${TEST}?port=PORT,PORT` }, 'refused'],
    ['fewer ports than hosts', { url: `${TEST}?host=ROOT,ROOT,ROOT&port=PORT,PORT` }, 'refused'],
    ['a port with a fraction', { url: `${TEST}?port=PORT.0` }, 'refused'],
    ['a NUL byte', { url: `${TEST}?application_name=a%00user%00test` }, 'refused'],
  ])('with %s', async ([, setup, expected]) => {
    const url = arrange(setup)
    expect(await probeWithPsql(url)).toBe(expected)
    expect(await probeWithDrivers(url)).toEqual([expected, expected])
  })
})

describe.skipIf(isMissing)('the error for a URL that works in psql leads to a lock', () => {
  const SERVICE = {
    '.pg_service.conf': '[shop]\nhost=127.0.0.1\nport=PORT\nuser=test\ndbname=shop\n',
  }
  const BOUND = `${LOGIN}?sslmode=require&channel_binding=require`
  const PAIR = `${CLIENT}?sslcert=ROOT/client.crt&sslkey=ROOT/client.key`

  test.for<[advice: RegExp, Setup, followed: Setup]>([
    [
      /channel_binding=require .* add sslrootcert=/,
      { url: BOUND },
      { url: `${BOUND}&sslrootcert=ROOT/ca.crt` },
    ],
    [/or remove channel_binding/, { url: BOUND }, { url: `${LOGIN}?sslmode=require` }],
    [
      /ssl=true .* replace it with sslmode=require/,
      { url: `${TEST}?ssl=true` },
      { url: `${TEST}?sslmode=require` },
    ],
    [/without a mode .* add sslmode=require/, { url: PAIR }, { url: `${PAIR}&sslmode=require` }],
    [
      /service is not supported; .* pg_service.conf as a URL/,
      { url: 'postgres://?service=shop', files: SERVICE },
      { url: TEST },
    ],
    [
      /PGSERVICE is not supported; unset/,
      { url: 'postgres://', env: { PGSERVICE: 'shop' }, files: SERVICE },
      { url: TEST },
    ],
    [
      /hostaddr .* its address as the host/,
      { url: 'postgres://test@/shop?hostaddr=127.0.0.1&port=PORT' },
      { url: TEST },
    ],
    [/dbname is empty; .* remove it/, { url: `${LOGIN}?dbname=` }, { url: LOGIN }],
    [
      /sslcrldir .* with sslcrl=/,
      { url: `${TEST}?sslmode=require&sslcrldir=HOME` },
      { url: `${TEST}?sslmode=require&sslcrl=ROOT/empty.crl`, tls: CA },
    ],
    [
      /options is empty; .* remove it/,
      { url: `${TEST}?options=`, env: { PGOPTIONS: '-c role=app' } },
      { url: TEST, env: { PGOPTIONS: '-c role=app' } },
    ],
  ])('%s', async ([advice, setup, followed]) => {
    const url = arrange(setup)
    expect(await probeWithPsql(url)).not.toBe('refused')
    expect(await readRefusal(url)).toMatch(advice)
    await expectLock(arrange(followed))
  })
})

describe.skipIf(isMissing)('a failed login', () => {
  test('without a host names both meanings, and each leads to a lock', async () => {
    const url = arrange({ url: 'postgres://test@/shop?port=PORT' })
    expect(await readRefusal(url)).toMatch(/host is missing.*localhost.*\?host=/)
    await expectLock(url.replace('@', '@127.0.0.1'))
    await expectLock(`${url}&host=${root}`)
  })

  test('names root.crt, which sslrootcert overrides', async () => {
    const url = arrange({ url: `${TEST}?sslmode=require`, tls: WRONG_CA })
    expect(await readRefusal(url)).toContain(
      `${home}/.postgresql/root.crt; to use another, add sslrootcert=`,
    )
    await expectLock(`${url}&sslrootcert=${root}/ca.crt`)
  })

  test('names root.crl, and works with an updated list', async () => {
    const url = arrange({
      url: `${TEST}?sslmode=require`,
      tls: { ...CA, 'root.crl': 'revoked.crl' },
    })
    expect(await readRefusal(url)).toMatch(/root\.crl.*update the list/)
    fs.copyFileSync(join(root, 'empty.crl'), join(home, '.postgresql/root.crl'))
    await expectLock(url)
  })

  test('names a key whose passphrase is wrong', async () => {
    const url = arrange({ url: `${CLIENT}?sslpassword=tu:lip`, tls: ENCRYPTED_KEY_PAIR })
    expect(await probeWithPsql(url)).toBe('refused')
    expect(await readRefusal(url)).toMatch(/postgresql\.key .*passphrase/)
  })

  test('with verify-ca asks for a CA, as psql does', async () => {
    const url = arrange({ url: `${TEST}?sslmode=verify-ca` })
    expect(await probeWithPsql(url)).toBe('refused')
    expect(await readRefusal(url)).toMatch(/verify-ca needs .* add sslrootcert=/)
    await expectLock(`${url}&sslrootcert=${root}/ca.crt`)
  })

  test.for(['app', 'legacy'])('of %s without a password says where to put one', async (user) => {
    const url = arrange({ url: `postgres://${user}@HOST/shop` })
    expect(await readRefusal(url)).toMatch(/postgres: the server requires a password; .*PGPASSWORD/)
    expect(await probeWithDrivers(url)).toEqual(['refused', 'refused'])
    vi.stubEnv('PGPASSWORD', 'tu:lip')
    await expectLock(url)
  })

  test('shows the line that the password file lacks', async () => {
    const url = arrange({
      url: 'postgres://app@/shop?host=ROOT&port=PORT',
      ...pgpass(String.raw`localhost:*:*:*:tu\:lip`),
    })
    expect(await probeWithPsql(url)).toBe('refused')
    const [line] = getCommands(await readRefusal(url))
    fs.writeFileSync(join(home, '.pgpass'), line!.replace('PASSWORD', String.raw`tu\:lip`))
    await expectLock(url)
  })

  test('shows how to protect a password file that others can read', async () => {
    const url = arrange({ url: APP, ...pgpass(ANY) })
    fs.chmodSync(join(home, '.pgpass'), 0o644)
    expect(await probeWithPsql(url)).toBe('refused')
    const [command] = getCommands(await readRefusal(url))
    await runInShell(command!)
    await expectLock(url)
  })

  test.for<[string, Setup]>([
    ['the password is from HOME/.pgpass', { url: APP, ...pgpass('*:*:*:*:wrong') }],
    ['HOME/none', { url: `${APP}?passfile=HOME/none` }],
    ['HOME/.postgresql cannot be used', { url: APP, env: { PGPASSFILE: 'HOME/.postgresql' } }],
  ])('names the password file: %s', async ([text, setup]) => {
    expect(await readRefusal(arrange(setup))).toContain(expand(text))
  })
})

describe.skipIf(isMissing)('beyond psql,', () => {
  test('a BOM, CRLF and blank lines in the default files change nothing', async () => {
    const tls = { ...CA, ...KEY_PAIR, 'root.crl': 'empty.crl' }
    const url = arrange({ url: `${APP}?sslmode=verify-full`, tls, ...pgpass(ANY) })
    for (const name of ['.pgpass', ...Object.keys(tls).map((each) => `.postgresql/${each}`)]) {
      const text = fs.readFileSync(join(home, name), 'utf8')
      fs.writeFileSync(join(home, name), `\uFEFF${text}\n\n`.replaceAll('\n', '\r\n'))
    }
    const expected = 'app shop tls /CN=client'
    expect(await probeWithDrivers(url)).toEqual([expected, expected])
  })

  test('an unusable default key is named only if the server asks for a certificate', async () => {
    const url = arrange({ url: TEST, tls: ENCRYPTED_KEY_PAIR })
    expect(await probeWithDrivers(url)).toEqual(['test shop tls', 'test shop tls'])
    expect(await readRefusal(expand(CLIENT))).toContain(
      expand('HOME/.postgresql/postgresql.key cannot be parsed'),
    )
  })

  test('the root.crt of another server does not turn the default mode into plaintext', async () => {
    const url = arrange({ url: TEST, tls: WRONG_CA })
    expect(await probeWithPsql(url)).toBe('test shop plain')
    expect(await probeWithDrivers(url)).toEqual(['test shop tls', 'test shop tls'])
  })

  test.for([
    [
      'pgJDBC',
      'postgresql://HOST/shop?user=app&password=tu%3Alip&ssl=true&currentSchema=shop&ApplicationName=billing&targetServerType=primary',
    ],
    ['asyncpg', `${LOGIN}?ssl=require&prepared_statement_cache_size=0`],
    ['Prisma', `${LOGIN}?schema=public&connection_limit=5&pool_timeout=2&pgbouncer=true`],
  ])('the parameters of %s lead to a lock', async ([, template]) => {
    const url = arrange({ url: template!, tls: CA })
    expect(await probeWithDrivers(url)).toEqual(['app shop tls', 'app shop tls'])
    await expectLock(url)
  })

  test("the error for pgJDBC's sslfactory omits its value, and leads to a lock", async () => {
    const url = arrange({ url: 'postgresql://HOST/shop?user=app&password=tu%3Alip' })
    const message = await readRefusal(
      `${url}&ssl=true&sslfactory=org.postgresql.ssl.NonValidatingFactory`,
    )
    expect(message).toMatch(/sslfactory .*sslmode=require, without ssl=true/)
    expect(message).not.toContain('NonValidating')
    await expectLock(`${url}&sslmode=require`)
  })
})
