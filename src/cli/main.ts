/** The entry point of the CLI. Dispatches to the command that the first argument names. */
import { readFileSync } from 'node:fs'
import { didYouMean } from '../util/format.ts'
import { parseOptions } from './args.ts'
import type { ExitStatus } from './exit.ts'
import { usageError } from './exit.ts'
import { formatProgramHelp } from './help.ts'
import { runCommand, runProgram } from './program.ts'
import { COMMANDS, TOP_LEVEL_OPTIONS } from './commands/index.ts'
import { print, redactSecrets } from './terminal.ts'

void runProgram(dispatch)

async function dispatch(args: readonly string[]): Promise<ExitStatus> {
  const [firstArg = '', ...rest] = args
  // `holdfast help COMMAND` works as in git, docker and npm.
  if (firstArg === 'help') return dispatch([...rest.slice(0, 1), '--help'])
  const command = Object.hasOwn(COMMANDS, firstArg) ? COMMANDS[firstArg] : undefined
  if (command) return runCommand(`holdfast ${firstArg}`, command, rest)
  if (firstArg !== '' && !firstArg.startsWith('-')) {
    const hint = didYouMean(firstArg, Object.keys(COMMANDS)) || '; see holdfast --help'
    throw usageError(`unknown command '${redactSecrets(firstArg)}'${hint}`)
  }
  const misplacedCommand = rest.find((arg) => Object.hasOwn(COMMANDS, arg))
  if (misplacedCommand !== undefined && !/^--?(?:h|help|version)$/.test(firstArg))
    throw usageError(
      `options come after the command; write holdfast ${misplacedCommand} ${redactSecrets(firstArg)}`,
    )
  const { values } = parseOptions(TOP_LEVEL_OPTIONS, args)
  print(1, values.version ? `${readVersion()}\n` : formatProgramHelp(COMMANDS, TOP_LEVEL_OPTIONS))
  return { code: 0 }
}

function readVersion(): string {
  const manifest = readFileSync(new URL('../../package.json', import.meta.url), 'utf8')
  return (JSON.parse(manifest) as { readonly version: string }).version
}
