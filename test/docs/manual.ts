/**
 * `npm run manual`: generates the command reference in docs/cli.md and docs/cli/run.md from the
 * command table. The build generates the man page.
 *
 * Also generates test/public-api.txt, which lists each public export with its type, so that API
 * changes are visible in diffs.
 *
 * A test fails if any of these files is out of date.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import type { CliCommand, OptionSpec } from '../../src/cli/args.ts'
import { formatFlag } from '../../src/cli/args.ts'
import { EXIT_CODE_TABLE } from '../../src/cli/exit.ts'
import { formatSynopsis } from '../../src/cli/help.ts'
import { COMMANDS, TOP_LEVEL_OPTIONS } from '../../src/cli/commands/index.ts'
import { publicApi } from './public-api.ts'

const PUBLIC_API = 'test/public-api.txt'
const RUN_PAGE = 'docs/cli/run.md'
const CLI_PAGE = 'docs/cli.md'
/** The rest of each page is written by hand. */
const ABOVE = '<!-- npm run manual writes everything above this line -->'
const BELOW = '<!-- npm run manual writes everything below this line -->'

/** Shared options. The first part of docs/cli.md lists the commands that accept them. */
const SHARED: ReadonlySet<string> = new Set(['url', 'json', 'help'])

type Row = readonly [name: string, option: OptionSpec]

const ALL: readonly (readonly [string, CliCommand])[] = Object.entries(COMMANDS)
const RUN = COMMANDS['run']!

/** Returns the expected content of each generated file. */
export function files(): ReadonlyMap<string, string> {
  const [, ofRun] = readFileSync(RUN_PAGE, 'utf8').split(ABOVE)
  const [ofAll] = readFileSync(CLI_PAGE, 'utf8').split(BELOW)
  const others = ALL.filter(([, command]) => command !== RUN).flatMap(([name, command]) => {
    const also = ownPartOf(command).inherited.map(([option]) => option)
    const text = `Like [holdfast run](cli/run.md), it also has ${also.map((option) => `\`--${option}\``).join(', ')}.`
    return [
      `## holdfast ${name}`,
      ...partsOf(name, command),
      ...(also.every((option) => SHARED.has(option)) ? [] : [text]),
    ]
  })
  return new Map([
    [PUBLIC_API, publicApi()],
    [RUN_PAGE, ['# holdfast run', ...partsOf('run', RUN), EXIT_TABLE, ABOVE].join('\n\n') + ofRun!],
    [CLI_PAGE, `${ofAll}${[BELOW, ...others].join('\n\n')}\n`],
  ])
}

function partsOf(name: string, command: CliCommand): string[] {
  const { description, options, examples } = ownPartOf(command)
  return [
    `\`holdfast ${name} ${formatSynopsis(command)}\``,
    examples.map(({ text, line }) => `- ${text}: \`${line}\``).join('\n'),
    ...description.map(marked),
    ...(options.length > 0 ? [optionTable(options)] : []),
  ]
}

/**
 * Returns the part of a command that differs from `run`. `inherited` lists the options that it
 * shares with `run`.
 */
function ownPartOf(command: CliCommand): Omit<CliCommand, 'options'> & {
  readonly options: readonly Row[]
  readonly inherited: readonly Row[]
} {
  const rows = Object.entries(command.options)
  if (command === RUN) return { ...command, options: rows, inherited: [] }
  const isOfRun = ([, option]: Row): boolean => Object.values(RUN.options).includes(option)
  return {
    ...command,
    description: command.description.filter((text) => !RUN.description.includes(text)),
    options: rows.filter((row) => !isOfRun(row)),
    inherited: rows.filter(isOfRun),
  }
}

/** `-w, --wait TIME` */
function flagsOf([name, { short, value }]: Row): string {
  return `${short ? `-${short}, ` : ''}${formatFlag(name)}${value ? ` ${value}` : ''}`
}

function optionTable(options: readonly Row[]): string {
  const rows = options.map((row) => `| \`${flagsOf(row)}\` | ${cell(row[1].help)} |`)
  return `| option | meaning |\n|---|---|\n${rows.join('\n')}`
}

const EXIT_TABLE = `| exit code | meaning |\n|---|---|\n${EXIT_CODE_TABLE.map(([code, when]) => `| ${code} | ${cell(when)} |`).join('\n')}`

/** Formats text for a Markdown table cell. */
function cell(text: string): string {
  return marked(text).replaceAll('|', String.raw`\|`)
}

/** Formats literal user input as code. */
function marked(text: string): string {
  return text
    .replaceAll(/(?<![\w`])(--?[a-zA-Z][\w-]*(?: 0\b)?)/g, '`$1`')
    .replaceAll(
      /\b(HOLDFAST_[A-Z_]+|NAME|PREFIX|DURATION|holdfast (?:run|show|lead|acquire|renew|release)\b)/g,
      '`$1`',
    )
    .replaceAll('*', String.raw`\*`)
}

export function manPage(): string {
  const { version } = JSON.parse(readFileSync('package.json', 'utf8')) as {
    readonly version: string
  }
  const parts = [
    `.\\" Made by the build.`,
    `.TH HOLDFAST 1 "" "holdfast ${version}"`,
    '.SH NAME',
    roff('holdfast - locks that hold across processes and machines'),
    '.SH SYNOPSIS',
    ...ALL.map(([name, command]) => `.B holdfast ${name}\n${roff(formatSynopsis(command))}\n.br`),
    ...Object.keys(TOP_LEVEL_OPTIONS).map((name) => `.B holdfast\n${roff(`--${name}`)}\n.br`),
    '.SH DESCRIPTION',
    roff(
      'holdfast runs commands one at a time, on one machine or on many, in the order in which they asked. If a holder dies, ' +
        'its lease expires, and the next one gets the lock. With its fence, a number that grows, a resource can refuse a late ' +
        'holder. Without a server, only your own commands on this machine take turns. For several machines, use --url.',
    ),
    ...ALL.flatMap(([name, command]) => section(name, command)),
    '.SH EXIT CODES',
    ...EXIT_CODE_TABLE.map(([code, when]) => `.TP\n.B ${roff(String(code))}\n${roff(when)}`),
    '.SH ENVIRONMENT',
    '.TP\n.B HOLDFAST_URL',
    roff('the server, if there is no --url'),
    '.TP\n.B HOLDFAST_TOKEN',
    roff('the token for renew and release, if there is no --token'),
    '.SH SEE ALSO',
    roff('flock(1), redis-server(1), etcd(1)'),
  ]
  return `${parts.join('\n')}\n`
}

function section(name: string, command: CliCommand): string[] {
  const { description, options, inherited, examples } = ownPartOf(command)
  const also = inherited.map((row) => `--${row[0]}`).join(', ')
  return [
    `.SH ${name.toUpperCase()}`,
    `.B holdfast ${name}\n${roff(formatSynopsis(command))}`,
    ...description.map((paragraph) => `.PP\n${roff(paragraph)}`),
    ...options.map(optionEntry),
    ...(also === '' ? [] : [`.PP\n${roff(`Like holdfast run, it also has ${also}.`)}`]),
    '.SS Examples',
    ...examples.map(({ text, line }) => `.TP\n${roff(text)}\n${roff(line)}`),
  ]
}

function optionEntry(row: Row): string {
  return `.TP\n.B ${roff(flagsOf(row))}\n${roff(row[1].help)}`
}

/** Escapes text for a man page. No line may begin with a control character. */
function roff(text: string): string {
  const escaped = text.replaceAll('\\', String.raw`\e`).replaceAll('-', String.raw`\-`)
  return /^[.']/.test(escaped) ? String.raw`\&${escaped}` : escaped
}

if (process.argv[1] === import.meta.filename)
  for (const [path, text] of files()) writeFileSync(path, text)
