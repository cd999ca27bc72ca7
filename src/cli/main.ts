/** The command line of holdfast: finds the command that was typed. */
import { readFileSync } from 'node:fs'
import { didYouMean } from '../util/format.ts'
import { parse } from './args.ts'
import type { Ending } from './exit.ts'
import { usageError } from './exit.ts'
import { programHelp } from './help.ts'
import { runCommand, runProgram } from './program.ts'
import { COMMANDS, PROGRAM } from './commands/index.ts'
import { print, typed } from './terminal.ts'

void runProgram(dispatch)

async function dispatch(args: readonly string[]): Promise<Ending> {
  const [word = '', ...rest] = args
  // As with git, docker and npm.
  if (word === 'help') return dispatch([...rest.slice(0, 1), '--help'])
  const command = Object.hasOwn(COMMANDS, word) ? COMMANDS[word] : undefined
  if (command) return runCommand(`holdfast ${word}`, command, rest)
  if (word !== '' && !word.startsWith('-'))
    throw usageError(
      `unknown command '${typed(word)}'${didYouMean(word, Object.keys(COMMANDS)) || '; holdfast --help lists all'}`,
    )
  const later = rest.find((each) => Object.hasOwn(COMMANDS, each))
  if (later !== undefined && !/^--?(?:h|help|version)$/.test(word))
    throw usageError(`options come after the command; write holdfast ${later} ${typed(word)}`)
  const { values } = parse(PROGRAM, args)
  print(1, values.version ? `${version()}\n` : programHelp(COMMANDS, PROGRAM))
  return { code: 0 }
}

function version(): string {
  const text = readFileSync(new URL('../../package.json', import.meta.url), 'utf8')
  return (JSON.parse(text) as { readonly version: string }).version
}
