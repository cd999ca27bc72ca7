/** A connection is never less secure than its URL asks, in the spelling of any driver. */

import { afterEach, describe, expect, test, vi } from 'vitest'
import { parseMysqlUrl } from '../../../src/backends/mysql/url.ts'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'
import { connect } from '../../../src/index.ts'

afterEach(() => void vi.unstubAllEnvs())

function expectRejected(url: string, advice: string): void {
  expect(() => connect(url)).toThrow(
    expect.objectContaining({
      code: 'INVALID_CONFIG',
      message: expect.stringContaining(advice) as string,
    }),
  )
}

/** How psql, JDBC, Prisma, and the drivers of Go, Python, Ruby and .NET ask for security. */
const FOREIGN_PARAMETERS = [
  'requireSSL=true',
  'verifyServerCertificate=true',
  'enabledTLSProtocols=TLSv1.3',
  'trustCertificateKeyStoreUrl=file:ca.jks',
  'sslfactory=org.example.Pinned',
  'sslidentity=client.p12',
  'ssl_verify_cert=true',
  'ssl_cert_reqs=required',
  'ssl_max_protocol_version=TLSv1.3',
  'ssl[rejectUnauthorized]=true',
  'ssl%5Bca%5D=ca.pem',
  'rejectUnauthorized=true',
  'channelBinding=require',
  'gssEncMode=require',
  'encrypt=true',
  'secure=true',
  'SSL%20Mode=Require',
]

describe.each([
  ['postgres://host/shop', 'sslmode=verify-full'],
  ['mysql://host/shop', 'ssl=true'],
  ['redis://host', 'rediss://'],
  ['rediss://host', 'rediss://'],
  ['redis+sentinel://host/primary', 'rediss+sentinel://'],
  ['redis+cluster://host', 'rediss+cluster://'],
  ['etcd://host', 'etcds://'],
  ['mongodb://host/shop', 'tls=true'],
])('%s', (url, spelling) => {
  test('rejects the security parameters of other drivers, and names the spelling that works', () => {
    for (const parameter of FOREIGN_PARAMETERS) expectRejected(`${url}?${parameter}`, spelling)
  })

  test('rejects a security parameter after the wrong separator', () => {
    for (const separator of ['&', ';', '#', ',', ' '])
      expectRejected(`${url}${separator}ssl=true`, 'ssl is misplaced')
    for (const separator of ['?', ';', '#', ',', ' '])
      expectRejected(`${url}?family=0${separator}ssl=true`, 'ssl is misplaced')
    expectRejected(`${url}?family=0&amp;ssl=true`, 'ssl is misplaced')
  })

  test('rejects a security parameter without a value', () => {
    for (const parameter of ['ssl', 'ssl=']) expectRejected(`${url}?${parameter}`, 'ssl is')
  })
})

test.each([
  ['postgres://host/shop?sslMode=verify-full', 'sslmode=verify-full'],
  ['postgres://host/shop?ssl_mode=verify-full', 'sslmode=verify-full'],
  ['postgres://host/shop?sslaccept=strict', 'sslmode=verify-full'],
  ['postgres://host/shop?requiressl=1', 'sslmode=verify-full'],
  ['postgres://host/shop?gssencmode=require', 'sslmode=verify-full'],
  ['postgres://host/shop?ssl=True', 'sslmode must be'],
  ['postgres://host/shop?ssl=on', 'sslmode must be'],
  ['postgres://host/shop?sslmode=require#main', 'sslmode must be'],
  ['postgres://host/shop?channel_binding=required', 'disable, prefer, require'],
  ['postgres://host/shop?channel_binding=require&channel_binding=disable', 'twice'],
  ['postgres://host/shop?sslmode=prefer&sslnegotiation=direct', 'sslmode=verify-full'],
  ['postgres://host/shop?sslmode=require&sslrootcert=', 'empty'],
  ['postgres://host/shop?sslmode=require&sslcert=ca.pem', 'sslrootcert'],
  ['mysql://host/shop?ssl={"verify_identity":true}', 'verifyIdentity'],
  ['mysql://host/shop?ssl-ca=a.pem&sslcert=b.pem', 'twice'],
  ['mysql://host/shop?ssl=Amazon%20RDS&ssl-ca=a.pem', 'certificate files'],
  ['mongodb://host/shop?tlsCAFile=ca.pem', 'tls=true'],
  ['mongodb://host/shop?tls=false&TLS=true', 'twice'],
  ['mongodb://host/shop?tls=true&tlsInsecure=true&tlsinsecure=false', 'twice'],
  ['mongodb://host/shop?proxyPassword=a&b', '%26'],
  ['mongodb://host/shop?appName=a#b&tls=true', '%23'],
])('%s is rejected', expectRejected)

test.each([
  ['PGREQUIRESSL', '1'],
  ['PGGSSENCMODE', 'require'],
  ['PGSSLCERTMODE', 'require'],
  ['PGSSLMINPROTOCOLVERSION', 'TLSv1.3'],
  ['PGCHANNELBINDING', 'required'],
  ['PGSSLNEGOTIATION', 'direct'],
  ['PGSSL', 'on'],
])('%s=%s is rejected', (variable, value) => {
  vi.stubEnv(variable, value)
  expectRejected('postgres://host/shop', 'verify-full')
})

test.each([
  'sslmode=verify-full&sslmode=disable',
  'sslmode=disable&sslmode=verify-full',
  'sslmode=prefer&ssl=true',
  '%73slmode=verify-full',
  'sslrootcert=ca.pem',
  'sslcert=me.crt&sslkey=me.key',
  'sslnegotiation=direct',
])('PostgreSQL with ?%s tries only verified TLS', (query) => {
  vi.stubEnv('PGSSLMODE', 'disable')
  expect(parsePostgresUrl(`postgres://host/shop?${query}`).tlsAttempts).toEqual([
    { rejectUnauthorized: true },
  ])
})

test.each(['ssl-mode=PREFERRED', 'tls=preferred', '%73sl=required'])(
  'MySQL with ?%s is encrypted',
  (query) => {
    expect(parseMysqlUrl(`mysql://host/shop?${query}`).ssl).toEqual({ rejectUnauthorized: false })
  },
)

test.each([
  'postgres://host/shop?schema=public&connection_limit=5&pgbouncer=true&uselibpqcompat=true',
  'postgres://host/shop?gssencmode=disable&sslsni=1&ssl=false&options=-c%20ssl_x%3D1',
  'postgres://me:a;ssl=b@host/certificates',
  'mysql://host/shop?charset=utf8mb4&parseTime=true&allowPublicKeyRetrieval=true',
  'mongodb+srv://host.example.net/shop?tlsCAFile=ca.pem&retryWrites=true',
  'mongodb://host/shop?TLS=true&ssl=true&readPreferenceTags=a:b&readPreferenceTags=',
])('%s is accepted', async (url) => {
  await expect(connect(url).close()).resolves.toBeUndefined()
})

test.each([
  'postgres://host/shop?sslkey=KEY',
  'mysql://host/shop?ssl-key=KEY',
  'mysql://host/shop?ssl:{"key":"KEY"}',
  'etcds://host?cert=KEY&key=KEY',
  'mongodb://host/shop?tls=true&tlsCertificateKeyFile=KEY',
])('the error for %s does not quote the key', (url) => {
  const key = encodeURIComponent('-----BEGIN PRIVATE KEY-----\nSECRET')
  expect(() => connect(url.replaceAll('KEY', key))).toThrow(/^(?!.*SECRET)/s)
})

test.each([
  ['redis://host?connectTimeout=SECRET', 'unknown parameter connectTimeout;'],
  ['redis://host?lockKeyPrefix=a@b&timeout=SECRET', 'unknown parameter timeout;'],
  ['etcd://me:SECRET@host?dial-timeout=SECRET', 'unknown parameter dial-timeout;'],
  ['redis://me:12?SECRET=a@host', 'unknown parameter;'],
  ['etcd://me:12?SECRET&a@host', 'unknown parameter;'],
  ['redis+sentinel://host/main?sentinelPassword=a&SECRET', 'unknown parameter;'],
  ['redis://me:12?sslSECRET=a@host', 'a parameter is not supported'],
  ['redis://me:12;sslSECRET=?a@host', 'a parameter is misplaced'],
])('the error for %s names the parameter, unless it may be part of a password', (url, text) => {
  expectRejected(url, text)
  expect(() => connect(url)).toThrow(/^(?!.*SECRET)/s)
})

test("MySQL takes JDBC's credentials, unless the URL has its own", () => {
  const query = '?user=java&password=a%26b'
  expect(parseMysqlUrl(`mysql://host/shop${query}`)).toMatchObject({
    user: 'java',
    password: 'a&b',
  })
  expect(parseMysqlUrl(`mysql://me@host/shop${query}`)).toMatchObject({
    user: 'me',
    password: '',
  })
})

describe('limits', () => {
  const listHosts = (count: number): string =>
    Array.from({ length: count }, (_, index) => `h${index}`).join()

  test.each([
    [65_536, 'characters', (size: number) => 'postgres://host/shop?a='.padEnd(size, 'b')],
    [256, 'hosts', (size: number) => `etcd://${listHosts(size)}`],
    [256, 'hosts', (size: number) => `mongodb://${listHosts(size)}/shop`],
    [255, 'characters', (size: number) => `redis://${'h'.repeat(size)}:6379`],
  ])('%i %s are accepted, and one more is not', async (limit, unit, createUrl) => {
    await connect(createUrl(limit)).close()
    expectRejected(createUrl(limit + 1), `has ${limit + 1} ${unit}; the limit is ${limit}`)
  })

  test('HOLDFAST_URL has the same limit, even if it is blank', () => {
    vi.stubEnv('HOLDFAST_URL', ' '.repeat(65_537))
    expect(() => connect()).toThrow('the limit is 65536')
  })

  test.each([
    'LONG://host',
    'LONG:6379',
    'pgsql://host/LONG',
    'redis://host?LONG=1',
    'redis://host?sslLONG=1',
    'redis://host;sslLONG=1',
    'mongodb://host/shop?sslLONG=1',
    'etcd://host?lockPrefix=a/&electionPrefix=a/LONG/',
  ])('the error for %s is short', (url) => {
    expect(() => connect(url.replace('LONG', 'x'.repeat(10_000)))).toThrow(/^.{1,500}$/s)
  })
})
