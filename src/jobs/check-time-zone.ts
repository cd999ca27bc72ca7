/** Validates the time zone of a schedule. */

import { ArgumentRangeError } from '../errors/errors.ts'
import { describeValue } from '../util/describe-value.ts'
import { checkLength, checkType } from '../validation/validate.ts'

const EXPECTED_ZONE = "an IANA time zone, such as 'Europe/Berlin'"
/** Twice the longest name of a zone. */
const MAX_ZONE_LENGTH = 64

/**
 * The abbreviations to which `Intl` gives a meaning that many users don't expect, each with the
 * zones that they may have in mind. It reads BST as Dhaka, and EST without daylight saving time.
 */
const MISLEADING_ABBREVIATIONS: ReadonlyMap<string, readonly string[]> = new Map([
  ['ART', ['America/Argentina/Buenos_Aires']],
  ['AST', ['America/Halifax', 'America/Puerto_Rico', 'Asia/Riyadh']],
  ['BST', ['Europe/London']],
  ['CST', ['America/Chicago', 'America/Mexico_City', 'Asia/Shanghai']],
  ['ECT', ['America/Guayaquil']],
  ['EST', ['America/New_York']],
  ['IST', ['Asia/Kolkata', 'Asia/Jerusalem', 'Europe/Dublin']],
  ['MST', ['America/Denver']],
  ['NST', ['America/St_Johns']],
  ['SST', ['Asia/Singapore', 'Pacific/Pago_Pago']],
])

/** Throws unless `Intl` knows the zone. */
export function checkTimeZone(timeZone: unknown): asserts timeZone is string {
  checkType(timeZone, 'string', 'timeZone', EXPECTED_ZONE)
  checkLength(timeZone, 'timeZone', MAX_ZONE_LENGTH)
  try {
    void new Intl.DateTimeFormat('en-US', { timeZone })
  } catch (cause) {
    const message = `unknown time zone ${describeValue(timeZone)}; pass ${EXPECTED_ZONE}`
    throw new ArgumentRangeError(message, { cause })
  }
}

/** Throws if the zone is a misleading abbreviation. A stored job may still have one. */
export function refuseMisleadingZone(timeZone: unknown): void {
  if (typeof timeZone !== 'string' || timeZone.length !== 3) return
  const meant = MISLEADING_ABBREVIATIONS.get(timeZone.toUpperCase())
  if (!meant) return
  const actual = new Intl.DateTimeFormat('en-US', { timeZone }).resolvedOptions().timeZone
  throw new ArgumentRangeError(
    `timeZone is '${timeZone}', which is ambiguous, and would be read as ${actual}; pass the IANA time zone that you mean, such as '${meant.join("' or '")}'`,
  )
}
