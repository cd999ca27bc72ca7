import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { describeValue as shown } from '../../src/util/describe-value.ts'
import { parseDuration } from '../../src/validation/duration.ts'
import { RUN_MULTIPLIER } from '../harness/helpers/settings.ts'

test.each([
  [1.5, 1.5],
  [Infinity, Infinity],
  ['1.5h', 5_400_000],
  [' 30s\r\n', 30_000],
] as const)('%j is %d ms', (value, ms) => {
  expect(parseDuration(value, 'ttl')).toBe(ms)
})

test.each([
  [-1, RangeError, 'ttl is -1; a duration is 0 or more'],
  ['30', TypeError, "'30s' for seconds, or '30ms' for milliseconds"],
  ['', TypeError, "ttl is ''"],
  ['-5s', TypeError, "ttl is '-5s'"],
  ['5S', TypeError, 'a duration is a number with a unit'],
  ['1w', TypeError, "'1h', '1d'"],
  ['x'.repeat(10_000), TypeError, 'a duration is a number with a unit'],
  [`${'9'.repeat(400)}d`, TypeError, 'ttl is a string of 401 characters; a duration is'],
  [undefined, TypeError, 'ttl is undefined; pass milliseconds as a number'],
])('%j is rejected, with the reason', (value, type, message) => {
  const parse = () => parseDuration(value as string, 'ttl')
  expect(parse).toThrow(type)
  expect(parse).toThrow(message)
  expect(parse).toThrow(expect.objectContaining({ code: 'INVALID_ARGUMENT' }))
})

test('every number with a unit is read as that number times that unit', async () => {
  const units = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 }
  const numbers = fc.oneof(
    fc.nat(),
    fc.tuple(fc.nat(9999), fc.nat(999)).map(([whole, fraction]) => Number(`${whole}.${fraction}`)),
  )
  await fc.assert(
    fc.property(
      numbers,
      fc.constantFrom(...(Object.keys(units) as (keyof typeof units)[])),
      (number, unit) => {
        expect(parseDuration(`${number}${unit}`, 'ttl')).toBe(number * units[unit])
      },
    ),
  )
})

test('any input yields a duration of 0 or more, or an error with a code', async () => {
  await fc.assert(
    fc.property(fc.anything(), (value) => {
      try {
        expect(parseDuration(value as string, 'ttl')).toBeGreaterThanOrEqual(0)
      } catch (error) {
        expect(error).toMatchObject({ code: 'INVALID_ARGUMENT' })
      }
    }),
  )
})

test('any text yields a finite duration, or one short line of error without a password', async () => {
  const pieces = ['1', '0', '.', '-', 'e', 's', 'ms', 'd', ' ', '\n', '\u001B', '9'.repeat(200)]
  const piece = fc.oneof(fc.constantFrom(...pieces, 'redis://:tulip7@host'), fc.string())
  const property = fc.property(fc.array(piece, { maxLength: 5 }), (parts) => {
    let ms
    try {
      ms = parseDuration(parts.join(''), 'ttl')
    } catch (error) {
      expect(error).toMatchObject({
        code: 'INVALID_ARGUMENT',
        message: expect.stringMatching(/^(?!.*tulip7)\P{Cc}{1,400}$/u),
      })
      return
    }
    expect(ms).toSatisfy(() => Number.isFinite(ms) && ms >= 0)
  })
  await fc.assert(property, { numRuns: 1000 * RUN_MULTIPLIER })
})

test('a value in a message is short, and does not show what it holds', () => {
  expect([
    shown('a'),
    shown('x'.repeat(40)),
    shown('x'.repeat(41)),
    shown([1]),
    shown({ secret: 1 }),
  ]).toEqual(["'a'", `'${'x'.repeat(40)}'`, 'a string of 41 characters', 'an array', 'an object'])
  expect([shown(true), shown(5), shown(undefined), shown(null)]).toEqual([
    'true',
    '5',
    'undefined',
    'null',
  ])
})
