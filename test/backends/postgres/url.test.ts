import pg from 'pg'
import { expect, test } from 'vitest'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'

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
