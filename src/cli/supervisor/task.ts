/** The options and arguments that `run` and `lead` share: the command, and how to end it. */
import { spawn } from 'node:child_process'
import { WINDOWS } from '../../backends/shared/platform.ts'
import type { Given } from '../args.ts'
import type { OpenLocks } from '../open-client.ts'
import { open } from '../open-client.ts'
import { givenDescriptors } from './processes.ts'
import { Signals } from './signals.ts'

/** Without --ttl, a command gets as much time to end as under a lease of this length, even where leases last longer. */
const TTL_MS = 30_000

export const HOLD = {
  ttl: {
    value: 'DURATION',
    help: 'how long the lease lasts without renewal; default: 30s, or 10m on one machine',
  },
  signal: { value: 'SIG', help: 'the signal that asks the command to end; default: TERM' },
  'no-wait-children': {
    short: 'o',
    help: 'release the lock when the command ends, even if it left processes running',
  },
  label: { value: 'TEXT', help: 'a description for people who look at the lock' },
  quiet: { short: 'q', help: 'print only errors' },
  verbose: { short: 'v', help: 'print every step' },
} as const

export const ENVIRONMENT =
  'The command gets the variables HOLDFAST_NAME and HOLDFAST_FENCING_TOKEN. holdfast itself only prints to stderr.'

/** A command that runs under a lock. */
export interface Task extends OpenLocks {
  readonly name: string
  readonly command: readonly string[]
  /** Starts the command. On Windows, Node's own function cannot run a batch file such as `npx.cmd`. */
  readonly spawn: typeof spawn
  /** The command is killed a quarter of this after it was asked to end. */
  readonly ttlMs: number
  readonly signal: NodeJS.Signals
  /** Processes that the command leaves running do not keep the lock. */
  readonly untilExit: boolean
  /** The command gets these too, beside stdin, stdout and stderr. */
  readonly descriptors: readonly number[]
  readonly quiet: boolean
  readonly signals: Signals
  /** The command is a job that has to succeed once in this time. */
  readonly everyMs?: number | undefined
}

/** Connects to the server for a command. @param url the typed `--url` */
export async function taskOf(
  url: string | undefined,
  { values, word, command }: Given<typeof HOLD>,
): Promise<Task> {
  const { ttl, signal = 'SIGTERM', label, quiet } = values
  return {
    name: word,
    command,
    spawn: WINDOWS ? (await import('cross-spawn')).spawn : spawn,
    ttlMs: ttl ?? TTL_MS,
    signal,
    // On Windows it is expensive to find the processes that a command left running.
    untilExit: values['no-wait-children'] || WINDOWS,
    descriptors: givenDescriptors(),
    quiet,
    signals: new Signals(),
    ...(await open(url, {
      ...(ttl === undefined ? {} : { ttl }),
      ...(label === undefined ? {} : { label }),
    })),
  }
}
