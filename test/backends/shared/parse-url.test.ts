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
