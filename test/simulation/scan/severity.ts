/**
 * Tells a minor finding from a fatal one. Fresh seeds now and then meet a known limit of the
 * library, such as a lease that write conflicts use up. If each of those failed a scan, a real
 * violation would go unnoticed among them.
 *
 * Whatever is not listed here is fatal: a violation of safety, a hang, a crash, and any finding of a
 * new checker. A missed occurrence and a request that never expires count as hangs: they are the
 * only signs of a scheduler that sleeps forever, and of a lock that stays blocked.
 */

import type { Failure } from './runner.ts'

/** These find only delays, needless errors, a wrong order or waste. */
const MINOR_CHECKERS: ReadonlySet<string> = new Set([
  'admission',
  'busy-evidence',
  'call-order',
  'early-timeout',
  'handover',
  'idle-lock',
  'ignored-contention',
  'job-early',
  'job-paused',
  'orphans',
  'outage-order',
  'overload',
  'release-order',
  'waiter-limit',
])

/** A crash has no code, one of Node.js, or `UNKNOWN` if it has happened inside a backend. */
const FAILED_WITH_CODE = /failed with (?!ERR_|UNKNOWN$)[A-Z_]+$/

/** The minor findings of the checkers that also report hangs or violations of safety. */
const MINOR_TEXTS: Readonly<Record<string, readonly RegExp[]>> = {
  'fifo-order': [/waits at \S+, though it fits$/],
  leaks: [/(timers|subscriptions) are left$/, /came back after its release$/, /was kept longer$/],
  liveness: [
    /began with \S+ ms of its lease/,
    /lasts until \S+, not/,
    /failed with UNAVAILABLE without a fault$/,
    /received its grant \S+ ms late$/,
    /stayed in the queue beyond/,
  ],
  operator: [FAILED_WITH_CODE],
  outcome: [FAILED_WITH_CODE, /lost its lease \(\S+\) without a fault$/],
}

/** Whether a scan may pass with a few findings like this one. */
export function isMinor({ checker, text }: Failure): boolean {
  const patterns = MINOR_TEXTS[checker] ?? []
  return MINOR_CHECKERS.has(checker) || patterns.some((pattern) => pattern.test(text))
}
