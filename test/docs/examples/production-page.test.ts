/** Keeps the docs consistent with examples/orders-api. */

import { globSync } from 'node:fs'
import { expect, test } from 'vitest'
import { pages, readExcerpts, readPage, readSnippet } from '../../../tools/docs/pages.ts'

/** The docs wrap code at 80 columns, and the sources at 100. */
function removeLayout(code: string): string {
  return code.replaceAll(/\s/g, '').replaceAll(/,(?=[)}\]])/g, '')
}

test('each excerpt is part of the example', () => {
  const sources = globSync('examples/orders-api/*.ts').map(readPage).map(removeLayout)
  // An excerpt with an ID has a test of its own.
  const excerpts = [...pages, 'examples/orders-api/README.md']
    .flatMap(readExcerpts)
    .filter(({ id, language }) => language === 'ts' && id === undefined)
    .map(({ code }) => code)
  expect(excerpts).not.toEqual([])
  const isInSource = (code: string): boolean =>
    sources.some((source) => source.includes(removeLayout(code)))
  expect(excerpts.filter((code) => !isInSource(code))).toEqual([])
})

test('the install commands name each package that the example imports', () => {
  const sources = globSync('examples/orders-api/*.ts').map(readPage).join('\n')
  const imported = sources.match(/(?<= from ')(?!node:|holdfast|\.)[^']+/g)!
  const listed = readSnippet('orders-api-packages').split(/\s|@[\d.]+/)
  expect(imported.filter((name) => !listed.includes(name))).toEqual([])
})
