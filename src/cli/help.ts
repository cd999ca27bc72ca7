/** Formats the text of --help. */
import type { CliCommand, Options } from './args.ts'
import { flagOf } from './args.ts'
import { EXITS } from './exit.ts'
import { columns, wrapped } from './terminal.ts'

/** The width of the help, in columns. */
const WIDTH = 79
/** `-h` shows the options that people need most. */
const FIRST = 6

/** The arguments of a command: `NAME [options] -- command [argument...]`. */
export function usageOf({ takes, runs }: CliCommand, options = '[options]'): string {
  return [takes, options, runs && '-- command [argument...]'].filter(Boolean).join(' ')
}

/** @param options the options of `holdfast` without a command */
export function programHelp(
  commands: Readonly<Record<string, CliCommand>>,
  options: Options,
): string {
  const lines = Object.entries(commands).map(([name, command]) => {
    return [`holdfast ${name} ${usageOf(command, '')}`, command.summary]
  })
  return `usage:\n${columns(lines)}\n${optionLines(options)}\nFor more, type holdfast COMMAND --help.\n`
}

/** @param name as it is typed: `holdfast run` @param isWhole the whole help, and not only what fits on a terminal */
export function commandHelp(name: string, command: CliCommand, isWhole: boolean): string {
  const { about, options, examples } = command
  const paragraphs = (isWhole ? about : about.slice(0, 1)).map(
    (text) => `${wrapped(text, WIDTH).join('\n')}\n`,
  )
  const first = Object.fromEntries(Object.entries(options).slice(0, FIRST))
  const end = isWhole
    ? [
        optionLines(options),
        `examples:\n${examples.map(({ text, line }) => `  # ${text}\n  ${line}\n`).join('')}`,
        `exit codes of all commands:\n${columns(
          EXITS.map(([code, when]) => [String(code), when]),
          '  ',
          WIDTH,
        )}`,
      ]
    : [optionLines(first), `example:\n  ${examples[0]!.line}\n`, `For more, type ${name} --help.\n`]
  return [`usage: ${name} ${usageOf(command)}\n`, ...paragraphs, ...end].join('\n')
}

/** One row of help for each option. The long names are aligned, even those without a short name. */
function optionLines(options: Options): string {
  const rows = Object.entries(options).map(([name, { short, value, help }]) => {
    const start = short ? `-${short}, ` : name.length === 1 ? '' : '    '
    return [`${start}${flagOf(name)}${value ? ` ${value}` : ''}`, help]
  })
  return columns(rows, '  ', WIDTH)
}
