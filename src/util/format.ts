/** Formats times, counts and permits for messages and terminal output. */

/**
 * The maximum length of a holder's `label`. It is limited because the label appears in the error
 * message of every client that fails to acquire the lock.
 */
export const MAX_LABEL_LENGTH = 1000

/** Formats elapsed time as `14s`, `7m 05s`, `2h 5m` or `3d 4h`. */
export function formatElapsed(ms: number): string {
  const totalSeconds = Math.max(0, Math.floor(ms / 1000))
  const minutes = Math.floor(totalSeconds / 60)
  const hours = Math.floor(minutes / 60)
  if (hours >= 24) return `${Math.floor(hours / 24)}d ${hours % 24}h`
  if (hours > 0) return `${hours}h ${minutes % 60}m`
  const seconds = String(totalSeconds % 60)
  return minutes > 0 ? `${minutes}m ${seconds.padStart(2, '0')}s` : `${seconds}s`
}

/** Formats a position as `1st`, `2nd`, `3rd` or `11th`. */
export function formatOrdinal(n: number): string {
  const isTeen = n % 100 >= 11 && n % 100 <= 13
  return `${n}${isTeen ? 'th' : (['th', 'st', 'nd', 'rd'][n % 10] ?? 'th')}`
}

/** Formats a duration as `850 ms`, `1.2 s` or `90 s`. */
export function formatDuration(ms: number): string {
  if (ms < 1000) return `${Math.round(ms)} ms`
  return `${ms < 10_000 ? (ms / 1000).toFixed(1) : Math.round(ms / 1000)} s`
}

/** Formats a count as `2,905`, or with a noun as `one lock` or `2,905 locks`. */
export function formatCount(number: number, noun: string = ''): string {
  const text = number.toLocaleString('en')
  return noun === '' ? text : number === 1 ? `one ${noun}` : `${text} ${noun}s`
}

/** Formats the limits in use for a semaphore, as in `limit 5` or `limits 5 and 8`. */
export function formatLimits(limits: readonly number[]): string {
  return `${limits.length > 1 ? 'limits' : 'limit'} ${limits.join(' and ') || 'unknown'}`
}

/** Summarizes a semaphore, as in `3 permits held, limit 5`. */
export function formatPermitUsage(semaphore: {
  readonly holders: readonly { readonly permits?: number }[]
  readonly limits: readonly number[]
}): string {
  const heldCount = semaphore.holders.reduce((sum, { permits = 0 }) => sum + permits, 0)
  return `${formatCount(heldCount, 'permit')} held, ${formatLimits(semaphore.limits)}`
}

/** Formats the permits of a participant, as in `2 of 5`. Returns `''` if it has none. */
export function formatPermits(participant: {
  readonly permits?: number
  readonly limit?: number
}): string {
  return participant.limit === undefined ? '' : `${participant.permits} of ${participant.limit}`
}
