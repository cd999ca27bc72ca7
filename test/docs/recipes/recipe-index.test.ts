import { globSync, readdirSync } from 'node:fs'
import { expect, test } from 'vitest'
import { readLinks, readPage } from '../../../tools/docs/pages.ts'

const listed = readLinks('docs/recipes.md').map(({ path }) => path)
const tests = globSync('test/docs/recipes/*.test.ts').map(readPage)

test.each(readdirSync('examples/recipes'))('%s is in the index, and a test names it', (file) => {
  expect(listed).toContain(`examples/recipes/${file}`)
  expect(tests.some((source) => source.includes(`'${file}'`))).toBe(true)
})
