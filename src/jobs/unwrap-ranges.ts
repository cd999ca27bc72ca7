/** Rewrites the ranges of a cron expression that wrap around, which croner refuses. */

interface Field {
  readonly first: number
  readonly last: number
  /** The names of the values, from the first one on. */
  readonly names?: readonly string[]
}

/** Second, minute, hour, day, month and weekday. */
export const FIELDS: readonly Field[] = [
  { first: 0, last: 59 },
  { first: 0, last: 59 },
  { first: 0, last: 23 },
  { first: 1, last: 31 },
  { first: 1, last: 12, names: 'JAN FEB MAR APR MAY JUN JUL AUG SEP OCT NOV DEC'.split(' ') },
  { first: 0, last: 6, names: 'SUN MON TUE WED THU FRI SAT'.split(' ') },
]

/** Returns the expression with a list for each such range, such as `22-23,0-2` for `22-2`. */
export function unwrapRanges(cron: string): string {
  const fieldCount = cron.trim().split(/\s+/).length
  if (fieldCount !== 5 && fieldCount !== 6) return cron
  const fields = FIELDS.slice(-fieldCount)
  return cron.replaceAll(/\S+/g, (text) => {
    const field = fields.shift()!
    return text.replaceAll(
      /(?<=^\+?|,)(\w+)-(\w+)(?:\/([1-9]\d*))?(?=,|$)/g,
      (range, from: string, to: string, step = '1') =>
        unwrapRange(field, from, to, Number(step)) ?? range,
    )
  })
}

function unwrapRange(field: Field, from: string, to: string, step: number): string | undefined {
  const { first, last, names } = field
  const [start, end] = [parseValue(field, from), parseValue(field, to)]
  // Sunday is also 7.
  const maximum = last === 6 ? 7 : last
  if (!(first <= end && end < start && start <= maximum)) return undefined
  const size = last - first + 1
  const format = (value: number): string => names?.[value - first] ?? String(value)
  if (step === 1 && !names) return `${start}-${last},${first}-${end}`
  const values: string[] = []
  for (let value = start; value <= end + size; value += step)
    values.push(format(value > last ? value - size : value))
  return values.join()
}

function parseValue({ first, names = [] }: Field, text: string): number {
  const index = names.indexOf(text.toUpperCase())
  return index === -1 ? Number(text) : first + index
}
