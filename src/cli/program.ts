/** Starts a command and ends the process. An error becomes a line for people and an exit code for scripts. */
import { clean } from '../util/format.ts'
import { messageOf } from '../util/error-info.ts'
import type { CliCommand } from './args.ts'
import { parse } from './args.ts'
import type { Ending } from './exit.ts'
import { EXIT, ExitError, end, exitCodeOf, usageError } from './exit.ts'
import { commandHelp, usageOf } from './help.ts'
import { print, typed } from './terminal.ts'
import { say, speak } from './output.ts'

/** Carries out the arguments of this process, then ends it. */
export async function runProgram(
  carryOut: (args: readonly string[]) => Promise<Ending>,
): Promise<void> {
  // We do not tell the guardian that we end. So it ends the command, too.
  process.on('uncaughtException', (error) => process.exit(tell(error)))
  // Node would print a warning with a call stack, which leads into holdfast and not to the mistake.
  process.removeAllListeners('warning').on('warning', ({ message }) => say(clean(message)))
  try {
    await end(await carryOut(process.argv.slice(2)))
  } catch (error) {
    await end({ code: tell(error) })
  }
}

/** @param name as it is typed: `holdfast run` @param args the words after it */
export async function runCommand(
  name: string,
  command: CliCommand,
  args: readonly string[],
): Promise<Ending> {
  const end = command.runs ? args.indexOf('--') : -1
  const own = end < 0 ? args : args.slice(0, end)
  // A program that reads JSON gets JSON for a mistake in the options, too.
  speak({ json: own.includes('--json') })
  const { values, words } = parse(command.options, own)
  if (values['help']) {
    print(1, commandHelp(name, command, own.includes('--help')))
    return { code: 0 }
  }
  speak(values)
  const given = end < 0 ? [] : args.slice(end + 1)
  checkWords(name, command, words, given)
  return command.start({ values, word: words[0] ?? '', command: given })
}

/** @throws ExitError 64 */
function checkWords(
  name: string,
  command: CliCommand,
  [word, ...more]: readonly string[],
  given: readonly string[],
): void {
  const { takes, runs } = command
  const rest = typed(more.join(' '))
  if (word === undefined && takes && !takes.startsWith('['))
    throw usageError(`${takes} is missing; write ${name} ${usageOf(command, '')}`)
  if (word !== undefined && !takes)
    throw usageError(`leave out '${typed(word)}', because ${name} takes no argument`)
  if (runs && given.length === 0)
    throw usageError(
      rest === ''
        ? `the command is missing; write ${name} ${typed(word!)} -- command`
        : `write -- before the command: -- ${rest}`,
    )
  if (given[0] === '') throw usageError('the command after -- is empty; is its variable set?')
  if (rest !== '')
    throw usageError(
      `leave out '${rest}', because ${name} takes only ${takes}. A time is one word, such as 5m`,
    )
}

/** Prints an error. @returns the exit code */
function tell(error: unknown): number {
  const code = exitCodeOf(error)
  const text = errorText(error, code)
  if (text !== '') say(text, { type: 'error', code })
  return code
}

function errorText(error: unknown, code: number): string {
  if (error instanceof ExitError) return error.message
  // The words may be those of a server, and could control the terminal.
  if (code !== EXIT.ourBug) return clean(messageOf(error))
  return `this is a bug in holdfast: ${error instanceof Error ? (error.stack ?? error.message) : String(error)}`
}
