import { expect, test } from 'vitest'
import { CheckedReplacer } from '../../../tools/build/checked-replacer.ts'

test('a pattern only has to match in one of the texts', () => {
  const replacer = new CheckedReplacer('the rewrite')
  const results = ['a a', 'b', 'c'].map((text) =>
    replacer.replaceAll(text, ['a', '<$&>'], [/b/g, (match) => match.toUpperCase()]),
  )
  expect(results).toEqual(['<a> <a>', 'B', 'c'])
  expect(() => replacer.assertAllMatched()).not.toThrow()
})

test.each(['b', /b/g])('the pattern %s is reported if only another one has matched', (pattern) => {
  const replacer = new CheckedReplacer('the rewrite')
  replacer.replaceAll('a', ['a', 'x'], [pattern, 'y'])
  expect(() => replacer.assertAllMatched()).toThrow(`the rewrite found no match for ${pattern};`)
})

test('a rewrite that received no text is reported', () => {
  expect(() => new CheckedReplacer('the rewrite').assertAllMatched()).toThrow('received no text')
})
