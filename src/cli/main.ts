/** The entry point of the CLI. Dispatches to the command that the first argument names. */

import { readFileSync } from 'node:fs'
import { didYouMean } from '../util/describe-value.ts'
import { parseOptions } from './args.ts'
import { COMMANDS, TOP_LEVEL_OPTIONS } from './commands/index.ts'
import { type ExitStatus, usageError } from './exit.ts'
import { formatProgramHelp } from './help.ts'
import { runCommand, runProgram } from './program.ts'
import { print, redactSecrets } from './terminal.ts'

void runProgram(dispatch)

async function dispatch(args: readonly string[]): Promise<ExitStatus> {
  const [firstArg = '', ...rest] = args
  // `holdfast help COMMAND` works as in git, docker and npm.
  if (firstArg === 'help') return dispatch([...rest.slice(0, rest[0] === 'job' ? 2 : 1), '--help'])
  const command = Object.hasOwn(COMMANDS, firstArg) ? COMMANDS[firstArg] : undefined
  if (command) return runCommand(`holdfast ${firstArg}`, command, rest)
  if (firstArg === 'job') return dispatchJobCommand(rest)
  if (firstArg !== '' && !firstArg.startsWith('-')) {
    const hint = Object.hasOwn(COMMANDS, `job ${firstArg}`)
      ? `; did you mean job ${firstArg}?`
      : didYouMean(firstArg, ['job', ...Object.keys(COMMANDS)]) || '; see holdfast --help'
    throw usageError(`unknown command '${redactSecrets(firstArg)}'${hint}`)
  }
  const misplacedCommand = rest
    .map((arg, index) => (arg === 'job' ? `job ${rest[index + 1]}` : arg))
    .find((arg) => Object.hasOwn(COMMANDS, arg))
  if (misplacedCommand !== undefined && !/^--?(?:h|help|version)$/.test(firstArg))
    throw usageError(
      `options come after the command; write holdfast ${misplacedCommand} ${redactSecrets(firstArg)}`,
    )
  const { values, positionals } = parseOptions(TOP_LEVEL_OPTIONS, args)
  // Only a command may follow, as in `holdfast --help run`. Help would hide that nothing has run.
  const [topic] = positionals
  if (topic !== undefined && !['job', ...Object.keys(COMMANDS)].includes(topic))
    throw usageError(`unknown command '${redactSecrets(topic)}'; see holdfast --help`)
  print(1, values.version ? `${readVersion()}\n` : formatProgramHelp(COMMANDS, TOP_LEVEL_OPTIONS))
  return { code: 0 }
}

async function dispatchJobCommand([verb = '--help', ...rest]: string[]): Promise<ExitStatus> {
  const group = Object.entries(COMMANDS).filter(([name]) => name.startsWith('job '))
  const command = COMMANDS[`job ${verb}`]
  if (command) return runCommand(`holdfast job ${verb}`, command, rest)
  if (['--help', '-h'].includes(verb) && rest.length <= 1) {
    print(1, formatProgramHelp(Object.fromEntries(group), { help: TOP_LEVEL_OPTIONS.help }))
    return { code: 0 }
  }
  const verbs = group.map(([name]) => name.slice('job '.length))
  const hint =
    didYouMean(verb, verbs) ||
    `; write holdfast job ${verbs.join('|')} NAME. To see jobs, use holdfast ls or holdfast show NAME`
  throw usageError(`unknown command 'job ${redactSecrets(verb)}'${hint}`)
}

function readVersion(): string {
  const manifest = readFileSync(new URL('../../package.json', import.meta.url), 'utf8')
  return (JSON.parse(manifest) as { readonly version: string }).version
}
