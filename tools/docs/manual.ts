/**
 * `npm run generate`: generates the command reference in docs/cli.md from the command table. The
 * build generates the man page.
 *
 * Also generates test/public-api.txt, which lists each public export with its type, so that API
 * changes are visible in diffs.
 *
 * A test fails if any of these files is out of date.
 */

import { readFileSync } from 'node:fs'
import { STATUSES } from '../../src/admin/statuses.ts'
import { type CliCommand, formatFlag, type OptionSpec } from '../../src/cli/args.ts'
import { COMMANDS, TOP_LEVEL_OPTIONS } from '../../src/cli/commands/index.ts'
import { EXIT_CODE_TABLE } from '../../src/cli/exit.ts'
import { formatSynopsis } from '../../src/cli/help.ts'
import { generatePublicApi } from './public-api.ts'

const PUBLIC_API = 'test/public-api.txt'
const CLI_PAGE = 'docs/cli.md'
/** The page is written by hand, except between these markers. */
const START_MARKER = '<!-- npm run generate writes everything below this line -->'
const END_MARKER = '<!-- npm run generate writes everything above this line -->'

/** Shared options. The handwritten part of docs/cli.md says which commands accept them. */
const SHARED_OPTIONS: ReadonlySet<string> = new Set(['url', 'json', 'help'])

type OptionEntry = readonly [name: string, option: OptionSpec]

const COMMAND_ENTRIES: readonly (readonly [string, CliCommand])[] = Object.entries(COMMANDS)
const RUN_COMMAND = COMMANDS['run']!

/** Returns the expected content of each generated file. */
export function generateFiles(): ReadonlyMap<string, string> {
  return new Map([
    [PUBLIC_API, generatePublicApi()],
    [CLI_PAGE, generateCliPage()],
  ])
}

function generateCliPage(): string {
  const page = readFileSync(CLI_PAGE, 'utf8')
  const [head] = page.split(START_MARKER)
  const [, tail] = page.split(END_MARKER)
  const reference = [
    START_MARKER,
    ...COMMAND_ENTRIES.flatMap(([name, command]) => formatCommand(name, command)),
    '## Exit codes',
    EXIT_TABLE,
    END_MARKER,
  ]
  return `${head}${reference.join('\n\n')}${tail}`
}

function formatCommand(name: string, command: CliCommand): string[] {
  const { description, options, inherited, examples } = omitInherited(command)
  const inheritedFlags = inherited.map(([option]) => `\`--${option}\``).join(', ')
  return [
    `## holdfast ${name}`,
    `\`holdfast ${name} ${formatSynopsis(command)}\``,
    examples.map(({ text, line }) => `- ${text}: \`${line}\``).join('\n'),
    ...description.map(formatInlineCode),
    ...(options.length > 0 ? [formatOptionTable(options)] : []),
    ...(inherited.every(([option]) => SHARED_OPTIONS.has(option))
      ? []
      : [`It also accepts these options of [holdfast run](#holdfast-run): ${inheritedFlags}.`]),
  ]
}

/**
 * Returns the part of a command that differs from `run`. `inherited` lists the options that it
 * shares with `run`.
 */
function omitInherited(command: CliCommand): Omit<CliCommand, 'options'> & {
  readonly options: readonly OptionEntry[]
  readonly inherited: readonly OptionEntry[]
} {
  const entries = Object.entries(command.options)
  if (command === RUN_COMMAND) return { ...command, options: entries, inherited: [] }
  const isInherited = ([, option]: OptionEntry): boolean =>
    Object.values(RUN_COMMAND.options).includes(option)
  return {
    ...command,
    description: command.description.filter((text) => !RUN_COMMAND.description.includes(text)),
    options: entries.filter((entry) => !isInherited(entry)),
    inherited: entries.filter(isInherited),
  }
}

/** `-w, --wait TIME` */
function formatFlags([name, { short, value }]: OptionEntry): string {
  return `${short ? `-${short}, ` : ''}${formatFlag(name)}${value ? ` ${value}` : ''}`
}

function formatOptionTable(options: readonly OptionEntry[]): string {
  const rows = options.map(
    (entry) => `| \`${formatFlags(entry)}\` | ${formatCell(entry[1].help)} |`,
  )
  return `| option | meaning |\n|---|---|\n${rows.join('\n')}`
}

const EXIT_TABLE = `| exit code | meaning |\n|---|---|\n${EXIT_CODE_TABLE.map(([code, meaning]) => `| ${code} | ${formatCell(meaning)} |`).join('\n')}`

/** Formats text for a Markdown table cell. */
function formatCell(text: string): string {
  return formatInlineCode(text).replaceAll('|', String.raw`\|`)
}

/** Formats literal user input as code. */
function formatInlineCode(text: string): string {
  return text
    .replaceAll(/(?<![\w`])(--?[a-zA-Z][\w-]*(?: 0\b)?)/g, '`$1`')
    .replaceAll(
      /\b(HOLDFAST_[A-Z_]+|NAME|PREFIX|DURATION|holdfast (?:job (?:pause|resume|trigger|remove)|run|show|lead|acquire|renew|release)\b)/g,
      '`$1`',
    )
    .replaceAll('*', String.raw`\*`)
}

type ManEntry = readonly [term: string, meaning: string]

const BACKEND_URLS: readonly ManEntry[] = [
  ['file:[DIRECTORY]', 'local files, for the processes of one machine'],
  ['redis://HOST', 'Redis or Valkey; needs the npm package ioredis or redis'],
  ['postgres://HOST/DATABASE', 'PostgreSQL; needs pg or postgres'],
  ['mysql://HOST/DATABASE', 'MySQL or MariaDB; needs mysql2'],
  ['mongodb://HOST/DATABASE', 'MongoDB; needs mongodb'],
  ['etcd://HOST[,HOST...]', 'etcd'],
  ['kubernetes://[NAMESPACE]', 'Kubernetes Leases; needs @kubernetes/client-node'],
]

const ENVIRONMENT_VARIABLES: readonly ManEntry[] = [
  [
    'HOLDFAST_URL',
    'the backend URL, unless --url is given. Use it for a URL with a password, because --url is visible in the process list',
  ],
  ['HOLDFAST_TOKEN', 'the token for renew and release, unless --token is given'],
  ['HOLDFAST_UI_PASSWORD', 'the password of the dashboard, instead of a secret in its URL'],
  [
    'KUBECONFIG',
    "the cluster and credentials for kubernetes://; default: ~/.kube/config, or else the pod's service account",
  ],
  ['HOLDFAST_NAME, HOLDFAST_MODE, HOLDFAST_FENCING_TOKEN', 'set for the command of run and lead'],
  [
    'HOLDFAST_SCHEDULED_AT, HOLDFAST_ATTEMPT, HOLDFAST_TRIGGERED',
    'set for the command of run --cron',
  ],
]

export function generateManPage(): string {
  const { version } = JSON.parse(readFileSync('package.json', 'utf8')) as {
    readonly version: string
  }
  const parts = [
    `.\\" Generated by the build.`,
    `.TH HOLDFAST 1 "" "holdfast ${version}"`,
    '.SH NAME',
    escapeRoff('holdfast - run commands under a local or distributed lock'),
    '.SH SYNOPSIS',
    ...COMMAND_ENTRIES.map(
      ([name, command]) => `.B holdfast ${name}\n${escapeRoff(formatSynopsis(command))}\n.br`,
    ),
    ...Object.keys(TOP_LEVEL_OPTIONS).map((name) => `.B holdfast\n${escapeRoff(`--${name}`)}\n.br`),
    '.SH DESCRIPTION',
    escapeRoff(
      'holdfast runs commands under a lock, and serves waiters in FIFO order. If a holder ' +
        'crashes, its lease expires and the next waiter acquires the lock. Each grant has an ' +
        'increasing fencing token, which lets a resource reject a stale holder. Name the ' +
        'server with --url or HOLDFAST_URL. With the URL file:, locks cover only this machine.',
    ),
    ...COMMAND_ENTRIES.flatMap(([name, command]) => formatManSection(name, command)),
    '.SH STATUSES',
    escapeRoff(
      'holdfast ls and holdfast show give each lock or job the first of these statuses that ' +
        'applies. The names are those of the JSON output.',
    ),
    ...Object.entries(STATUSES).map(([name, { explanation }]) =>
      formatManEntry([name, explanation]),
    ),
    '.SH EXIT CODES',
    ...EXIT_CODE_TABLE.map(([code, meaning]) => formatManEntry([String(code), meaning])),
    '.SH BACKEND URLS',
    ...BACKEND_URLS.map(formatManEntry),
    '.SH ENVIRONMENT',
    ...ENVIRONMENT_VARIABLES.map(formatManEntry),
    '.SH SEE ALSO',
    escapeRoff('flock(1), redis-server(1), etcd(1)'),
  ]
  return `${parts.join('\n')}\n`
}

function formatManSection(name: string, command: CliCommand): string[] {
  const { description, options, inherited, examples } = omitInherited(command)
  const inheritedFlags = inherited.map((entry) => `--${entry[0]}`).join(', ')
  return [
    `.SH ${name.toUpperCase()}`,
    `.B holdfast ${name}\n${escapeRoff(formatSynopsis(command))}`,
    ...description.map((paragraph) => `.PP\n${escapeRoff(paragraph)}`),
    ...options.map(formatManOption),
    ...(inheritedFlags === ''
      ? []
      : [
          `.PP\n${escapeRoff(`It also accepts these options of holdfast run: ${inheritedFlags}.`)}`,
        ]),
    '.SS Examples',
    ...examples.map(({ text, line }) => `.TP\n${escapeRoff(text)}\n${escapeRoff(line)}`),
  ]
}

function formatManOption(entry: OptionEntry): string {
  return formatManEntry([formatFlags(entry), entry[1].help])
}

function formatManEntry([term, meaning]: ManEntry): string {
  return `.TP\n.B ${escapeRoff(term)}\n${escapeRoff(meaning)}`
}

/** Escapes text for a man page. No line may begin with a control character. */
function escapeRoff(text: string): string {
  const escaped = text
    .replaceAll('\\', String.raw`\e`)
    .replaceAll('-', String.raw`\-`)
    .replaceAll('…', '...')
  return /^[.']/.test(escaped) ? String.raw`\&${escaped}` : escaped
}
