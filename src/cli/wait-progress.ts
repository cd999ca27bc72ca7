/** Reports a slow acquisition, with force-release hints for unresponsive holders, and its end. */

import type { Lease } from '../core/lease/lease.ts'
import { subscribe } from '../telemetry/subscribe.ts'
import { formatDuration } from '../util/format.ts'
import { formatForceReleaseHints } from './format-lock.ts'
import { endProgressLine, isInteractive, logDebug, logInfo, updateProgressLine } from './output.ts'
import { hasTokenOf } from './token.ts'

/** Without a terminal, the progress message is repeated this often even if nothing has changed. */
const PROGRESS_REPEAT_INTERVAL_MS = 60_000

/** A shorter outage is either over by now, or ends the command with an error of its own. */
const QUIET_OUTAGE_MS = 5000

const OWN_LEASE_HINT =
  'HOLDFAST_TOKEN is the token of that lease, and locks are not reentrant. Run the command without acquiring the lock again, or release it first'

/**
 * Starts reporting the progress of a slow acquisition. A message is logged whenever the queue
 * position, the holders or the hints change.
 *
 * @param isQuiet - Report only problems: an outage, a deadlock, or a holder that stopped renewing.
 *   The subscription is needed even so, or the library would warn of an ordinary wait.
 * @param log - Logs the messages, other than the progress line of a terminal.
 * @returns A function that stops reporting.
 */
export function startWaitProgressReporter(
  isQuiet: boolean,
  log: typeof logInfo = logInfo,
): () => void {
  let lastFingerprint = ''
  const unsubscribe = subscribe('holdfast:slow-acquire', ({ lockName, ...fields }) => {
    const event = { name: lockName, ...fields }
    const { position, holders, waitedMs, message } = event
    const [statusLine = '', ...problems] = message.split('\n')
    const isOwnLease = holders.some(hasTokenOf)
    const isLongOutage = position === undefined && waitedMs > QUIET_OUTAGE_MS
    const hasProblem = problems.length > 0 || isOwnLease || isLongOutage
    if (isQuiet && !hasProblem) return
    const hints = [...problems, ...(isOwnLease ? [OWN_LEASE_HINT] : formatForceReleaseHints(event))]
    const intervalIndex = isInteractive() ? '' : Math.floor(waitedMs / PROGRESS_REPEAT_INTERVAL_MS)
    const holderTokens = holders.map(({ fencingToken }) => fencingToken)
    const fingerprint = [intervalIndex, position, hints.length, ...holderTokens].join()
    const messages = isInteractive() ? hints : [[statusLine, ...hints].join('\n')]
    if (fingerprint !== lastFingerprint)
      for (const each of messages) log(each, { type: 'lock.waiting', ...event })
    lastFingerprint = fingerprint
    if (isInteractive()) updateProgressLine(statusLine)
  })
  return () => {
    unsubscribe()
    endProgressLine()
  }
}

type Acquired = Pick<Lease, 'name' | 'fencingToken' | 'mode' | 'waitedMs' | 'remainingMs'>

/** Reports the end of the wait, with `--verbose` or `--json`. */
export function logAcquired(lease: Acquired, suffix = ''): void {
  const { name, mode, waitedMs, remainingMs: ttlMs } = lease
  const fencingToken = String(lease.fencingToken)
  logDebug(
    `acquired "${name}" after ${formatDuration(waitedMs)}, fencing token ${fencingToken}${suffix}`,
    { type: 'lock.acquired', name, fencingToken, mode, waitedMs, ttlMs },
  )
}
