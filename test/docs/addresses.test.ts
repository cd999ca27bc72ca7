/** The providers' URLs are too long for a code block, so this finds them by their placeholders. */

import { expect, test } from 'vitest'
import { parsePostgresUrl } from '../../src/backends/postgres/url.ts'
import { parseRedisUrl } from '../../src/backends/redis/url.ts'
import { pages, readProse } from '../../tools/docs/pages.ts'

const PROVIDER_URL = /(?<=`)(?:postgres|redis)[a-z+]*:\/\/[^`\s]*[A-Z]{3}[^`\s]*(?=`)/g
const addresses = pages.flatMap((page) => readProse(page).match(PROVIDER_URL) ?? [])

test('the docs have URLs of providers', () => {
  expect(addresses).not.toEqual([])
})

test.each(addresses)('%s leads to its host', (address) => {
  const parse = address.startsWith('postgres') ? parsePostgresUrl : parseRedisUrl
  const folder = /\?host=(.+)/.exec(address)?.[1]
  const host = folder ?? new URL(address.replace(/^[a-z+]+/, 'http')).hostname
  expect(parse(address).addresses.map((parsed) => parsed.host.toLowerCase())).toEqual([
    host.toLowerCase(),
  ])
})
