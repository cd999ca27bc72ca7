/** The plugins that rewrite the published type declarations. */

import { createRewritePlugin } from './rewrite-plugin.ts'

/**
 * Replaces the members of `Backend` with a brand and `close`, so that the contract stays internal.
 * With a `unique symbol` as the brand, two copies of the package would be incompatible.
 */
export const opaqueBackend = createRewritePlugin('opaque-backend', (replacer) => ({
  transform: {
    order: 'pre',
    filter: { id: /contract\.ts$/ },
    handler: (code) =>
      replacer.replaceAll(code, [
        /^export interface Backend \{[^]*?^\}/gm,
        `export interface Backend {
  /** Exists only for the compiler. */
  readonly '~holdfast': 'Backend'
  /** Closes the backend and its store. Close its clients first. */
  close(): Promise<void>
}`,
      ]),
  },
}))

/**
 * Removes private fields from the declarations. They make a class nominally typed, and a monorepo
 * may have two copies of the package.
 */
export const structuralClasses = createRewritePlugin('structural-classes', (replacer) => ({
  renderChunk: (code) => replacer.replaceAll(code, [/^\s+#private;\n/gm, '']),
}))
