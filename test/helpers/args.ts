/** Reads the command line of a program of this repository. */
import { readFileSync } from 'node:fs'
import type { ParseArgsConfig } from 'node:util'
import { parseArgs } from 'node:util'

/**
 * Like `parseArgs`, with two additions. An unknown argument is reported in one line, and ends the program with exit code 64. `--help`
 * prints the first comment of the program, which says how to call it.
 *
 * @param url `import.meta.url` of the program
 */
export function wordsOf<T extends ParseArgsConfig>(
  url: string,
  config: T,
): ReturnType<typeof parseArgs<T>> {
  if (process.argv.includes('--help')) {
    const [, comment = ''] = /^\/\*\*(.*?)\*\//s.exec(readFileSync(new URL(url), 'utf8')) ?? []
    console.log(comment.replaceAll(/^ \* ?/gm, '').trim())
    process.exit(0)
  }
  try {
    return parseArgs(config)
  } catch (error) {
    console.error((error as Error).message)
    process.exit(64)
  }
}
