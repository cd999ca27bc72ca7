/** Keeps docs/production.md, its example and the error codes consistent. */
import { globSync } from 'node:fs'
import { expect, test } from 'vitest'
import { pages, readPage } from '../../tools/docs/pages.ts'

const PAGE = readPage('docs/production.md')

test('each excerpt is part of the example', () => {
  const sources = globSync('examples/orders-api/*.ts').map(readPage)
  const excerpts = pages.flatMap((page) =>
    [...readPage(page).matchAll(/^```ts excerpt\n(.*?)^```$/gms)].map(([, code]) => code!),
  )
  expect(excerpts.length).toBeGreaterThan(5)
  expect(excerpts.filter((code) => !sources.some((source) => source.includes(code)))).toEqual([])
})

test('the HTTP status table has exactly the codes of HoldfastErrorCode', () => {
  const unions = readPage('src/errors.ts').matchAll(
    /^export type HoldfastErrorCode =(?:\n +\|.*)+/gm,
  )
  const codes = [...unions].flatMap(([union]) => union.match(/(?<=')[A-Z_]+(?=')/g) ?? [])
  expect(codes).toEqual(expect.arrayContaining(['LEASE_LOST', 'STORE_FULL']))
  expect(PAGE.match(/(?<=^ +)[A-Z_]+(?=: \d{3},$)/gm)?.sort()).toEqual(codes.sort())
})

test('no other page has a status table of its own', () => {
  const withTable = pages.filter((page) => /LOCK_BUSY: \d{3}/.test(readPage(page)))
  expect(withTable).toEqual(['docs/production.md'])
})

test('the page names each package that the example imports', () => {
  const sources = globSync('examples/orders-api/*.ts').map(readPage).join('\n')
  const imported = sources.match(/(?<= from ')(?!node:|holdfast|\.)[^']+/g)!
  const listed = /^## Packages$.*?^## /ms.exec(PAGE)![0].split(/[\s`]|@[\d.]+/)
  expect(imported.filter((name) => !listed.includes(name))).toEqual([])
})
