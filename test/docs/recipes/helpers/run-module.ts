import { stripTypeScriptTypes } from 'node:module'
import { compileFunction } from 'node:vm'
import { readSnippet } from '../../../../tools/docs/pages.ts'

/** Returns a snippet without its types, as {@link runModule} needs it. */
export function readAsJavaScript(id: string): string {
  return stripTypeScriptTypes(readSnippet(id))
}

/**
 * Runs a JavaScript block of the docs in the test's process, and returns its exported functions.
 *
 * @param scope - The values of the block's imports, and of any globals to replace.
 */
export function runModule<Name extends string = never>(
  code: string,
  scope: object,
): Promise<Record<Name, (...args: unknown[]) => Promise<unknown>>> {
  const names = [...code.matchAll(/^export (?:const|(?:async )?function) (\w+)/gm)].map(
    ([, name]) => name,
  )
  const body = code.replaceAll(/^import .*$|^export /gm, '')
  const source = `return (async () => {${body}\nreturn { ${names.join()} } })()`
  return compileFunction(source, Object.keys(scope))(...Object.values(scope))
}
