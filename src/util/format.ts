/** Formats values for messages and terminal output. */

/**
 * The maximum length of a holder's `label`. It is limited because the label appears in the error
 * message of every client that fails to acquire the lock.
 */
export const MAX_LABEL_LENGTH = 1000

const MAX_QUOTED_LENGTH = 40

/** Control and format characters, line separators, and unpaired surrogates. */
const INVISIBLE = String.raw`[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Cs}]`
/** The scripts from Arabic to Sinhala, and emoji. A joiner or non-joiner changes their shapes. */
const JOINABLE = String.raw`[\u0600-\u0DFF\p{Extended_Pictographic}\p{Emoji_Modifier}\uFE0F]`

/**
 * Replaces the characters that could control a terminal, change the reading order, or make two
 * names look the same. A joiner within a Persian word or an emoji is part of the spelling, and stays.
 */
function replaceInvisible(text: string, replace: (character: string) => string): string {
  // Compiling the full pattern takes longer than an uncontended lock acquisition.
  if (!/[^ -~]/.test(text)) return text
  const joiner = String.raw`(?<=${JOINABLE})[\u200C\u200D]${JOINABLE}`
  return text.replace(new RegExp(`(?!${joiner})${INVISIBLE}`, 'gu'), replace)
}

/** Removes invisible characters, for a text such as a label that need not be exact. */
export function stripControlChars(text: string): string {
  return replaceInvisible(text, () => '')
}

/** Replaces invisible characters with their code points, so that distinct names look distinct. */
export function escapeControlChars(text: string): string {
  return replaceInvisible(text, (each) => `⟨${each.codePointAt(0)!.toString(16)}⟩`)
}

/**
 * Escapes the message of an error or a log entry, which may quote a name, a server or a user. Lines
 * after the first are indented, so that none can pass for an entry of its own.
 */
export function escapeMessage(message: string): string {
  return message
    .split('\n')
    .map(escapeControlChars)
    .join('\n')
    .replaceAll(/\n(?=[^\n ])/g, '\n  ')
}

/** Like `JSON.stringify`, but also escapes the invisible characters above U+001F. */
export function toPrintableJson(value: unknown, indent?: number): string {
  const escape = (unit: string): string => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`
  // A line break in a string is escaped already, so each one that is left is indentation.
  return replaceInvisible(JSON.stringify(value, undefined, indent), (each) =>
    each === '\n' ? each : each.split('').map(escape).join(''),
  )
}

/** Replaces anything that could be the token of a detached lease. */
export function redactTokens(text: string): string {
  return text.replaceAll(/\d{1,16}\.[\w-]{22}[\w.-]*/g, '<token>')
}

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

/**
 * Suggests a correction for a typo, as in `; did you mean run?`. Returns an empty string if no word
 * is within a Levenshtein distance of 2, or of 1 for a short word.
 */
export function didYouMean(word: string, words: Iterable<string>): string {
  const maxEdits = word.length < 4 ? 1 : 2
  const matches = [...words]
    // The distance is at least the difference in length, so a huge word costs nothing.
    .filter((each) => Math.abs(each.length - word.length) <= maxEdits)
    .map((each) => ({ candidate: each, edits: computeEditDistance(word, each) }))
    .filter(({ edits }) => edits <= maxEdits)
  const [nearest] = matches.sort((a, b) => a.edits - b.edits)
  return nearest ? `; did you mean ${nearest.candidate}?` : ''
}

function computeEditDistance(a: string, b: string): number {
  let previousRow = Array.from({ length: b.length + 1 }, (_, index) => index)
  for (let i = 1; i <= a.length; i += 1) {
    const row = [i]
    for (let j = 1; j <= b.length; j += 1) {
      const substitutionCost = previousRow[j - 1]! + Number(a[i - 1] !== b[j - 1])
      row.push(Math.min(substitutionCost, previousRow[j]! + 1, row[j - 1]! + 1))
    }
    previousRow = row
  }
  return previousRow[b.length]!
}

/**
 * Describes any value for an error message. For a long string, only the length is shown. Neither a
 * token nor a URL is quoted, because a URL may contain a password.
 */
export function describeValue(value: unknown): string {
  if (value === null) return 'null'
  if (typeof value === 'string') {
    if (value.length > MAX_QUOTED_LENGTH) return `a string of ${value.length} characters`
    if (/:\/\/|:.*@|(?:password|pwd) *=/is.test(value)) return 'a URL'
    return `'${escapeControlChars(redactTokens(value))}'`
  }
  if (typeof value === 'number' || typeof value === 'boolean' || value === undefined)
    return String(value)
  if (Array.isArray(value)) return 'an array'
  return typeof value === 'object' ? 'an object' : `a ${typeof value}`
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
