import pg from 'pg'
import { afterEach, expect, test, vi } from 'vitest'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'

afterEach(() => void vi.unstubAllEnvs())

test.for([
  'postgres://a:6000/shop?host=b',
  'postgres://localhost:6000/shop?host=/run/postgresql',
  'postgres://a:6000/shop?port=7000',
  'postgres://a:6000/shop?host=b&port=7000',
  'postgres://a/shop?port=7000',
  'postgres://a/shop?host=b',
])('%s names the same server as it does for pg', (url) => {
  const { host, port } = new pg.Client(url)
  expect(parsePostgresUrl(url).addresses).toEqual([{ host, port }])
})

test.for<[string, Record<string, string>, string]>([
  ['postgres:///shop', {}, 'a host is missing'],
  ['postgres:///shop?host=a,,b', {}, 'a host is missing'],
  ['postgres:///shop', { PGHOST: '@postgres' }, 'abstract socket'],
  ['postgres://a/shop?host=', {}, 'host is empty'],
  ['postgres:///shop?host=', { PGHOST: 'a' }, 'host is empty'],
  ['postgres://a:6000/shop?port=', {}, 'port is empty'],
  ['postgres://a/shop?port=', { PGPORT: '6000' }, 'port is empty'],
  ['postgres://me@a/shop?user=', {}, 'user is empty'],
  ['postgres://a?dbname=', { PGDATABASE: 'shop' }, 'dbname is empty'],
  ['postgres://a,b/shop', { PGPORT: '6000' }, 'psql ignores PGPORT'],
  ['postgres://a:7000,b/shop', { PGPORT: '6000' }, 'psql ignores PGPORT'],
])('%s with %o is refused, because psql and pg would disagree', ([url, env, message]) => {
  for (const [name, value] of Object.entries({ PGHOST: '', ...env })) vi.stubEnv(name, value)
  expect(() => parsePostgresUrl(url)).toThrow(message)
})

test.for<[string, string, number[]]>([
  ['postgres://a:7000,b/shop', '', [7000, 5432]],
  ['postgres://a,b/shop', '5432', [5432, 5432]],
  ['postgres://a:7000,b:7001/shop', '6000', [7000, 7001]],
  ['postgres://a,b/shop?port=7000', '6000', [7000, 7000]],
  ['postgres:///shop?host=a,b', '6000,6001', [6000, 6001]],
  ['postgres://a/shop', '6000', [6000]],
])('%s with PGPORT=%s has the ports %o', ([url, variable, ports]) => {
  vi.stubEnv('PGPORT', variable)
  expect(parsePostgresUrl(url).addresses.map(({ port }) => port)).toEqual(ports)
})

test.for(['::1', '/cloudsql/shop:europe-west1:main', '/Users/zoë/my sockets/100%'])(
  'PGHOST=%s is one host',
  (host) => {
    vi.stubEnv('PGHOST', host)
    expect(parsePostgresUrl('postgres:///shop?port=6000').addresses).toEqual([{ host, port: 6000 }])
  },
)

test.for([
  ['too many hosts', Array.from({ length: 257 }, (_, index) => `db${index}`).join(',')],
  ['too long a host', 'a'.repeat(256)],
])('the parameter host and PGHOST are refused with %s', ([, hosts]) => {
  expect(() => parsePostgresUrl(`postgres:///shop?host=${hosts}`)).toThrow('the limit is')
  vi.stubEnv('PGHOST', hosts)
  expect(() => parsePostgresUrl('postgres:///shop')).toThrow('the limit is')
})
