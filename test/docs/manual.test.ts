import { globSync, readFileSync } from 'node:fs'
import { expect, test } from 'vitest'
import { generateFiles, generateManPage } from '../../tools/docs/manual.ts'

test.each([...generateFiles()])(
  '%s says what the table of commands says; npm run generate writes it',
  (path, text) => {
    expect(readFileSync(path, 'utf8')).toBe(text)
  },
)

test('no line of the man page begins with a command that was not meant', () => {
  const knownMacros = /^\.(?:TH|SH|SS|TP|PP|B|br|\\")/
  const lines = generateManPage()
    .split('\n')
    .filter((line) => /^[.']/.test(line))
  expect(lines.filter((line) => !knownMacros.test(line))).toEqual([])
})

test('the man page lists every variable of holdfast that the commands read', () => {
  const [, section] = generateManPage().split('.SH ENVIRONMENT')
  const variables = globSync('src/cli/**/*.ts').flatMap(
    (path) => readFileSync(path, 'utf8').match(/(?<=process\.env\[')HOLDFAST_\w+/g) ?? [],
  )
  expect(variables).toContain('HOLDFAST_URL')
  expect(variables.filter((name) => !section!.includes(name))).toEqual([])
})
