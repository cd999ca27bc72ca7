/** A guide shows a small, complete example first. Longer programs come further down. */

import { expect, test } from 'vitest'
import { pages, readCodeBlocks, readPage } from '../../tools/docs/pages.ts'

/** Imports and empty lines count too. */
const MAX_OPENING_LINES = 10

const CODE_BLOCK = /^```(\w.*)\n([^]*?)\n```$/m

const guides = pages.filter((page) => page.startsWith('docs/') && CODE_BLOCK.test(readPage(page)))

test.each(guides)(`%s opens with at most ${MAX_OPENING_LINES} lines of tested code`, (page) => {
  const [, fence, opening] = CODE_BLOCK.exec(readPage(page))!
  expect(opening!.split('\n').length).toBeLessThanOrEqual(MAX_OPENING_LINES)
  const isTested =
    readCodeBlocks(page).some(({ code }) => code === opening) || fence!.includes(' id=')
  expect(isTested, 'an excerpt that no test runs cannot open a guide').toBe(true)
})
