/** Runs a CLI command, and turns its result or error into a message and an exit status. */

import { isOutcomeUnknown } from '../admin/unknown-outcome.ts'
import { formatError, getStackFrames } from '../errors/format-error.ts'
import { redactTokens } from '../util/escape.ts'
import { type CliCommand, getArgsBeforeSeparator, parseOptions } from './args.ts'
import { EXIT_CODE, ExitError, type ExitStatus, exitWith, getExitCode, usageError } from './exit.ts'
import { formatCommandHelp, formatSynopsis } from './help.ts'
import { URL_ADVICE, checkNameHasNoPassword } from './misplaced-url.ts'
import { configureOutput, flushLog, logInfo, setLogBlocking } from './output.ts'
import { print, redactSecrets } from './terminal.ts'
import { isToken } from './token.ts'

/** How long the exit waits for the reader of stderr. Nothing needs renewing by then. */
const EXIT_FLUSH_MS = 5000
const UNKNOWN_OUTCOME_ADVICE =
  'The outcome is unknown: the change may have been made, or may still be. Check with holdfast show before you try again'

/** Calls `main` with the process's arguments, and exits with the status that it returns. */
export async function runProgram(
  main: (args: readonly string[]) => Promise<ExitStatus>,
): Promise<void> {
  // Exiting immediately on an uncaught exception is safe: the watchdog process detects that this
  // process is gone, and kills any child command.
  process.on('uncaughtException', (error) => {
    setLogBlocking(true)
    process.exit(reportError(error))
  })
  // Log process warnings as plain messages. Node's default handler prints a stack trace of
  // holdfast's internals, which does not help a CLI user.
  process.removeAllListeners('warning').on('warning', ({ message }) => logInfo(message))
  let status: ExitStatus
  try {
    status = await main(process.argv.slice(2))
  } catch (error) {
    status = { code: reportError(error) }
  }
  await flushLog(EXIT_FLUSH_MS)
  await exitWith(status)
}

/**
 * Parses a command's arguments, and executes it or prints its help.
 *
 * @param name - The full command name, such as `holdfast run`.
 * @param args - The arguments after the command name.
 */
export async function runCommand(
  name: string,
  command: CliCommand,
  args: readonly string[],
): Promise<ExitStatus> {
  const cliArgs = command.hasChildCommand ? getArgsBeforeSeparator(args) : args
  // Apply `--json` before parsing, so that usage errors are reported as JSON too.
  configureOutput({ json: getArgsBeforeSeparator(args).includes('--json') })
  const { values, positionals } = parseOptions(command.options, cliArgs, (flag) =>
    adviseOnUnknownFlag(command, flag),
  )
  // In `run backup pg_dump -h db`, `-h` names a host. Help would exit with 0, without a backup.
  const hasExtraArgs = positionals.slice(command.positional ? 1 : 0).some(Boolean)
  if (values['help'] && !hasExtraArgs) {
    print(1, formatCommandHelp(name, command, cliArgs.includes('--help')))
    return { code: 0 }
  }
  configureOutput(values)
  const childCommand = args.slice(cliArgs.length + 1)
  validatePositionals(name, command, positionals, childCommand)
  const [positional = ''] = positionals
  try {
    return await command.execute({ values, positional, childCommand })
  } catch (error) {
    // An error of the library, as in an outage, may quote the name.
    if (!(error instanceof ExitError)) checkNameHasNoPassword(positional)
    if (!command.makesChange || !isOutcomeUnknown(error)) throw error
    const code = getExitCode(error)
    throw new ExitError(code, `${formatFatalError(error, code)}\n${UNKNOWN_OUTCOME_ADVICE}`)
  }
}

/** What to write for those options of flock(1) that holdfast lacks. */
const ADVICE_BY_FLOCK_FLAGS: readonly (readonly [flags: string, advice: string])[] = [
  ['-c --command', "write the command after --, as in -- sh -c 'COMMAND'"],
  ['-x -e --exclusive', 'omit it, because a lock is exclusive by default'],
  ['--timeout', 'write --wait'],
  ['--nb', 'write --nonblock'],
  ['--close', 'write --no-wait-children'],
]

function adviseOnUnknownFlag(command: CliCommand, flag: string): string | undefined {
  if (command.hasChildCommand) {
    const [, advice] =
      ADVICE_BY_FLOCK_FLAGS.find(([flags]) => flags.split(' ').includes(flag)) ?? []
    return advice ?? "if it is your command's, write -- before the command"
  }
  return command.positional && 'if it is part of a name, write the name last, after --'
}

/** @throws ExitError with code 64 if an argument is missing or unexpected. */
function validatePositionals(
  name: string,
  command: CliCommand,
  [first, ...rest]: readonly string[],
  childCommand: readonly string[],
): void {
  const { positional: placeholder, hasChildCommand } = command
  const extraArgs = redactSecrets(rest.join(' '))
  if (first === undefined && placeholder && !placeholder.startsWith('['))
    throw usageError(`${placeholder} is missing; write ${name} ${formatSynopsis(command, '')}`)
  if (first !== undefined && !placeholder)
    throw usageError(
      `unexpected argument '${redactSecrets(first)}'; ${name} takes no argument${first.includes('://') ? `. ${URL_ADVICE}` : ''}`,
    )
  // The advice does not repeat the command, which has lost its quotes and options such as `-n`.
  if (hasChildCommand && childCommand.length === 0)
    throw usageError(
      extraArgs === ''
        ? `the command is missing; write ${name} ${redactSecrets(first!)} -- command`
        : `write -- before the command: ${name} ${formatSynopsis(command)}`,
    )
  if (childCommand[0] === '')
    throw usageError('the command after -- is empty; is its variable set?')
  if (extraArgs === '') return
  let advice = `See ${name} --help`
  if (/^(?:ms|[smhd]|(?:sec|min|hour|day)\w*)$/.test(rest[0] ?? ''))
    advice = 'Write a duration without spaces, such as 5m'
  if (extraArgs.includes('://')) advice = URL_ADVICE
  if (Object.hasOwn(command.options, 'token') && [first ?? '', ...rest].some(isToken))
    advice = 'Pass the token in --token or HOLDFAST_TOKEN'
  throw usageError(
    `unexpected argument '${extraArgs}'; ${name} takes only ${placeholder}. ${advice}`,
  )
}

/** Logs an error, and returns the exit code for it. */
function reportError(error: unknown): number {
  const code = getExitCode(error)
  const message = formatFatalError(error, code)
  if (message !== '') logInfo(message, { type: 'error', code })
  return code
}

function formatFatalError(error: unknown, code: number): string {
  if (error instanceof ExitError) return error.message
  // The message may quote an argument, which could be a misplaced token.
  if (code !== EXIT_CODE.internalError) return redactTokens(formatError(error))
  const { name = 'Error' } = Object(error) as Partial<Error>
  return `this is a bug in holdfast: ${name}: ${formatError(error)}\n${getStackFrames(error) ?? ''}`
}
