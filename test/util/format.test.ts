import { expect, test } from 'vitest'
import { describeValue, didYouMean } from '../../src/util/describe-value.ts'
import { escapeControlChars } from '../../src/util/escape.ts'

/** Quadratic work on this text would take hours, so the test would time out. */
const HUGE = ':'.repeat(10_000_000)

test('a huge value is described by its length, and gets no suggestion', () => {
  expect(describeValue(HUGE)).toBe('a string of 10000000 characters')
  const words = Array.from({ length: 1000 }, (_, index) => `option${index}`)
  expect(didYouMean(HUGE, words)).toBe('')
})

test.each([
  ['wai', 'wait'],
  ['waitMs', 'wait'],
  ['tll', 'ttl'],
])('%s is a typo for %s', (word, expected) => {
  expect(didYouMean(word, ['ttl', 'wait', 'signal'])).toBe(`; did you mean ${expected}?`)
})

test.each([
  ['5s\r\n', "'5s⟨d⟩⟨a⟩'"],
  ['\u001B[2J', "'⟨1b⟩[2J'"],
  ['\uFEFF@daily', "'⟨feff⟩@daily'"],
  ['redis://:secret@host', 'a URL'],
  ['app:secret@host', 'a URL'],
  ['host=db password=secret', 'a URL'],
  [`17.${'a'.repeat(22)}`, "'<token>'"],
])('the value %j is described as %s', (value, expected) => {
  expect(describeValue(value)).toBe(expected)
})

test.each([
  ['Persian', 'کتاب\u200Cها'],
  ['Sinhala', 'ශ්\u200Dරී'],
  ['an emoji', '👩🏽\u200D💻'],
  ['a flag', '🏳\uFE0F\u200D🌈'],
])('a joiner in %s is part of the spelling, and is not escaped', (_, name) => {
  expect(escapeControlChars(name)).toBe(name)
})

test.each([
  ['a\u200Db', 'a⟨200d⟩b'],
  ['锁\u200C定', '锁⟨200c⟩定'],
  ['کتاب\u200C', 'کتاب⟨200c⟩'],
  ['کتاب\u202Eها', 'کتاب⟨202e⟩ها'],
])('the invisible character in %j is escaped', (name, expected) => {
  expect(escapeControlChars(name)).toBe(expected)
})
