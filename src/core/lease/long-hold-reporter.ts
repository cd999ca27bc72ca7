/**
 * Warns in the holder's process of a function that hangs, or a missing `release()`, like HikariCP's
 * leak detection. Renewals drive it, so a short hold never runs this code.
 */

import type { Log } from '../../log/log.ts'
import { WarningLimiter } from '../../log/warning-limiter.ts'
import type { Clocks } from '../../runtime/runtime.ts'
import { escapeControlChars } from '../../util/escape.ts'
import { formatElapsed } from '../../util/format.ts'
import type { ResolvedOptions } from '../request/options.ts'

/** The function of a `run`. */
export type CriticalSection = (lease: never) => unknown

/** The `order` of `order:42` or `order-42`. An ID rarely begins with a whole word. */
const LEADING_WORD = /^[a-z]{3,}(?![\dA-Za-z])/

export class LongHoldReporter {
  readonly #log: Log
  readonly #limiter: WarningLimiter
  readonly #isSilent: boolean

  constructor(clocks: Clocks, log: Log, backendKind: string) {
    this.#log = log
    this.#limiter = new WarningLimiter(clocks)
    // The end user of a local tool would see a process warning, and cannot act on it.
    this.#isSilent = backendKind === 'file' && !log.hasLogger
  }

  /**
   * Warns, unless the same code has recently caused a warning.
   *
   * @param fn - The function of `run`, or `undefined` for a lease from `acquire`.
   * @returns Whether it has reported this hold.
   */
  report(options: ResolvedOptions, heldMs: number, fn: CriticalSection | undefined): boolean {
    const { name, label, callSite } = options
    // The source tells anonymous functions apart. It is never logged, because it may have secrets.
    const code = fn ? [fn.name, fn] : LEADING_WORD.exec(name)
    if (!this.#limiter.reserve(String(code))) return false
    const lock = label ? `"${name}" (${label})` : `"${name}"`
    const cause = fn
      ? `its function ${fn.name || '<anonymous>'} has not returned`
      : 'release() has not been called since acquire()'
    const message = escapeControlChars(
      `${lock} has been held for ${formatElapsed(heldMs)}: ${cause}. ` +
        'Set maxHold to limit the hold, or to Infinity if it is intended. ' +
        'Similar holds are not logged for an hour.' +
        (callSite ? '' : ' To log the stack of the call, set NODE_DEBUG=holdfast.'),
    )
    if (this.#isSilent) this.#log.debug(() => message)
    else this.#log.warn('LONG_HOLD', message, callSite)
    return true
  }
}
