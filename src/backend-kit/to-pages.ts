/**
 * Splits `items` into pages of at most `size`. Yields at least one page, so that the next query of
 * a listing gets a request timeout of its own.
 */
export function* toPages<T>(items: readonly T[], size: number): Generator<T[]> {
  for (let start = 0; start === 0 || start < items.length; start += size)
    yield items.slice(start, start + size)
}
