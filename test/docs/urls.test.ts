/** The tests of the snippets set `HOLDFAST_URL`. A reader only does so if the page says it. */

import { expect, test } from 'vitest'
import { pages, readCodeBlocks, readPage } from '../../tools/docs/pages.ts'

const CONNECT_WITHOUT_URL = /(?<![.\w$])connect\((?:\)|\{)/
const COMMAND_WITHOUT_URL =
  /\bholdfast (?:run|lead|acquire|renew|release|ls|show|job|doctor|ui)\b(?!.*--url)/

function needsVariable(code: string): boolean {
  const joined = code.replaceAll('\\\n', '')
  const importsConnect = /\bconnect\b.* from 'holdfast(?!\/file)/.test(code)
  return COMMAND_WITHOUT_URL.test(joined) || (importsConnect && CONNECT_WITHOUT_URL.test(code))
}

test('a snippet without a URL is on a page that says to set HOLDFAST_URL', () => {
  const unexplained = [...pages, 'llms.txt']
    .filter((page) => !readPage(page).includes('HOLDFAST_URL'))
    .flatMap(readCodeBlocks)
    .filter(({ code }) => needsVariable(code))
  expect(unexplained.map(({ page, line }) => `${page}:${line}`)).toEqual([])
})
