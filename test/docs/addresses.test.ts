import { expect, test } from 'vitest'
import { parsePostgresUrl } from '../../src/backends/postgres/url.ts'
import { parseRedisUrl } from '../../src/backends/redis/url.ts'
import { readPage } from '../../tools/docs/pages.ts'

const rows = [
  ...readPage('docs/choosing-a-backend.md').matchAll(/^\| (.+) \| `([a-z+]+:\/\/[^`]+)`/gm),
]

test.each(rows.map(([, provider, address]) => [provider!, address!] as const))(
  '%s: %s',
  (_, address) => {
    const parse = address.startsWith('postgres') ? parsePostgresUrl : parseRedisUrl
    const folder = /\?host=(.+)/.exec(address)?.[1]
    const host = folder ?? new URL(address.replace(/^[a-z+]+/, 'http')).hostname
    expect(parse(address).addresses.map((parsed) => parsed.host.toLowerCase())).toEqual([
      host.toLowerCase(),
    ])
  },
)
