/** Formats the code of the reference for the site, which has fewer columns than the sources. */

import { readFileSync } from 'node:fs'
import { format, type FormatConfig } from 'oxfmt'
import { MAX_CODE_COLUMNS } from '../../tools/docs/pages.ts'

const STYLE = JSON.parse(readFileSync('.oxfmtrc.json', 'utf8')) as FormatConfig

/** Returns `undefined` if the code has a syntax error. */
async function tryFormat(source: string, printWidth: number): Promise<string | undefined> {
  const { code, errors } = await format('block.ts', source, { ...STYLE, printWidth })
  return errors.length === 0 ? code.trimEnd() : undefined
}

/** Formats an example, a declaration or a signature. */
async function formatBlock(code: string): Promise<string> {
  // A constant is shown without its value, and a class or an interface without its body.
  const program =
    (await tryFormat(code, MAX_CODE_COLUMNS)) ??
    (await tryFormat(`declare ${code}`, MAX_CODE_COLUMNS))?.replace(/^declare /, '') ??
    (await tryFormat(`${code} {}`, MAX_CODE_COLUMNS))?.replace(/\s*\{\}$/, '')
  if (program !== undefined) return program
  // A signature is only valid as a member, which is indented by two columns.
  const member = await tryFormat(`interface Outer {\n${code}\n}`, MAX_CODE_COLUMNS + 2)
  if (member === undefined) throw new Error(`cannot format this code:\n${code}`)
  return member.split('\n').slice(1, -1).join('\n').replaceAll(/^ {2}/gm, '')
}

/** Formats each TypeScript block of a page. */
export async function wrapCode(page: string): Promise<string> {
  // The blocks have the odd indices.
  const parts = page.split(/(?<=^```ts\n)([^]*?)(?=\n```$)/m)
  const formatted = parts.map(async (part, index) => (index % 2 === 1 ? formatBlock(part) : part))
  return (await Promise.all(formatted)).join('')
}
