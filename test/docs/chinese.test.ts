/**
 * The Chinese pages have the code of the English ones. They are as new, or they tell the reader
 * that they are not.
 */

import { createHash } from 'node:crypto'
import { globSync } from 'node:fs'
import { dirname, relative } from 'node:path/posix'
import { describe, expect, test } from 'vitest'
import { readCodeBlocks, chinesePages, readHeadings, readPage } from '../../tools/docs/pages.ts'

/**
 * Returns the abbreviated git blob hash of a text. `git diff HASH FILE` shows what has changed
 * since.
 */
function getBlobHash(text: string): string {
  return createHash('sha1')
    .update(`blob ${Buffer.byteLength(text)}\0${text}`)
    .digest('hex')
    .slice(0, 12)
}

function readCodeWithoutComments(page: string): string[] {
  return readCodeBlocks(page).map(({ code }) => code.replace(/(?<=^|\s)\/\/ .*|^-- .*/gm, ''))
}

describe.each(chinesePages)('%s', (page) => {
  const english = page === 'docs/zh/README.md' ? 'README.md' : page.replace('zh/', '')

  test('is up to date with the English page, or tells the reader that it is not', () => {
    const link = relative(dirname(page), english)
    const upToDate = `[English](${link}) <!-- ${getBlobHash(readPage(english))} -->`
    const outdatedNotice = `> [英文版](${link})比本页新。两者不一致时，以英文版为准。`
    const line = readPage(page).split('\n')[2]!
    const previousHash = /<!-- (\w+) -->/.exec(line)?.[1]
    const help = `${english} has changed. \`git diff ${previousHash} ${english}\` shows how.
Update ${page} if it needs that, and write this as its third line:
${upToDate}
If you know no Chinese, write this line instead:
${outdatedNotice}
`
    expect([upToDate, outdatedNotice], help).toContain(line)
    if (line === upToDate)
      expect(readHeadings(page), `translate each section of ${english}`).toHaveLength(
        readHeadings(english).length,
      )
  })

  test('has only code of the English page, whose tests run it. Comments may differ', () => {
    const tested = readCodeWithoutComments(english)
    expect(readCodeWithoutComments(page).filter((code) => !tested.includes(code))).toEqual([])
  })
})

test.each(globSync('docs/images/*.zh.svg'))(
  '%s is the English drawing with other words',
  (drawing) => {
    const readWithoutText = (file: string) =>
      readPage(file)
        .replace(' lang="zh-CN"', '')
        .replaceAll(/>[^<]+<\/(text|title)>/g, '></$1>')
    expect(readWithoutText(drawing)).toBe(readWithoutText(drawing.replace('.zh', '')))
  },
)
