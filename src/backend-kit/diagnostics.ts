/** Helpers for the `diagnose` methods of backends. */

import type { Diagnostic } from '../contract.ts'

/** Above this round-trip time, short TTLs are at risk of expiring between renewals. */
const SLOW_ROUND_TRIP_MS = 50

/** Creates the diagnostic for a check that passed. */
export function okDiagnostic(check: string, message: string): Diagnostic {
  return { severity: 'ok', check, message }
}

/** Creates the diagnostic for a setting that works, but weakens a guarantee or performance. */
export function warningDiagnostic(check: string, message: string): Diagnostic {
  return { severity: 'warning', check, message }
}

/** Creates the diagnostic for a problem that makes locking fail or unsafe. */
export function errorDiagnostic(check: string, message: string): Diagnostic {
  return { severity: 'error', check, message }
}

/** Rates a measured round-trip time. */
export function diagnoseLatency(roundTripMs: number): Diagnostic {
  return roundTripMs > SLOW_ROUND_TRIP_MS
    ? warningDiagnostic(
        'latency',
        `a round trip took ${roundTripMs.toFixed(0)} ms; use a ttl of at least a hundred times that`,
      )
    : okDiagnostic('latency', `a round trip took ${roundTripMs.toFixed(1)} ms`)
}

/**
 * Reports the namespace that holds the client's data.
 *
 * @param description The namespace in the server's own term, such as `the key prefix "shop:"`,
 *   followed by its database and server. It must not contain credentials.
 */
export function namespaceDiagnostic(description: string): Diagnostic {
  return okDiagnostic(
    'namespace',
    `locks are stored under ${description}; clients in another namespace are not excluded`,
  )
}
