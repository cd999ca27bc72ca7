/** A block that cannot run alone has an ID, by which a test runs it. */

import { globSync } from 'node:fs'
import { expect, test } from 'vitest'
import { findSnippet, pages, readCodeBlocks, readPage } from '../../../tools/docs/pages.ts'

const blocks = pages.flatMap(readCodeBlocks)

test('each ID is in kebab case, and belongs to one block', () => {
  for (const block of blocks) {
    if (block.id === undefined) continue
    expect(block.id).toMatch(/^[a-z\d]+(?:-[a-z\d]+)*$/)
    expect(findSnippet(block.id)).toEqual(block)
  }
})

test('a test names the ID of each block that is tagged `hosts`', () => {
  const sources = globSync('test/**/*.ts')
    .map(readPage)
    .filter((source) =>
      /\b(?:readSnippet|findSnippet|readAsJavaScript|readRecipeOrSnippet)\b/.test(source),
    )
  const untested = blocks.filter(
    ({ id, isMultiHost }) =>
      isMultiHost && !(id && sources.some((source) => source.includes(`'${id}'`))),
  )
  expect(untested.map(({ page, line }) => `${page}:${line}`)).toEqual([])
})
