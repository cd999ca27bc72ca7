/** Checks that a lost lease from `acquire` has been logged by the end of its release. */

import type { Lease, Logger, ReleaseOutcome } from '../../src/index.ts'
import type { Violation } from '../harness/history/history.ts'

const TIME_TO_STOP_MS = 2000
const LOGGER_ERROR = new Error('the logger has failed')

/** Watches the log of one process. */
export class LossReportChecker {
  readonly violations: Violation[] = []
  readonly #warnings: string[] = []

  /** Runs the logging code in every schedule, and shows that its failure affects no lock. */
  readonly logger: Logger = {
    warn: (message) => {
      if (message.includes('HOLDFAST_LEASE_LOST')) this.#warnings.push(message)
      throw LOGGER_ERROR
    },
    debug() {
      throw LOGGER_ERROR
    },
  }

  /** @param stopMs - The time from the abort of the lease's signal to its release. */
  checkRelease(hold: string, lease: Lease, outcome: ReleaseOutcome, stopMs: number): void {
    const { name, fencingToken, signal } = lease
    // Its lock has stayed blocked meanwhile, so there is no overlap to report.
    if (signal.reason?.reason === 'closed' && stopMs < TIME_TO_STOP_MS) return
    const concernsLease = (warning: string): boolean =>
      warning.includes(`"${name}"`) && warning.includes(`token was ${fencingToken}.`)
    if (outcome !== 'lost' || this.#warnings.some(concernsLease)) return
    const text = `${hold} has lost its lease on ${name}, and no warning has reported that`
    this.violations.push({ checker: 'silent-loss', text, events: [] })
  }
}
