import { readFileSync } from 'node:fs'
import { expect, test } from 'vitest'
import { EXEMPTIONS } from '../../harness/history/exemptions.ts'

const guarantees = ['guarantees.md', 'edge-cases.md']
  .map((page) => readFileSync(new URL(`../../../docs/${page}`, import.meta.url), 'utf8'))
  .join('\n')
  .replaceAll(/\[([^\]]*)\]\([^)]*\)/g, '$1')
  .replaceAll('**', '')
  .replaceAll(/\s+/g, ' ')

test('each exemption of a checker quotes the guarantees', () => {
  expect(Object.entries(EXEMPTIONS).filter(([, text]) => !guarantees.includes(text))).toEqual([])
})
