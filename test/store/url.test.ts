/** MySQL and MongoDB URLs, as providers and other clients write them. */

import { expect, test } from 'vitest'
import { normalizeMongoUrl } from '../../src/backends/mongodb/url.ts'
import { parseMysqlUrl } from '../../src/backends/mysql/url.ts'

const UNVERIFIED_TLS = { rejectUnauthorized: false }

test.each([
  ['PlanetScale', 'ssl={"rejectUnauthorized":true}', { rejectUnauthorized: true }],
  ['PlanetScale with Prisma', 'sslaccept=strict', { verifyIdentity: true }],
  ['Aiven, DigitalOcean', 'ssl-mode=REQUIRED', UNVERIFIED_TLS],
  ['Amazon', 'ssl=Amazon%20RDS', 'Amazon RDS'],
  ['Azure', 'ssl_mode=VERIFY_CA', { verifyIdentity: false }],
  ['Go', 'tls=skip-verify', UNVERIFIED_TLS],
  ['Java', 'useSSL=true&allowPublicKeyRetrieval=true', { verifyIdentity: true }],
  ['Java without encryption', 'useSSL=false', undefined],
  ['an ORM', 'charset=utf8mb4&connection_limit=5&sslmode=prefer', UNVERIFIED_TLS],
])('a URL from %s: %s', (_, query, ssl) => {
  expect(parseMysqlUrl(`mysql://app:secret@host/shop?${query}`).ssl).toEqual(ssl)
})

test.each([
  ['sslmode=require', 'sslaccept=strict', { verifyIdentity: true }],
  ['sslmode=prefer', 'sslaccept=strict', { verifyIdentity: true }],
  ['ssl-mode=verify_ca', 'ssl=true', { verifyIdentity: true }],
  ['useSSL=false', 'ssl-mode=required', UNVERIFIED_TLS],
  ['ssl-mode=required', 'ssl={"ca":"x"}', { ca: 'x' }],
  ['ssl-mode=required', 'ssl=Amazon%20RDS', 'Amazon RDS'],
  [
    'ssl={"ca":"x","rejectUnauthorized":false}',
    'sslaccept=strict',
    { ca: 'x', rejectUnauthorized: true, verifyIdentity: true },
  ],
])('the stricter of %s and %s applies, in either order', (first, second, ssl) => {
  expect(parseMysqlUrl(`mysql://host/shop?${first}&${second}`).ssl).toEqual(ssl)
  expect(parseMysqlUrl(`mysql://host/shop?${second}&${first}`).ssl).toEqual(ssl)
})

test.each([
  'ssl=required&ssl-mode=verify',
  'ssl=Amazon%20RDS&sslaccept=strict',
  'ssl={}&tls={}',
  'ssl=null',
])('a TLS parameter that cannot be applied is rejected: %s', (query) => {
  expect(() => parseMysqlUrl(`mysql://host/shop?${query}`)).toThrow(
    expect.objectContaining({ code: 'INVALID_CONFIG' }),
  )
})

test('a missing certificate file is rejected at once', () => {
  expect(() => parseMysqlUrl('mysql://app:secret@host/shop?ssl-ca=/nowhere.pem')).toThrow(
    '/nowhere.pem',
  )
})

test('a MongoDB URL with an unencoded password is rejected, and the error does not leak the password', () => {
  for (const password of ['p@ss/word', '12?c', '100%'])
    expect(() => normalizeMongoUrl(`mongodb://app:${password}@host/shop`)).toThrow(
      /^mongodb:\/\/…: .* write/,
    )
  const cosmos =
    'mongodb://app:secret%3D%3D@app.mongo.cosmos.azure.com:10255/shop?ssl=true&appName=@app@'
  expect(normalizeMongoUrl(cosmos)).toBe(cosmos)
})

test('a MongoDB URL has the ports of its servers, or the path of a socket', () => {
  expect(() => normalizeMongoUrl('mongodb://host:undefined/shop')).toThrow('use host:port')
  for (const hosts of ['a:1,b', '[::1]:27017', '%2Ftmp%2Fmongodb-27017.sock'])
    expect(normalizeMongoUrl(`mongodb://${hosts}/shop`)).toBe(`mongodb://${hosts}/shop`)
})

test.each(['mongodb://host', 'mongodb://a,b/', 'mongodb+srv://host/?tlsCAFile=/etc/ca.pem'])(
  '%s is rejected, because it names no database',
  (url) => expect(() => normalizeMongoUrl(url)).toThrow('the database name is missing'),
)
