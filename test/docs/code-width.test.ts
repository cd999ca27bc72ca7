/** The fast check of what site.background.test.ts measures in a browser. */

import { globSync } from 'node:fs'
import { expect, test } from 'vitest'
import { MAX_CODE_COLUMNS, documents, readPage } from '../../tools/docs/pages.ts'

const FENCED_BLOCK = /^( *)(`{3,}).*\n([^]*?)^\1\2$/gm
const INDENTED_BLOCK = /(?<=\n\n)(?: {4}.*\n)+/g

/** Returns the lines of all code blocks, without the indentation of the block itself. */
function readCodeLines(page: string): string[] {
  const text = readPage(page)
  const toLines = (code: string, indent: number): string[] =>
    code.split('\n').map((line) => line.slice(indent))
  const fenced = [...text.matchAll(FENCED_BLOCK)]
  const indented = [...text.replaceAll(FENCED_BLOCK, '').matchAll(INDENTED_BLOCK)]
  return [
    ...fenced.flatMap(([, indent, , code]) => toLines(code!, indent!.length)),
    ...indented.flatMap(([code]) => toLines(code, 4)),
  ]
}

test(`no line in a code block has more than ${MAX_CODE_COLUMNS} columns`, () => {
  const others = globSync('site/home*.md')
  const longLines = [...documents, ...others].flatMap((page) =>
    readCodeLines(page)
      .filter((line) => line.length > MAX_CODE_COLUMNS)
      .map((line) => `${page}: ${line}`),
  )
  expect(longLines).toEqual([])
})
