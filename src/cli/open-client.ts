/** Connects a command to its server, and finds the queues of a name. */
import { isatty } from 'node:tty'
import type { FileBackend } from '../backends/file/index.ts'
import type { Backend } from '../contract.ts'
import type { ConnectOptions } from '../config.ts'
import type { QueueKind } from '../core/options.ts'
import { QUEUE_KINDS } from '../core/options.ts'
import { clean } from '../util/format.ts'
import type { LockStatus, Locks } from '../locks.ts'
import { EXIT, ExitError } from './exit.ts'
import type { Signals } from './supervisor/signals.ts'
import { isWatched, say } from './output.ts'

/** Most waits end by then, and nothing is printed. */
const TELL_AFTER_MS = 400

export interface OpenLocks {
  readonly backend: Backend
  readonly locks: Locks
}

const NO_MEMORY =
  'memory: is for the code of one process, and no other command sees its locks. For this machine, leave out --url and HOLDFAST_URL; ' +
  'for several machines, name a server, such as redis://host'

/** @param url the typed `--url`; default: HOLDFAST_URL, or the store of this machine @throws BackendError `INVALID_CONFIG` */
export async function open(
  url: string | undefined,
  options: ConnectOptions = {},
): Promise<OpenLocks> {
  // `--help` starts quickly without it.
  const { backendFor, connectWithin } = await import('../connect.ts')
  const backend = backendFor(url)
  if (backend.kind === 'memory') throw new ExitError(EXIT.config, NO_MEMORY)
  // Whoever watches a terminal sees how long it takes.
  const limits = { tellAfterMs: TELL_AFTER_MS, ...(isWatched() && { tellEveryMs: 1000 }) }
  return { backend, locks: connectWithin(limits, backend, options) }
}

/** Connects, calls `work`, and closes the connection. */
export async function withLocks<T>(
  url: string | undefined,
  work: (locks: Locks) => Promise<T>,
): Promise<T> {
  const { backend, locks } = await open(url)
  // Only `file:` has this.
  const { missing } = backend as Partial<FileBackend>
  if (missing !== undefined && !isUnnamed(url))
    say(`${clean(missing)} does not exist; the first lock creates it`)
  try {
    return await work(locks)
  } finally {
    await locks.close()
  }
}

/** Closes the connection at the end of the program. A signal ends the wait for that. */
export async function leave(locks: Locks, signals: Signals): Promise<void> {
  await signals.unlessHurried(locks.close())
  // The event loop sends our last messages to the waiters in its next turn. Without these turns we would exit before that.
  for (let turn = 0; turn < 2; turn += 1) await new Promise(setImmediate)
}

/** Advice for users who have several machines and named no server. */
export const ONLY_HERE =
  'only this machine takes part; for several machines, name a server: --url redis://host, or HOLDFAST_URL'

/** Whether neither `--url` nor `HOLDFAST_URL` was given. Then the store of this machine is used. */
export function isUnnamed(url: string | undefined): boolean {
  return url === undefined && process.env['HOLDFAST_URL'] === undefined
}

/**
 * Commands call this if their user may expect several machines to take part. A user who types `--url file:` means one machine.
 *
 * @param always a service says it in its log. Other commands say it on a terminal only, because cron would send it by mail after each run
 */
export function adviseServer(url: string | undefined, always = false): void {
  if (isUnnamed(url) && (always || isatty(2))) say(ONLY_HERE)
}

/** The queues of a name that have a holder or a waiter: a lock, permits, and an election may have the same name. */
export async function queuesOf(
  locks: Locks,
  name: string,
  kinds: readonly QueueKind[] = QUEUE_KINDS,
): Promise<LockStatus[]> {
  const views = await Promise.all(kinds.map((kind) => locks.inspect(name, { kind })))
  return views.filter((view) => view !== undefined)
}
