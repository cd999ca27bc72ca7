/** The URL that an error suggests. `test/docs/advice/urls.proc.test.ts` follows it to a lock. */

import { expect, test } from 'vitest'
import { connect as connectMysql } from '../../src/entry-points/mysql.ts'
import { connect as connectRedis } from '../../src/entry-points/redis.ts'
import { connect } from '../../src/index.ts'

function getMessage(text: string, connectTo: (url: string) => unknown = connect): string {
  try {
    connectTo(text)
  } catch (error) {
    expect(error).toMatchObject({ code: 'INVALID_CONFIG' })
    return (error as Error).message
  }
  throw new Error(`${text} was accepted`)
}

function getSuggestions(...args: Parameters<typeof getMessage>): string[] {
  return getMessage(...args).match(/(?<=write )[^\s;]+/g) ?? []
}

test.each([
  // ioredis and Predis
  ['redis://h?password=se@cret&db=2', 'redis://:PASSWORD@h/2'],
  ['redis://h?db=0', 'redis://h'],
  ['redis://h?auth=secret&dbindex=3', 'redis://:PASSWORD@h/3'],
  ['//h:6379/2', 'redis://h:6379/2'],
  ['a:26379,b:26379', 'redis+sentinel://a:26379,b:26379/PRIMARY/DATABASE'],
  ['redis://h/1?db=2', 'redis://h/DATABASE'],
  [
    'rediss://h/1?username=me&password=secret&lockKeyPrefix=shop:&connectTimeout=5',
    'rediss://USER:PASSWORD@h/1?lockKeyPrefix=shop:',
  ],
  [
    'redis+sentinel://a,b/main?db=1&sentinelPassword=secret',
    'redis+sentinel://a,b/main/1?sentinelPassword=VALUE',
  ],
  ['redis:6379', 'redis://redis:6379'],
  ['[::1]:6379', 'redis://[::1]:6379'],
  [':secret@h:6379/2', 'redis://:PASSWORD@h:6379/2'],
  ['a:6379,b:6379', 'redis+cluster://a:6379,b:6379'],
  ['/run/redis/redis-server.sock?db=3', 'redis+unix:///run/redis/redis-server.sock?db=3'],
  [
    'unix:/run/redis.sock?database=1&password=secret',
    'redis+unix://:PASSWORD@/run/redis.sock?db=1',
  ],
  ['tls://h:6380?database=2', 'rediss://h:6380/2'],
  // etcdctl
  ['etcd:2379', 'etcd://etcd:2379'],
  ['etcd-host:2379', 'etcd://etcd-host:2379'],
  ['a:2379,b:2379', 'etcd://a:2379,b:2379'],
  ['https://a:2379/,https://b:2379/', 'etcds://a:2379,b:2379'],
  ['http://a:2379,https://b:2379', 'etcds://a:2379,b:2379'],
  // The port outweighs a scheme that names no server.
  ['http://h:6379', 'redis://h:6379'],
  ['tls://h:3306', 'mysql://USER:PASSWORD@h:3306/DATABASE?ssl=true'],
  ['/run/mysqld/mysqld.sock', 'mysql://USER:PASSWORD@/DATABASE?socket=/run/mysqld/mysqld.sock'],
  // JDBC, SQLAlchemy and PHP
  [
    'jdbc:postgresql://h:3306/shop?user=me@server&password=se@cret&ssl=true',
    'postgresql://USER:PASSWORD@h:3306/shop?ssl=true',
  ],
  [
    'jdbc:mysql://h/shop?sslMode=VERIFY_CA&serverTimezone=UTC&lock_table=locks',
    'mysql://USER:PASSWORD@h/shop?sslMode=VERIFY_CA&lock_table=locks',
  ],
  ['postgresql+psycopg2://me@/shop?host=/run/pg', 'postgres://USER@/shop?host=/run/pg'],
  ['pdo_pgsql://me:secret@h/shop?serverVersion=16', 'postgres://USER:PASSWORD@h/shop'],
  [
    'mysql:unix_socket=/tmp/my.sock;dbname=shop',
    'mysql://USER:PASSWORD@/shop?unix_socket=/tmp/my.sock',
  ],
  // libpq
  [
    String.raw`user=me host=a,b port=1,2 dbname = 'shop' password='a \' b' sslmode=verify-full`,
    'postgres://USER:PASSWORD@/shop?host=a,b&port=1,2&sslmode=verify-full',
  ],
  [
    "host=h dbname='a?b' options='-c search_path=x'",
    'postgres://USER:PASSWORD@h/DATABASE?options=VALUE',
  ],
  // A template, instead of a URL that might lose the server or TLS, or show a password.
  ['mysql:host=::1;dbname=shop', 'mysql://USER:PASSWORD@HOST:PORT/DATABASE?PARAMETERS'],
  [
    'host=h password=a b sslmode=require',
    'postgres://USER:PASSWORD@HOST:PORT/DATABASE?ssl=true&PARAMETERS',
  ],
  ['pgsql://me:12?34@h/shop', 'postgres://USER:PASSWORD@HOST:PORT/DATABASE'],
  ['https://me:se@cret@h:2379', 'etcds://USER:PASSWORD@HOST:PORT'],
])('for %s, the error suggests %s', (text, url) => {
  expect(getSuggestions(text)).toEqual([url])
})

test('an address that fits several servers gets a URL for each that the entry point has', () => {
  expect(getSuggestions('db:7000')).toEqual([
    'redis://db:7000',
    'etcd://db:7000',
    'postgres://USER:PASSWORD@db:7000/DATABASE',
    'mysql://USER:PASSWORD@db:7000/DATABASE',
    'mongodb://db:7000/DATABASE',
  ])
  expect(getSuggestions('localhost', connectRedis)).toEqual(['redis://localhost'])
})

test("an entry point does not suggest its own server for another server's string", () => {
  expect(getMessage('etcd-host:2379', connectRedis)).toMatch(/^this is not a URL; expected one of/)
  expect(getMessage('pgsql://h/shop', connectMysql)).toMatch(/^unknown scheme pgsql:; expected/)
})

test.each(['https://example.com/secret', 'jdbc:sqlserver://h;password=secret', 'secret:x@h'])(
  '%s gets no suggestion, and is not quoted',
  (text) => {
    expect(getMessage(text)).toMatch(/^(?!.*(?:secret|write)).*expected one of/)
  },
)

test.each([
  'tcp://h:6379?scheme=tls',
  'h:6379?tls=true',
  'h:6380,password=secret,ssl=True',
  'jdbc:postgresql://h/db?user=u&password=secret;sslmode=verify-full',
  'jdbc:postgresql://h/db?ssl',
])('the suggestion for %s keeps TLS', (text) => {
  expect(getSuggestions(text)).toEqual([expect.stringMatching(/^rediss:|\?ssl=true/)])
})

test.each([
  'postgresql+psycopg2://u:p@/db?host=a:5433&host=b:5434',
  'postgresql+pg8000://u:p@/db?unix_sock=/run/.s.PGSQL.5432',
  'jdbc:mariadb://h/db?localSocket=/run/x.sock',
])('%s gets a template, and no URL of another server', (text) => {
  expect(getSuggestions(text)).toEqual([expect.stringContaining('@HOST:PORT/DATABASE')])
})

test.each([
  'host=h dbname=x password=ab;host=SECRET',
  'jdbc:postgresql://h/db?user=u&password=ab&SECRETssl',
  'me:sslSECRET=a@h:5432/db',
  'postgres:sslSECRET=a;b=c@h:5432/db',
  'eyJhbGciOi.eyJzdWIi.SECRET',
  `mysql://h/db?ssl-key=MIIE${'SECRET'.repeat(4)}`,
])('the error for %s shows no part of the secret', (text) => {
  expect(getMessage(text)).not.toContain('SECRET')
})

test.each([
  "psql 'postgres://u:secret@h/db'",
  'DATABASE_URL="postgres://u:secret@h/db"',
  '--url=postgres://u:secret@h/db',
])('the error for %s says where the URL starts', (text) => {
  expect(getMessage(text)).toMatch(/^there is text before the URL; .* from postgres:\/\/ on,/)
})
