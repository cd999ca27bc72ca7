/** Describes a wrong value in an error message, and suggests the right one. */

import { escapeControlChars, redactTokens } from './escape.ts'

const MAX_QUOTED_LENGTH = 40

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
