/** Opens and closes the lock client of a CLI command. */

import type { Admin, LockStatus } from '../admin/admin.ts'
import { formatUrl } from '../backend-kit/url/format-url.ts'
import { normalizeUrl } from '../backend-kit/url/parse-url.ts'
import type { FileBackend } from '../backends/file/index.ts'
import type { ConnectOptions } from '../connect/config.ts'
import type { Backend } from '../contract.ts'
import { QUEUE_KINDS, type QueueKind } from '../core/request/lock-types.ts'
import { getErrorCode, getErrorMessage } from '../errors/error-info.ts'
import { getDependencies, type Locks } from '../locks.ts'
import { EXIT_CODE, ExitError } from './exit.ts'
import { isInteractive, logInfo, logUnlessQuiet } from './output.ts'
import type { SignalHandler } from './supervisor/signals.ts'

/** The delay before the first "waiting for" message. Most acquisitions finish sooner. */
const PROGRESS_DELAY_MS = 400
/** How often the "waiting for" line is refreshed in a terminal. */
const PROGRESS_INTERVAL_MS = 1000

/**
 * The TTL without `--ttl`. It is longer than the library's, because a command gets a share of it to
 * stop before it is killed.
 */
export const COMMAND_TTL_MS = 30_000

export interface CliClient {
  readonly backend: Backend
  readonly locks: Locks
}

const MEMORY_BACKEND_UNSUPPORTED_MESSAGE =
  'memory: locks are not visible to other processes. For locks on this machine, write file: as ' +
  'the URL; for several machines, use a server URL such as redis://host'

const NO_URL_MESSAGE =
  "neither --url nor HOLDFAST_URL is set; set one to the lock server's URL, such as redis://host. " +
  'To use only this machine, write file: as the URL'

/** Cron and systemd start a command without the variables of a login shell. */
const NO_TERMINAL_HINT =
  "Cron and systemd do not read your shell's profile, so set HOLDFAST_URL in the crontab or the unit"

/**
 * Returns the value of `--url`, or else HOLDFAST_URL.
 *
 * @throws ExitError with code 78 if neither is set.
 */
export function resolveUrl(option: string | undefined): string {
  const url = option ?? process.env['HOLDFAST_URL']
  if (url !== undefined) return url
  const message = isInteractive() ? NO_URL_MESSAGE : `${NO_URL_MESSAGE}\n${NO_TERMINAL_HINT}`
  throw new ExitError(EXIT_CODE.invalidConfig, message)
}

/**
 * Creates the lock client.
 *
 * @param url - The value of `--url`. Defaults to HOLDFAST_URL.
 * @throws ExitError with code 78 if neither is set.
 * @throws BackendError `INVALID_CONFIG` if the URL is invalid.
 */
export async function openClient(
  url: string | undefined,
  options: ConnectOptions = {},
): Promise<CliClient> {
  const givenUrl = resolveUrl(url)
  // Load the lock library lazily, so that `--help` starts quickly.
  const { createBackendForUrl, connectWithTimeouts } = await import('../connect/connect.ts')
  const configuredUrl = normalizeUrl(givenUrl)
  const backend = configuredUrl.startsWith('kubernetes:')
    ? (await import('./kubernetes-backend.ts')).createKubernetesBackend(configuredUrl)
    : createBackendForUrl(givenUrl)
  if (backend.kind === 'memory')
    throw new ExitError(EXIT_CODE.invalidConfig, MEMORY_BACKEND_UNSUPPORTED_MESSAGE)
  const { ttl = COMMAND_TTL_MS } = options
  const locks = connectWithTimeouts(
    isInteractive()
      ? { slowAcquireAfterMs: PROGRESS_DELAY_MS, slowAcquireIntervalMs: PROGRESS_INTERVAL_MS }
      : { slowAcquireAfterMs: PROGRESS_DELAY_MS },
    backend,
    // A backend with a TTL of its own keeps it.
    backend.policy?.ttlMs === undefined ? { ...options, ttl } : options,
  )
  if (isInteractive()) reportFirstRetry(locks, configuredUrl)
  return { backend, locks }
}

/** Names the server at the first retry, so that a wrong port does not look like a hang. */
function reportFirstRetry(locks: Locks, url: string): void {
  const { log } = getDependencies(locks).client
  log.onRetry = (cause) => {
    if (getErrorCode(cause) !== 'UNAVAILABLE') return
    log.onRetry = undefined
    logUnlessQuiet(`retrying, because ${formatUrl(url)} is unavailable: ${getErrorMessage(cause)}`)
  }
}

/** Opens a client, calls `callback` with it, and closes it. */
export async function withLockClient<T>(
  url: string | undefined,
  callback: (locks: Locks) => Promise<T>,
): Promise<T> {
  const { backend, locks } = await openClient(url)
  // Only the `file:` backend reports a missing directory.
  const missingPath = (backend as Partial<FileBackend>).directoryPathIfMissing
  if (missingPath !== undefined) logInfo(`${missingPath} does not exist; the first lock creates it`)
  try {
    return await callback(locks)
  } finally {
    await locks.close()
  }
}

/** Closes the client before the process exits. A termination signal cuts the wait short. */
export async function closeClient(locks: Locks, signals: SignalHandler): Promise<void> {
  await signals.enterCleanupAndAwait(locks.close())
  // The last notifications to waiters are sent in the next event loop tick. Let them flush.
  for (let tick = 0; tick < 2; tick += 1) await new Promise(setImmediate)
}

/** Returns the non-empty queues of a name. A lock, a semaphore and an election can share a name. */
export async function inspectQueuesByName(
  admin: Admin,
  name: string,
  kinds: readonly QueueKind[] = QUEUE_KINDS,
): Promise<LockStatus[]> {
  const queues = await Promise.all(kinds.map((kind) => admin.inspect(name, { kind })))
  return queues.filter((queue) => queue !== undefined)
}
