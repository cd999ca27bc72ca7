/** A pattern, and what replaces it: the arguments of `String.prototype.replaceAll`. */
export type Replacement = readonly [
  pattern: string | RegExp,
  replacement: string | ((match: string, ...groups: string[]) => string),
]

/**
 * Rewrites holdfast's own code by text replacement, and detects a pattern that no longer matches.
 * A plain `replaceAll` would silently do nothing once that code has been renamed or reformatted.
 */
export class CheckedReplacer {
  readonly #purpose: string
  readonly #hasMatchedByPattern = new Map<string, boolean>()

  /** @param purpose - Names the rewrite in an error message. */
  constructor(purpose: string) {
    this.#purpose = purpose
  }

  /** Applies the replacements in order. A pattern only has to match in one of the calls. */
  replaceAll(text: string, ...replacements: readonly Replacement[]): string {
    let result = text
    for (const [pattern, replacement] of replacements) {
      const isMatch =
        typeof pattern === 'string' ? result.includes(pattern) : result.search(pattern) >= 0
      const key = String(pattern)
      this.#hasMatchedByPattern.set(key, isMatch || this.#hasMatchedByPattern.get(key) === true)
      // The cast only selects an overload: `replaceAll` has none for the union.
      result = result.replaceAll(pattern, replacement as string)
    }
    return result
  }

  /** @throws Error if a pattern has never matched, or if no text was passed to `replaceAll`. */
  assertAllMatched(): void {
    if (this.#hasMatchedByPattern.size === 0)
      throw new Error(`${this.#purpose} received no text; check which files it selects`)
    for (const [pattern, hasMatched] of this.#hasMatchedByPattern)
      if (!hasMatched)
        throw new Error(
          `${this.#purpose} found no match for ${pattern.trim()}; update the pattern, or remove it`,
        )
  }
}
