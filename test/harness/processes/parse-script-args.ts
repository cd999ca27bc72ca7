/** Command-line parsing for this repository's scripts. */

import { readFileSync } from 'node:fs'
import { parseArgs, type ParseArgsConfig } from 'node:util'

/**
 * Like `parseArgs`, but reports an unknown argument in one line and exits with code 64. `--help`
 * prints the script's first doc comment.
 *
 * @param url - The script's `import.meta.url`.
 */
export function parseScriptArgs<T extends ParseArgsConfig>(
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
    console.error(`${(error as Error).message.replace(/\. To specify .*/s, '')}. See --help.`)
    process.exit(64)
  }
}
