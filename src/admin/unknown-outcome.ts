/** What the CLI and the dashboard know about an operator's change that has failed. */

import { getErrorCode } from '../errors/error-info.ts'

const CODES: ReadonlySet<unknown> = new Set(['UNAVAILABLE', 'NOT_REPLICATED', 'CLOSED', 'UNKNOWN'])

/** Whether the server may have executed the change, or may still do so, as after a stall. */
export function isOutcomeUnknown(error: unknown): boolean {
  return CODES.has(getErrorCode(error))
}
