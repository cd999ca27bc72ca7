/** Keeps docs/example-service.md and its example consistent. */

import { globSync } from 'node:fs'
import { expect, test } from 'vitest'
import { pages, readPage } from '../../../tools/docs/pages.ts'

const PAGE = readPage('docs/example-service.md')

/** The docs wrap code at 80 columns, and the sources at 100. */
function removeLayout(code: string): string {
  return code.replaceAll(/\s/g, '').replaceAll(/,(?=[)}\]])/g, '')
}

test('each excerpt is part of the example', () => {
  const sources = globSync('examples/orders-api/*.ts').map(readPage).map(removeLayout)
  const excerpts = pages.flatMap((page) =>
    [...readPage(page).matchAll(/^```ts excerpt\n(.*?)^```$/gms)].map(([, code]) => code!),
  )
  expect(excerpts.length).toBeGreaterThan(5)
  const isInSource = (code: string): boolean =>
    sources.some((source) => source.includes(removeLayout(code)))
  expect(excerpts.filter((code) => !isInSource(code))).toEqual([])
})

test('the page names each package that the example imports', () => {
  const sources = globSync('examples/orders-api/*.ts').map(readPage).join('\n')
  const imported = sources.match(/(?<= from ')(?!node:|holdfast|\.)[^']+/g)!
  const listed = /^## Packages$.*?^## /ms.exec(PAGE)![0].split(/[\s`]|@[\d.]+/)
  expect(imported.filter((name) => !listed.includes(name))).toEqual([])
})
