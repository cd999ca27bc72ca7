/**
 * Updates the docs for the first release. Some paragraphs say that holdfast is not on npm yet, and
 * each is preceded by a comment with its replacement: `<!-- on npm: … -->`. This script applies the
 * replacements. Run it once, then delete it and its test in test/docs/release.test.ts.
 */

import { execFileSync } from 'node:child_process'
import { globSync, readFileSync, writeFileSync } from 'node:fs'

/** Matches the comment and the paragraph or code block that follows it. */
const PLACES = /<!-- on npm:\s+([^]*?)\s+-->\n(?:(```.+\n)[^]*?(\n```)|[^]*?)(?=\n\n|\n$)/g

const nameOf = (file) =>
  execFileSync('git', ['hash-object', file], { encoding: 'utf8' }).slice(0, 12)
const names = new Map()

for (const file of globSync(['*.md', 'docs/**/*.md', 'site/*.md'])) {
  const text = readFileSync(file, 'utf8')
  if (!text.includes('<!-- on npm:')) continue
  const before = nameOf(file)
  writeFileSync(
    file,
    text.replace(PLACES, (_, now, start = '', end = '') => `${start}${now}${end}`),
  )
  names.set(before, nameOf(file))
}
// The third line of a Chinese page identifies the English text that it was translated from.
for (const page of globSync('docs/zh/**/*.md')) {
  const text = readFileSync(page, 'utf8')
  writeFileSync(
    page,
    text.replace(/(?<=<!-- )\w{12}(?= -->)/, (name) => names.get(name) ?? name),
  )
}
