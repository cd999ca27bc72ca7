import { describe, expect, test } from 'vitest'
import { formatUrl } from '../../../src/backend-kit/url/format-url.ts'
import { findCollectionName, normalizeMongoUrl } from '../../../src/backends/mongodb/url.ts'
import { parseMysqlUrl } from '../../../src/backends/mysql/url.ts'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'
import { sqlGuard } from '../../../src/fencing/index.ts'

const UNSAFE_NAMES = ['', 'a"b', "a'b", 'a`b', 'a$$b', 'a?', 'a b', 'a\n', 'a\0', 'a'.repeat(121)]

describe.each([
  {
    base: 'postgres://host/shop',
    parameter: 'lockSchema',
    parse: (url: string) => parsePostgresUrl(url).schemaName,
    invalidNames: ['pg_temp', 'a.b', 'a'.repeat(64)],
  },
  {
    base: 'mysql://host/shop',
    parameter: 'lockTable',
    parse: (url: string) => parseMysqlUrl(url).tableName,
    invalidNames: ['a.b', 'a'.repeat(65)],
  },
  {
    base: 'mongodb://host/shop',
    parameter: 'lockCollection',
    parse: findCollectionName,
    invalidNames: ['system.js', 'a.'],
  },
])('$parameter', ({ base, parameter, parse, invalidNames }) => {
  test('is read in any spelling, and is not hidden as a secret', () => {
    for (const name of [parameter, parameter.toLowerCase(), parameter.replace('lock', 'lock_')]) {
      const url = `${base}?${name}=My-shop_1`
      expect(parse(url)).toBe('My-shop_1')
      expect(formatUrl(url)).toBe(url)
    }
  })

  test("is not set by Prisma's schema, or by a lock timeout", () => {
    expect(parse(`${base}?schema=public&lock_timeout=1`)).toBeUndefined()
  })

  test('is rejected if it is misspelled, or is that of another backend', () => {
    const others = ['lockSchema', 'lock_table', 'keyPrefix', 'lockKeyPrefix'].filter(
      (name) => name.replace('_t', 'T') !== parameter,
    )
    for (const name of [`${parameter}s`, parameter.replace('lock', 'lok'), ...others])
      expect(() => parse(`${base}?${name}=shop`), name).toThrow(`write ${parameter}`)
  })

  test('is rejected if it is unsafe in a statement, ambiguous or misplaced', () => {
    const queries = [
      ...[...UNSAFE_NAMES, ...invalidNames].map(
        (name) => `${parameter}=${encodeURIComponent(name)}`,
      ),
      `${parameter}=a&${parameter}=b`,
      `schema=public?${parameter}=a`,
    ]
    for (const query of queries) expect(() => parse(`${base}?${query}`), query).toThrow(parameter)
  })
})

test('the MongoDB driver does not get lockCollection, and still gets a password that contains it', () => {
  const base = 'mongodb://app:a&lockCollection=b@host/shop'
  expect(normalizeMongoUrl(`${base}?lockCollection=a&w=1`)).toBe(`${base}?&w=1`)
})

test('a guard rejects a schema that is unsafe in a statement, or that its database lacks', () => {
  for (const schema of UNSAFE_NAMES)
    expect(() => sqlGuard('postgres', { schema })).toThrow('letters, digits')
  expect(() => sqlGuard('mysql', { schema: 'shop' })).toThrow('remove the option')
})
