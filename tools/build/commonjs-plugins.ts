/** The plugins that make the CommonJS output load everywhere, and start fast. */

import type { Plugin } from 'rolldown'
import { createRewritePlugin } from './rewrite-plugin.ts'

/**
 * Replaces dynamic imports with `require`, which Jest supports. ES modules lack `require`, so
 * Node.js built-ins use `getBuiltinModule`, which still works if esbuild converts this package to
 * ESM.
 */
export const requires = createRewritePlugin('requires', (replacer) => ({
  renderChunk: (code) =>
    replacer.replaceAll(
      code,
      [/\bimport\((?="[a-z])/g, 'require('],
      [/\brequire\((?="node:)/g, 'process.getBuiltinModule('],
    ),
}))

/** Loads croner when the first job is defined. It would add 4 ms to the start of every program. */
export const lazyCroner = createRewritePlugin('lazy-croner', (replacer) => ({
  renderChunk: (code) =>
    replacer.replaceAll(
      code,
      ['let croner = require("croner");\n', ''],
      ['new croner.Cron(', 'new (require("croner").Cron)('],
    ),
}))

const EXPORT_GETTER =
  /^Object\.defineProperty\(exports, "([\w$]+)", \{\s+enumerable: true,\s+get: function \(\) \{\s+return ([\w$]+);\s+\}\s+\}\);?\n?/gm
/**
 * Exports constants from shared chunks as plain properties. Rolldown emits a six-line getter for
 * each export in case it is reassigned, which adds 10 kB to `holdfast/file`.
 */
export const plainExports = createRewritePlugin('plain-exports', (replacer) => ({
  renderChunk(code, { isEntry }) {
    if (isEntry) return null
    const properties: string[] = []
    const collectConstant = (getter: string, name: string, local: string): string => {
      if (code.includes(`\nlet ${local}`)) return getter
      properties.push(name === local ? name : `${name}: ${local}`)
      return ''
    }
    const rest = replacer.replaceAll(code, [EXPORT_GETTER, collectConstant])
    if (properties.length === 0) return null
    return `${rest}Object.assign(exports, { ${properties.join(', ')} });\n`
  },
}))

/** The rest of the package is ES modules. This also sets the declarations' module format. */
export const commonJsManifest: Plugin = {
  name: 'commonjs-manifest',
  generateBundle() {
    this.emitFile({ type: 'asset', fileName: 'package.json', source: '{ "type": "commonjs" }\n' })
  },
}
