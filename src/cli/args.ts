/** The type of a command, and the parser of its options. `--help`, docs/cli.md and the man page come from the same description. */
import { constants } from 'node:os'
import { parseArgs } from 'node:util'
import { parseDuration } from '../util/duration.ts'
import type { QueueKind } from '../core/options.ts'
import { QUEUE_KINDS } from '../core/options.ts'
import { didYouMean } from '../util/format.ts'
import type { Ending } from './exit.ts'
import { usageError } from './exit.ts'
import { typed } from './terminal.ts'

/** A switch, or an option with a value. */
export interface Option {
  readonly short?: string
  /** The word for the value in the help. It also says how the value is read: see `Read`. */
  readonly value?: string
  readonly help: string
}

export type Options = Readonly<Record<string, Option>>

/** An option as it is typed: `--wait`, or `-n` if it has no long name. */
export function flagOf(name: string): string {
  return name.length === 1 ? `-${name}` : `--${name}`
}

/** `1/4`: take one of four permits. */
export interface Permits {
  readonly take: number
  readonly of: number
}

/** The types of values, by their word in the help. All others are text. */
interface Read {
  /** Milliseconds. */
  readonly DURATION: number
  readonly N: number
  readonly SIG: NodeJS.Signals
  readonly 'K/N': Permits
  readonly KIND: QueueKind
}

/** A switch is true or false. An option that was left out is undefined. */
type Values<O extends Options> = {
  readonly [K in keyof O]: O[K] extends { readonly value: infer V }
    ? (V extends keyof Read ? Read[V] : string) | undefined
    : boolean
}

/** The parsed arguments of a command. */
export interface Given<O extends Options> {
  readonly values: Values<O>
  /** The argument; `''`: there is none. */
  readonly word: string
  /** The words after `--`, for a command that runs another one. */
  readonly command: readonly string[]
}

export interface CliCommand<O extends Options = Options> {
  /** The only argument, such as NAME, or [START] if it may be left out. Default: the command takes none. */
  readonly takes?: string
  /** One line. */
  readonly summary: string
  /** Paragraphs. */
  readonly about: readonly string[]
  readonly options: O
  /** The user types another command after `--`, and this command runs it. */
  readonly runs?: boolean
  readonly examples: readonly { readonly text: string; readonly line: string }[]
  /** @throws ExitError and the errors of the library */
  start(given: Given<O>): Promise<Ending>
}

/** Makes a command whose `start` knows the types of its options. */
export function define<const O extends Options>(command: CliCommand<O>): CliCommand {
  return command
}

export const SECONDS =
  'DURATION is a number of seconds, or a number with a unit: 250ms, 30s, 5m, 1h, 1d.'

/** The options that all commands have. */
export const COMMON = {
  url: {
    value: 'URL',
    help: 'the server, such as redis://host; default: HOLDFAST_URL, or else only this machine',
  },
  json: { help: 'print JSON instead of text' },
  help: { short: 'h', help: 'print this help' },
} as const

/** @throws ExitError 64 */
export function parse<O extends Options>(
  options: O,
  args: readonly string[],
): { readonly values: Values<O>; readonly words: readonly string[] } {
  const all = Object.entries(options)
  const short = args.find((text) => all.some(([name]) => name.length > 1 && text === `-${name}`))
  if (short !== undefined) throw usageError(`${short} needs another dash: -${short}`)
  const types = all.map(([name, option]) => {
    return [
      name,
      { ...option, type: option.value === undefined ? ('boolean' as const) : ('string' as const) },
    ] as const
  })
  try {
    const given = parseArgs({
      args: [...args],
      options: Object.fromEntries(types),
      allowPositionals: true,
    })
    const values = all.map(([name, { value }]) => {
      const text = given.values[name]
      if (value === undefined) return [name, text === true]
      // A script writes `--host "$HOST"`, and HOST is not set. That must not mean the default, or something wider.
      if (text === '')
        throw usageError(
          `${flagOf(name)} is empty; is its variable set? To get the default, leave it out`,
        )
      const read = Object.hasOwn(READERS, value) ? READERS[value as keyof Read] : undefined
      return [name, read && typeof text === 'string' ? read(text, `--${name}`) : text]
    })
    return { values: Object.fromEntries(values) as Values<O>, words: given.positionals }
  } catch (error) {
    if (
      !(
        error instanceof Error &&
        'code' in error &&
        String(error.code).startsWith('ERR_PARSE_ARGS')
      )
    )
      throw error
    // Node's first sentence says what is wrong. The next ones suggest `--`, which means something else here.
    const text = typed(error.message.split(/\.(?:\s|$)/, 1).join())
    const unknown = /^Unknown option '(--[^'=]+)/.exec(text)?.[1] ?? ''
    const known = all.map(([name]) => flagOf(name))
    throw usageError(`${text}${didYouMean(unknown, known)}`)
  }
}

const READERS: { readonly [K in keyof Read]: (text: string, flag: string) => Read[K] } = {
  // A bare number is seconds, as for flock, timeout and sleep.
  DURATION: (text, flag) =>
    /^\d*\.?\d+$/.test(text) ? Number(text) * 1000 : parseDuration(typed(text), flag),
  N(text, flag) {
    if (!/^\d{1,16}(\.\d{1,9})?$/.test(text))
      throw usageError(`${flag} is '${typed(text)}'; use a number`)
    return Number(text)
  },
  SIG(text, flag) {
    const name = `SIG${text.toUpperCase().replace(/^SIG/, '')}`
    if (!(name in constants.signals) || name === 'SIGSTOP')
      throw usageError(
        `${flag} is '${typed(text)}'; use a signal that ends a command, such as TERM, INT or HUP`,
      )
    return name as NodeJS.Signals
  },
  'K/N'(text, flag) {
    const [, take, of] = (/^(\d{1,9})\/(\d{1,9})$/.exec(text) ?? []).map(Number)
    if (!take || !of || take > of)
      throw usageError(`${flag} is '${typed(text)}'; use two numbers: 1/4 for one permit of four`)
    return { take, of }
  },
  KIND(text, flag) {
    const kind = QUEUE_KINDS.find((each) => each === text)
    if (!kind) throw usageError(`${flag} is '${typed(text)}'; use one of ${QUEUE_KINDS.join(', ')}`)
    return kind
  },
}
