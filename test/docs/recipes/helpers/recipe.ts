/** Reads the programs of examples/recipes, and puts a test's code in place of their placeholders. */

import { readFileSync } from 'node:fs'
import { stripTypeScriptTypes } from 'node:module'
import type { Host, Program } from '../../../harness/helpers/host.ts'
import { readAsJavaScript } from './run-module.ts'

/** A recipe ends with the functions that its user must write. They start after this line. */
const PLACEHOLDERS_MARKER = '// Your code: replace the placeholders below.\n'

/** Returns a file as a user copies it. */
export function readRecipeSource(file: string): string {
  return readFileSync(`examples/recipes/${file}`, 'utf8')
}

/**
 * Returns a program as JavaScript, without its header comment. It imports its placeholder functions
 * from `./app.mjs`, which {@link runRecipe} writes. `runModule` takes them from its scope instead.
 */
export function readRecipe(file: string): string {
  const [program = '', placeholders = ''] = readRecipeSource(file).split(PLACEHOLDERS_MARKER)
  const names = [...placeholders.matchAll(/^(?:async )?function (\w+)/gm)].map(([, name]) => name)
  const code = stripTypeScriptTypes(program.replace(/^\/\*\*.*?\*\/\n/s, ''))
  return names.length === 0 ? code : `import { ${names.join(', ')} } from './app.mjs'\n${code}`
}

/** For tables of both: takes the file name of a recipe, or the ID of a block in the docs. */
export function readRecipeOrSnippet(source: string): string {
  return source.endsWith('.ts') ? readRecipe(source) : readAsJavaScript(source)
}

/** Returns the statement in a recipe's header that creates its table. */
export function readRecipeTable(file: string): string {
  const [statement] = /CREATE TABLE .*;/.exec(readRecipeSource(file)) ?? []
  if (statement === undefined) throw new Error(`${file} creates no table`)
  return statement
}

/** Like `code.replace`, but throws unless `search` occurs exactly once. */
export function replaceOnce(code: string, search: string, replacement: string): string {
  const parts = code.split(search)
  if (parts.length !== 2) throw new Error(`the code has ${search} ${parts.length - 1} times`)
  return parts.join(replacement)
}

/**
 * Starts the result of {@link readRecipe} as a process.
 *
 * @param app - A module that exports the recipe's placeholder functions.
 */
export function runRecipe(
  host: Host,
  code: string,
  { app = '', env = {} }: { readonly app?: string; readonly env?: NodeJS.ProcessEnv },
): Program {
  return host
    .writeFile('app.mjs', app)
    .writeFile('main.mjs', code)
    .start([process.execPath, 'main.mjs'], env)
}
