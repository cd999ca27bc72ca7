import { expect, test } from 'vitest'
import { KeyBuilder } from '../../../src/backends/redis/queue/keys.ts'
import { SCHEMES, parseRedisUrl } from '../../../src/backends/redis/url.ts'
import { connect } from '../../../src/index.ts'

const single = { kind: 'single', tls: false, database: 0 }

test.each([
  ['redis://localhost', { ...single, addresses: [{ host: 'localhost', port: 6379 }] }],
  ['valkey://[::1]:7000/3', { ...single, addresses: [{ host: '::1', port: 7000 }], database: 3 }],
  [
    'rediss://app:p%40ss:word@db.example:6380/2',
    {
      ...single,
      tls: true,
      addresses: [{ host: 'db.example', port: 6380 }],
      username: 'app',
      password: 'p@ss:word',
      database: 2,
    },
  ],
  ['redis://:secret@h', { ...single, addresses: [{ host: 'h', port: 6379 }], password: 'secret' }],
  [
    'redis+unix:///run/redis.sock?db=4',
    { kind: 'unix', tls: false, addresses: [], path: '/run/redis.sock', database: 4 },
  ],
  [
    'redis+sentinel://:pw@a:26379,b/main/1',
    {
      kind: 'sentinel',
      tls: false,
      addresses: [
        { host: 'a', port: 26_379 },
        { host: 'b', port: 26_379 },
      ],
      password: 'pw',
      master: 'main',
      database: 1,
    },
  ],
  [
    'redis+cluster://a:7000,b:7001',
    {
      kind: 'cluster',
      tls: false,
      addresses: [
        { host: 'a', port: 7000 },
        { host: 'b', port: 7001 },
      ],
      database: 0,
    },
  ],
  ['redis://h?family=0', { ...single, addresses: [{ host: 'h', port: 6379 }] }],
  [
    'redis://h/1?replicas=2',
    { ...single, addresses: [{ host: 'h', port: 6379 }], database: 1, replicas: 2 },
  ],
  [
    'redis+unix:///s?db=4&replicas=1',
    { kind: 'unix', tls: false, addresses: [], path: '/s', database: 4, replicas: 1 },
  ],
])('%s', (url, location) => {
  expect(parseRedisUrl(url)).toEqual(location)
})

test.each([
  ['redis://', 'no list of hosts'],
  ['redis://a,b', 'takes one host'],
  ['redis://h/x', 'a database is a number'],
  ['redis://h/1/2', 'only the number of a database'],
  ['redis://h:port', 'no list of hosts'],
  ['redis://h:65536', 'a port is a number from 1 to 65535'],
  ['redis://h:0', 'a port is a number from 1 to 65535'],
  ['redis://h\n', 'a space or a newline'],
  ['redis://h?tls', 'replace it with rediss://'],
  ['redis://h?timeout', 'it takes only ?replicas=1&family=0'],
  ['redis://h?db=1', 'the parameter db is not supported; write redis://h/1'],
  ['redis://h?replicas=1&replicas=1', 'is given twice'],
  ['redis://h?replicas=0', 'replicas is a number from 1 to'],
  ['redis+cluster://a?replicas=1', 'replicas does not work with a cluster'],
  ['redis://u:%zz@h', 'percent-encoded'],
  ['redis+unix://h/path', 'a socket has no host'],
  ['redis+unix://', 'the socket path is missing'],
  ['redis+unix:///s?x=1', 'it takes only ?db=1&replicas=1&family=0'],
  ['redis+sentinel://a', 'the name of the primary'],
  ['redis+cluster://a/1', 'one database'],
  ['redis://h?lockKeyPrefix=', 'lockKeyPrefix is empty'],
  ['redis://h?lockKeyPrefix=shop:*', 'only the start of the keys'],
  ['redis://h?lockKeyPrefix=shop:%0A', 'only the start of the keys'],
  ['redis://h?lockKeyPrefix={}', 'one hash tag'],
  ['redis://h?lockKeyPrefix=a}{b}', 'one hash tag'],
  ['redis://h?sentinelPassword=a', 'unknown parameter'],
  ['redis+sentinel://a/main?sentinelPassword=', 'sentinelPassword is empty'],
  ['redis+sentinel://a/main?sentinelUsername=me', 'needs a password'],
  ['redis+sentinel://a/main&sentinelPassword=a', 'sentinelPassword is misplaced'],
  ['redis+sentinel://a/main?lockKeyPrefix=a;sentinelPassword=a', 'sentinelPassword is misplaced'],
])('%s is an error that says what to write', (url, text) => {
  expect(() => parseRedisUrl(url)).toThrow(text)
})

test('connect() rejects an invalid URL at once, with the reason', () => {
  const message = expect.stringContaining('a database is a number')
  expect(() => connect('redis://h/x')).toThrow(
    expect.objectContaining({ code: 'INVALID_CONFIG', message }),
  )
})

test('no error shows a password', () => {
  expect(() => parseRedisUrl('redis://u:secret@h/x')).toThrow(/^(?!.*secret)/)
})

test('any name stays inside its hash tag, and is parsed back from its key', () => {
  const keyBuilder = new KeyBuilder()
  for (const name of ['lock:a', 'lock:{a}', 'lock:100%', 'lock:%7b', 'lock:}{%25']) {
    const [head, ...otherKeys] = keyBuilder.getKeys(name)
    const tag = /\{(.*?)\}/.exec(head)![1]
    for (const key of otherKeys) expect(/\{(.*?)\}/.exec(key)![1]).toBe(tag)
    expect(keyBuilder.parseName(head)).toBe(name)
    for (const key of otherKeys) expect(keyBuilder.parseName(key)).toBeUndefined()
  }
})

test('connect() knows the same schemes', () => {
  for (const scheme of Object.keys(SCHEMES)) {
    expect(() => connect(`${scheme}://h?nonsense`)).toThrow(`${scheme}://…: unknown parameter`)
  }
  expect(() => connect('redis+nonsense://h')).toThrow(
    Object.keys(SCHEMES)
      .map((scheme) => `${scheme}:`)
      .join(', '),
  )
})
