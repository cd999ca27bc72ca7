/** The base of the plugins that rewrite code by its text. */

import type { Plugin } from 'rolldown'
import { CheckedReplacer } from './checked-replacer.ts'

/** Creates a plugin that rewrites code, and fails the build if one of its patterns never matches. */
export function createRewritePlugin(
  name: string,
  createHooks: (replacer: CheckedReplacer) => Pick<Plugin, 'transform' | 'renderChunk'>,
): Plugin {
  const replacer = new CheckedReplacer(`the plugin ${name} in tools/build/`)
  return { name, ...createHooks(replacer), generateBundle: () => replacer.assertAllMatched() }
}
