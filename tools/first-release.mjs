/**
 * holdfast is not on npm yet, and some paragraphs of the documents say so. Before each of them, a comment has the text that takes its place on the
 * day of the first release: `<!-- on npm: … -->`. This puts them in place. Run it once, and delete it.
 */
import { execFileSync } from 'node:child_process'
import { globSync, readFileSync, writeFileSync } from 'node:fs'

/** The comment, and the paragraph or the block of code behind it. */
const PLACES = /<!-- on npm:\s+([^]*?)\s+-->\n(?:(```\w+\n)[^]*?(\n```)|[^]*?)(?=\n\n|\n$)/g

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
// The third line of a Chinese page names the English text that it was made from.
for (const page of globSync('docs/zh/**/*.md')) {
  const text = readFileSync(page, 'utf8')
  writeFileSync(
    page,
    text.replace(/(?<=<!-- )\w{12}(?= -->)/, (name) => names.get(name) ?? name),
  )
}
