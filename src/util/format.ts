/** Formats text for people. */

/** How many characters a text for people may have, such as a label. Everybody who is refused gets it in an error. */
export const TEXT_MAX = 1000

/** Made when it is needed: it takes longer than a free lock. */
const hidden = (): RegExp => new RegExp(String.raw`[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Cs}]`, 'gu')

/** Remove characters that could control a terminal or change the reading order: control and format characters, and line separators. */
export function clean(text: string): string {
  return text.replace(hidden(), '')
}

/** Show the characters that `clean` removes. Otherwise two names could look alike. */
export function visible(text: string): string {
  return text.replace(hidden(), (each) => `⟨${each.codePointAt(0)!.toString(16)}⟩`)
}

/** Quote a name for a POSIX shell. */
export function quoted(name: string): string {
  const text = clean(name)
  const isPlain = /^[\w@%+=:,./-]+$/.test(text) && !text.startsWith('-')
  return isPlain ? text : `'${text.replaceAll("'", String.raw`'\''`)}'`
}

/** `0:14`, `3:07`, `2h 5m`, `3d 4h`. Above an hour, `2:05:09` would look like a time of day. */
export function stopwatch(ms: number): string {
  const total = Math.max(0, Math.floor(ms / 1000))
  const minutes = Math.floor(total / 60)
  const hours = Math.floor(minutes / 60)
  if (hours >= 24) return `${Math.floor(hours / 24)}d ${hours % 24}h`
  return hours > 0
    ? `${hours}h ${minutes % 60}m`
    : `${minutes}:${String(total % 60).padStart(2, '0')}`
}

/** `1st`, `2nd`, `3rd`, `11th`. */
export function ordinal(n: number): string {
  const isTeen = n % 100 >= 11 && n % 100 <= 13
  return `${n}${isTeen ? 'th' : (['th', 'st', 'nd', 'rd'][n % 10] ?? 'th')}`
}

/** A duration for people: `850 ms`, `1.2 s`, `90 s`. */
export function seconds(ms: number): string {
  if (ms < 1000) return `${Math.round(ms)} ms`
  return `${ms < 10_000 ? (ms / 1000).toFixed(1) : Math.round(ms / 1000)} s`
}

/** Tells a caller how long a holder that has ended without releasing still blocks the lock. */
export function describeExpiry(remaining: string): string {
  return `If that process has crashed or exited without close(), its lease expires in ${remaining}.`
}

/** `2,905`, or with a noun `one lock`, `2,905 locks`. */
export function count(number: number, noun: string = ''): string {
  const text = number.toLocaleString('en')
  return noun === '' ? text : number === 1 ? `one ${noun}` : `${text} ${noun}s`
}

/**
 * Suggest a similar word: `; did you mean run?`. Empty if no word is close: one or two wrong letters are a typo, more make it a different
 * word.
 *
 * The distance is that of Levenshtein (1966): how many letters have to be inserted, deleted or replaced.
 */
export function didYouMean(word: string, words: Iterable<string>): string {
  const most = word.length < 4 ? 1 : 2
  const near = [...words]
    .map((each) => ({ each, far: distance(word, each) }))
    .filter(({ far }) => far <= most)
  const [nearest] = near.sort((a, b) => a.far - b.far)
  return nearest ? `; did you mean ${nearest.each}?` : ''
}

function distance(a: string, b: string): number {
  let above = Array.from({ length: b.length + 1 }, (_, index) => index)
  for (let i = 1; i <= a.length; i += 1) {
    const row = [i]
    for (let j = 1; j <= b.length; j += 1) {
      const changed = above[j - 1]! + Number(a[i - 1] !== b[j - 1])
      row.push(Math.min(changed, above[j]! + 1, row[j - 1]! + 1))
    }
    above = row
  }
  return above[b.length]!
}

/** Describe any value in an error message. Long text is not quoted. */
export function describe(value: unknown): string {
  if (value === null) return 'null'
  if (typeof value === 'string')
    return value.length > 40 ? `text of ${value.length} characters` : `'${value}'`
  if (typeof value === 'number' || typeof value === 'boolean' || value === undefined)
    return String(value)
  if (Array.isArray(value)) return 'an array'
  return typeof value === 'object' ? 'an object' : `a ${typeof value}`
}
