/**
 * Writes fences as JSON. A fence is a bigint, and `JSON.stringify` throws for those, so whoever logged a lost lease would get another
 * error. That is why every object with a fence that users get has this `toJSON`.
 */

/** The properties of `source` that `keys` names, with fences as text. */
export function jsonOf(
  source: object,
  keys: readonly string[] = Object.keys(source),
): Record<string, unknown> {
  const there = keys.filter((key) => key in source)
  return Object.fromEntries(
    there.map((key) => [key, written((source as Record<string, unknown>)[key])]),
  )
}

/** Give `record` a `toJSON`, so that `JSON.stringify` can write it. Loops, copies and comparisons do not see the difference. */
export function jsonable<T extends object>(record: T): T {
  return Object.defineProperty(record, 'toJSON', TO_JSON)
}

const TO_JSON = {
  value(this: object): Record<string, unknown> {
    return jsonOf(this)
  },
}

function written(value: unknown): unknown {
  if (typeof value === 'bigint') return String(value)
  return value instanceof Map ? jsonOf(Object.fromEntries(value)) : value
}
