/**
 * Declares CLI commands and parses their options. `--help`, docs/cli.md and the man page are all
 * generated from these declarations.
 */

import { constants } from 'node:os'
import { parseArgs } from 'node:util'
import { MAX_SEMAPHORE_LIMIT, QUEUE_KINDS, type QueueKind } from '../core/request/lock-types.ts'
import { getErrorCode, getErrorMessage } from '../errors/error-info.ts'
import { didYouMean } from '../util/describe-value.ts'
import { parseDuration } from '../validation/duration.ts'
import { type ExitStatus, usageError } from './exit.ts'
import { redactSecrets } from './terminal.ts'

/** A boolean flag, or an option that takes a value. */
export interface OptionSpec {
  readonly short?: string
  /** The value's placeholder in the help text. It also selects the parser. */
  readonly value?: string
  readonly help: string
}

export type OptionSpecs = Readonly<Record<string, OptionSpec>>

/** Formats an option's name as it appears on the command line, for example `--wait`. */
export function formatFlag(name: string): string {
  return `--${name}`
}

/** The value of `--permits`: `1/4` acquires one permit of a semaphore with a limit of four. */
export interface Permits {
  readonly count: number
  readonly limit: number
}

/**
 * Maps an option's help-text placeholder, such as `DURATION` in `--wait DURATION`, to the type of
 * its parsed value. Values with any other placeholder remain strings.
 */
interface ValueTypeByPlaceholder {
  /** A host name or an IP address. */
  readonly ADDRESS: string
  /** In milliseconds. */
  readonly DURATION: number
  /** A cron expression. It is validated later, together with its time zone. */
  readonly EXPR: string
  readonly N: number
  readonly SIG: NodeJS.Signals
  readonly 'K/N': Permits
  readonly KIND: QueueKind
  readonly TIME: Date
}

/** Parsed options by name. An omitted flag is `false`, and an omitted value is `undefined`. */
type OptionValues<O extends OptionSpecs> = {
  readonly [K in keyof O]: O[K] extends { readonly value: infer V }
    ? (V extends keyof ValueTypeByPlaceholder ? ValueTypeByPlaceholder[V] : string) | undefined
    : boolean
}

/** The parsed arguments of a CLI command. */
export interface ParsedArgs<O extends OptionSpecs> {
  readonly values: OptionValues<O>
  /** The positional argument, or `''` if there is none. */
  readonly positional: string
  /** The child command and its arguments, which follow `--`. */
  readonly childCommand: readonly string[]
}

export interface CliCommand<O extends OptionSpecs = OptionSpecs> {
  /** The placeholder of the only positional argument: `NAME`, or `[PREFIX]` if it is optional. */
  readonly positional?: string
  /** One line for the list of commands. */
  readonly summary: string
  /** The paragraphs of the help text. `-h` prints only the first. */
  readonly description: readonly string[]
  readonly options: O
  /** Whether the arguments after `--` are a child command to run. */
  readonly hasChildCommand?: boolean
  /** Whether it changes a lock or a job for good, so that a timeout leaves the outcome unknown. */
  readonly makesChange?: boolean
  readonly examples: readonly { readonly text: string; readonly line: string }[]
  /** @throws ExitError, or any error of the library. */
  execute(args: ParsedArgs<O>): Promise<ExitStatus>
}

/** Declares a CLI command, and infers the option types that its `execute` receives. */
export function defineCommand<const O extends OptionSpecs>(command: CliCommand<O>): CliCommand {
  return command
}

export const DURATION_HELP =
  'DURATION is a number of seconds, or a number with a unit: 250ms, 30s, 5m, 1h, 1d.'

/** The options of every command that connects to a backend. */
export const COMMON_OPTIONS = {
  url: {
    value: 'URL',
    help: 'redis://host or another server, or file: for this machine; default: HOLDFAST_URL',
  },
  json: { help: 'print JSON instead of text' },
  help: { short: 'h', help: 'print this help' },
} as const

/** Returns the arguments that can be options. What follows `--` is a name or a command. */
export function getArgsBeforeSeparator(args: readonly string[]): readonly string[] {
  return args.includes('--') ? args.slice(0, args.indexOf('--')) : args
}

/**
 * Splits arguments into typed option values and positional arguments.
 *
 * @param advise - Returns the advice for an unknown option that is not a typo.
 * @throws ExitError with code 64 if an option is unknown or has an invalid value.
 */
export function parseOptions<O extends OptionSpecs>(
  options: O,
  args: readonly string[],
  advise?: (flag: string) => string | undefined,
): { readonly values: OptionValues<O>; readonly positionals: readonly string[] } {
  const names = Object.keys(options)
  const singleDashed = getArgsBeforeSeparator(args).find((arg) =>
    names.some((name) => arg === `-${name}`),
  )
  if (singleDashed !== undefined)
    throw usageError(`${singleDashed} needs another dash: -${singleDashed}`)
  const configs = Object.entries(options).map(([name, option]) => {
    const type = option.value === undefined ? ('boolean' as const) : ('string' as const)
    return [name, { ...option, type }] as const
  })
  try {
    const { values: rawValues, positionals } = parseArgs({
      args: [...args],
      options: Object.fromEntries(configs),
      allowPositionals: true,
    })
    const values = configs.map(([name, option]) => [
      name,
      parseValue(name, option, rawValues[name]),
    ])
    return { values: Object.fromEntries(values) as OptionValues<O>, positionals }
  } catch (error) {
    if (!getErrorCode(error)?.startsWith('ERR_PARSE_ARGS')) throw error
    // Keep only the first sentence of Node's `parseArgs` error. The rest suggests putting the
    // argument after `--`, which in holdfast starts the child command.
    const [firstSentence = ''] = getErrorMessage(error).split(/\.(?:\s|$)/, 1)
    const flag = /^Unknown option '(.*?)'?$/s.exec(firstSentence)?.[1]
    if (flag === undefined) throw usageError(firstSentence)
    const advice = advise?.(flag)
    const typoHint = flag.startsWith('--') ? didYouMean(flag, names.map(formatFlag)) : ''
    const hint = typoHint || (advice ? `; ${advice}` : '')
    throw usageError(`Unknown option '${redactSecrets(flag)}'${hint}`)
  }
}

/** Bounds the work of the parsers. The library limits the other values, such as a label. */
const MAX_PARSED_LENGTH = 512

function parseValue(name: string, { value: placeholder }: OptionSpec, rawValue: unknown): unknown {
  if (placeholder === undefined) return rawValue === true
  const flag = formatFlag(name)
  // Reject an empty value, which usually comes from an unset shell variable. `--host "$HOST"` must
  // not silently fall back to the default, or listen on every interface.
  if (rawValue === '') throw usageError(`${flag} is empty; is its variable set?`)
  if (typeof rawValue !== 'string' || !Object.hasOwn(PARSERS, placeholder)) return rawValue
  if (rawValue.length > MAX_PARSED_LENGTH)
    throw usageError(`${flag} has ${rawValue.length} characters; the limit is ${MAX_PARSED_LENGTH}`)
  return PARSERS[placeholder as keyof ValueTypeByPlaceholder](rawValue, flag)
}

function invalidValueError(flag: string, value: string, expected: string): Error {
  return usageError(`${flag} is '${redactSecrets(value)}'; use ${expected}`)
}

/** A number without a unit means seconds, as in flock(1), timeout(1) and sleep(1). */
const SECONDS_PATTERN = /^\d*\.?\d+$/
/** ISO 8601, or what `date --rfc-3339` and SQL print. The zone is required, because hosts differ. */
const TIME_PATTERN =
  /^(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?) ?(Z|UTC|[+-]\d\d(?::?\d\d)?)$/i

const PARSERS: {
  readonly [K in keyof ValueTypeByPlaceholder]: (
    value: string,
    flag: string,
  ) => ValueTypeByPlaceholder[K]
} = {
  ADDRESS(value, flag) {
    // A URL would be sent to the resolver, and quoted in its error.
    if (/[\s/@]/.test(value))
      throw invalidValueError(flag, value, 'a host name or an IP address, such as 0.0.0.0')
    return value
  },
  DURATION: (value, flag) =>
    SECONDS_PATTERN.test(value) ? Number(value) * 1000 : parseDuration(value, flag),
  EXPR(value, flag) {
    const fields = value.trim().split(/\s+/)
    // Of an unquoted expression, only the first field arrives here, or a file name in place of `*`.
    if (fields.length === 1 && !value.startsWith('@'))
      throw invalidValueError(
        flag,
        value,
        `five fields in quotes, as in ${flag} '30 2 * * 1-5'. Without quotes, the shell splits them, and replaces * with file names`,
      )
    return fields.join(' ')
  },
  N(value, flag) {
    if (!/^\d{1,16}(\.\d{1,9})?$/.test(value)) throw invalidValueError(flag, value, 'a number')
    return Number(value)
  },
  SIG(value, flag) {
    const name = `SIG${value.toUpperCase().replace(/^SIG/, '')}`
    if (!(name in constants.signals) || name === 'SIGSTOP')
      throw invalidValueError(flag, value, 'a termination signal, such as TERM, INT or HUP')
    return name as NodeJS.Signals
  },
  'K/N'(value, flag) {
    const [, count, limit] = (/^(\d{1,9})\/(\d{1,9})$/.exec(value) ?? []).map(Number)
    if (!count || !limit || count > limit || limit > MAX_SEMAPHORE_LIMIT)
      throw invalidValueError(
        flag,
        value,
        `two numbers up to ${MAX_SEMAPHORE_LIMIT}: 1/4 for one permit of four`,
      )
    return { count, limit }
  },
  KIND(value, flag) {
    const kind = QUEUE_KINDS.find((each) => each === value)
    if (!kind) throw invalidValueError(flag, value, `one of ${QUEUE_KINDS.join(', ')}`)
    return kind
  },
  TIME(value, flag) {
    const [, day = '', clock, zone] = TIME_PATTERN.exec(value.trim()) ?? []
    const time = new Date(`${day} ${clock} ${zone}`)
    // `Date` takes 30 February for a day in March.
    if (Number.isNaN(time.getTime()) || !new Date(day).toJSON()?.startsWith(day))
      throw invalidValueError(
        flag,
        value,
        'a valid time with its zone, such as 2027-01-05T02:00Z or 2027-01-05T02:00+01:00',
      )
    return time
  },
}
