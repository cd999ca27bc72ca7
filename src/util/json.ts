/**
 * Serializes fencing tokens, which are bigints and would make `JSON.stringify` throw. Every public
 * object that contains one has a `toJSON` from this file, so that it can be logged safely.
 */

/** Copies the given properties of `source`, converting bigints to strings. */
export function toJsonRecord(
  source: object,
  keys: readonly string[] = Object.keys(source),
): Record<string, unknown> {
  const presentKeys = keys.filter((key) => key in source)
  return Object.fromEntries(
    presentKeys.map((key) => [key, toJsonValue((source as Record<string, unknown>)[key])]),
  )
}

/** Adds a non-enumerable `toJSON`, which does not affect iteration, spreading or comparison. */
export function withToJson<T extends object>(record: T): T {
  return Object.defineProperty(record, 'toJSON', TO_JSON_DESCRIPTOR)
}

const TO_JSON_DESCRIPTOR = {
  value(this: object): Record<string, unknown> {
    return toJsonRecord(this)
  },
}

function toJsonValue(value: unknown): unknown {
  if (typeof value === 'bigint') return String(value)
  return value instanceof Map ? toJsonRecord(Object.fromEntries(value)) : value
}
