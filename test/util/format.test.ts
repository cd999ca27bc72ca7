import { expect, test } from 'vitest'
import { describeValue, didYouMean } from '../../src/util/format.ts'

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
])('the value %j is described as %s', (value, expected) => {
  expect(describeValue(value)).toBe(expected)
})
