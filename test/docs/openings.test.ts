/** A guide shows a small, complete example first. Longer programs come further down. */

import { expect, test } from 'vitest'
import { RECIPE_PAGES, pages, readCodeBlocks, readPage } from '../../tools/docs/pages.ts'

/** Imports and empty lines count too. */
const MAX_OPENING_LINES = 10

/** A recipe is one whole program to copy, and a shortened version of it would be unsafe. */
const guides = pages
  .filter((page) => !RECIPE_PAGES.includes(page))
  .filter((page) => page.startsWith('docs/') && /^```/m.test(readPage(page)))

test.each(guides)(`%s opens with at most ${MAX_OPENING_LINES} lines of tested code`, (page) => {
  const opening = /^```.*\n([^]*?)\n```$/m.exec(readPage(page))![1]!
  expect(opening.split('\n').length).toBeLessThanOrEqual(MAX_OPENING_LINES)
  expect(readCodeBlocks(page)[0]?.code, 'an excerpt cannot open a guide').toBe(opening)
})
