/** The plugin that puts Lua scripts and the dashboard's page into the code. */

import { readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { build, type Plugin } from 'rolldown'
import type { Replacement } from './checked-replacer.ts'
import { createRewritePlugin } from './rewrite-plugin.ts'

const { output: page } = await build({
  input: 'src/ui/page/app.tsx',
  platform: 'browser',
  write: false,
  // Preact is the only third-party code in the package.
  output: {
    format: 'iife',
    minify: true,
    postBanner: `/*\n${readFileSync('node_modules/preact/LICENSE', 'utf8')}*/`,
  },
})

/**
 * Inlines files into the code that reads them, because a user's bundler would not copy them.
 *
 * @param names - Match the files' relative paths. The build must read a file for each of them.
 */
export function inlineFiles(...names: readonly RegExp[]): Plugin {
  const calls = names.map(
    ({ source }) =>
      new RegExp(
        String.raw`readFileSync\(new URL\('(${source})', import\.meta\.url\), 'utf8'\)`,
        'g',
      ),
  )
  return createRewritePlugin('files', (replacer) => ({
    transform(code, id) {
      const toLiteral = (_: string, name: string): string => {
        const text =
          name === 'page/app.js' ? page[0].code : readFileSync(join(dirname(id), name), 'utf8')
        // Redis never sees comment lines (see `script.ts`), and a minifier cannot remove them.
        const needed = name.endsWith('.lua')
          ? replacer.replaceAll(text, [/^\s*(?:--.*)?\n/gm, ''])
          : text
        return `\`${needed.replaceAll(/[\\`]|\$\{/g, String.raw`\$&`)}\``
      }
      return replacer.replaceAll(code, ...calls.map((call): Replacement => [call, toLiteral]))
    },
  }))
}
export const LUA_SCRIPT = /[\w./]+\.lua/
export const STYLE_SHEET = /[\w./]+\.css/
export const PAGE_SCRIPT = /page\/app\.js/
