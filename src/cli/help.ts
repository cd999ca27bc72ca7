/** Formats the output of `--help` and `-h`. */

import { type CliCommand, formatFlag, type OptionSpecs } from './args.ts'
import { EXIT_CODE_TABLE } from './exit.ts'
import { formatColumns, wrapText } from './terminal.ts'

const HELP_WIDTH = 79
/** `-h` lists only this many options, so commands declare the most important ones first. */
const SHORT_HELP_OPTION_COUNT = 6

/** Formats a command's synopsis, such as `NAME [options] -- command [argument...]`. */
export function formatSynopsis(command: CliCommand, options = '[options]'): string {
  const childCommand = command.hasChildCommand && '-- command [argument...]'
  return [command.positional, options, childCommand].filter(Boolean).join(' ')
}

/** Formats `holdfast --help`: the list of commands, and the top-level options. */
export function formatProgramHelp(
  commands: Readonly<Record<string, CliCommand>>,
  options: OptionSpecs,
): string {
  const rows = Object.entries(commands).map(([name, command]) => {
    return [`holdfast ${name} ${formatSynopsis(command, '')}`, command.summary]
  })
  const footer = 'Run holdfast COMMAND --help for details.\n'
  return [`usage:\n${formatColumns(rows)}`, formatOptions(options), footer].join('\n')
}

/**
 * Formats the help of one command.
 *
 * @param name - The full command name, such as `holdfast run`.
 * @param isFull - True for `--help`. False for `-h`, which fits on one screen.
 */
export function formatCommandHelp(name: string, command: CliCommand, isFull: boolean): string {
  const paragraphs = (isFull ? command.description : command.description.slice(0, 1)).map(
    (paragraph) => `${wrapText(paragraph, HELP_WIDTH).join('\n')}\n`,
  )
  const sections = isFull ? formatFullHelpSections(command) : formatShortHelpSections(name, command)
  return [`usage: ${name} ${formatSynopsis(command)}\n`, ...paragraphs, ...sections].join('\n')
}

function formatFullHelpSections({ options, examples }: CliCommand): string[] {
  const exitCodeRows = EXIT_CODE_TABLE.map(([code, meaning]) => [String(code), meaning])
  return [
    formatOptions(options),
    `examples:\n${examples.map(({ text, line }) => `  # ${text}\n  ${line}\n`).join('')}`,
    `exit codes of all commands:\n${formatColumns(exitCodeRows, '  ', HELP_WIDTH)}`,
  ]
}

function formatShortHelpSections(name: string, { options, examples }: CliCommand): string[] {
  return [
    formatOptions(Object.fromEntries(Object.entries(options).slice(0, SHORT_HELP_OPTION_COUNT))),
    `example:\n  ${examples[0]!.line}\n`,
    `Run ${name} --help for details.\n`,
  ]
}

/** Formats one row per option. Long names line up whether or not there is a short name. */
function formatOptions(options: OptionSpecs): string {
  const rows = Object.entries(options).map(([name, { short, value, help }]) => {
    const shortFlag = short ? `-${short}, ` : '    '
    return [`${shortFlag}${formatFlag(name)}${value ? ` ${value}` : ''}`, help]
  })
  return formatColumns(rows, '  ', HELP_WIDTH)
}
