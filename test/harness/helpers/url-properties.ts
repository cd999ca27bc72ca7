/** The property tests for a parser of URLs, and for `formatUrl`. */

import { inspect } from 'node:util'
import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { formatUrl } from '../../../src/backend-kit/url/format-url.ts'
import { MAX_URL_LENGTH, normalizeUrl } from '../../../src/backend-kit/url/parse-url.ts'
import { BackendError } from '../../../src/errors/errors.ts'
import { RUN_MULTIPLIER } from './settings.ts'

type Parser = (url: string) => unknown

const MAX_MESSAGE_LENGTH = 3000
const PUNCTUATION = [...'@:/?#&=%,;[]\\\'" \n'.split(''), '%40', '%zz', '%00', '://']

const words = (text: string) => fc.constantFrom(...text.split(' '))
const address = words('h h:6379 h:2379/ a:1,b:2 [::1]:5432/shop h/shop h/main/1 /a.sock')
const name = words(
  'db database dbname host port user password options schema socket family replicas plainKeys ' +
    'lockKeyPrefix keyPrefix lockPrefix lockSchema lockTable lockCollection sentinelPassword ' +
    'ssl tls sslmode useSSL servername timeout constructor __proto__',
)
const piece = fc.oneof(
  fc.constantFrom(...PUNCTUATION, '\uD800', '\u202E', '…'),
  words('a 0 1 65536 true require shop/ {} * .sock http:// unix: jdbc:'),
  name.map((each) => `${each}=`),
  fc.string({ unit: 'binary', maxLength: 2 }),
)
const noise = fc.array(piece, { maxLength: 6 }).map((pieces) => pieces.join(''))
const pairs = fc.array(
  fc.tuple(name, fc.oneof(words('1 true require a'), noise)).map((pair) => pair.join('=')),
  { maxLength: 4 },
)

/** Mostly text that begins well, so that it reaches the later checks of a parser. */
const createText = (scheme: fc.Arbitrary<string>) =>
  fc.oneof(
    fc.tuple(scheme, address, pairs).map(([a, b, c]) => `${a}://${b}?${c.join('&')}`),
    fc.tuple(scheme, noise, address, noise).map(([a, b, c, d]) => `${a}://${b}${c}${d}`),
    fc.tuple(words('mysql: pgsql: file: memory: host=h;'), pairs).map(([a, b]) => a + b.join(';')),
    fc.tuple(noise, address, noise).map((parts) => parts.join('')),
  )

/** No message has these letters next to each other, in either case. */
const SECRET_PATTERN = /qx|zq/i
const password = fc
  .array(fc.constantFrom('QX', 'ZQ', 'qx', '12', 'ssl', ...PUNCTUATION), { maxLength: 8 })
  .map((parts) => `${parts.join('')}ZQ`)

/** Each place for a password. Before an `@`, it is written without percent-encoding. */
const createTextWithPassword = (scheme: fc.Arbitrary<string>) =>
  fc
    .tuple(scheme, words('me: :'), password, address, pairs)
    .chain(([prefix, user, secret, rest, parameters]) => {
      const query = parameters.map((pair) => `&${pair}`).join('')
      const encoded = encodeURIComponent(secret)
      return fc.constantFrom(
        `${prefix}://${user}${secret}@${rest}`,
        `${prefix}://${user}${secret}@${rest}?${query.slice(1)}`,
        `${user}${secret}@${rest}`,
        `redis://${encoded}@${rest}?${query.slice(1)}`,
        `${prefix}://${rest}?password=${encoded}${query}`,
        `${prefix}://${rest}?sentinelPassword=${encoded}${query}`,
        `${prefix}://${rest};password=${encoded}`,
        `mysql:host=h;password=${encoded};${parameters.join(';')}`,
        `host=h password='${secret.replaceAll(/['\\]/g, '\\$&')}' ${parameters.join(' ')}`,
      )
    })

/** Returns the parser's error, which must have a code and be short. */
function findError(parse: Parser, url: string): BackendError | undefined {
  try {
    parse(normalizeUrl(url))
    return undefined
  } catch (error) {
    if (!(error instanceof BackendError)) throw error
    expect(error.code).toBe('INVALID_CONFIG')
    expect(error.message.length).toBeLessThan(MAX_MESSAGE_LENGTH)
    return error
  }
}

/**
 * @param parse - Must not open a connection.
 * @param schemes - The schemes with which most of the texts begin.
 */
export function testUrlProperties(parse: Parser, schemes: readonly string[]): void {
  const text = createText(fc.constantFrom(...schemes))
  const textWithPassword = createTextWithPassword(fc.constantFrom(...schemes))

  test('any text is accepted, or refused with a code, and can be formatted', async () => {
    const property = fc.property(text, (url) => {
      findError(parse, url)
      expect(formatUrl(url)).toBeTypeOf('string')
    })
    await fc.assert(property, { numRuns: 600 * RUN_MULTIPLIER })
  })

  test('so is a text that repeats one of its parts up to the limit', async () => {
    const property = fc.property(
      text,
      fc.nat(),
      fc.integer({ min: 1, max: 12 }),
      (url, at, size) => {
        const start = at % url.length
        const filler = ''.padEnd(MAX_URL_LENGTH - url.length, url.slice(start, start + size))
        const longUrl = `${url.slice(0, start)}${filler}${url.slice(start)}`
        findError(parse, longUrl)
        expect(formatUrl(longUrl)).toBeTypeOf('string')
      },
    )
    await fc.assert(property, { numRuns: 40 * RUN_MULTIPLIER })
  })

  test('neither an error nor a formatted URL shows a part of a password', async () => {
    const property = fc.property(textWithPassword, (url) => {
      const { message, cause } = findError(parse, url) ?? {}
      expect(`${message} ${inspect(cause)} ${formatUrl(url)}`).not.toMatch(SECRET_PATTERN)
    })
    await fc.assert(property, { numRuns: 600 * RUN_MULTIPLIER })
  })
}
