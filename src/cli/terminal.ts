/** Terminal text: synchronous output, redaction, display width and column layout. */

import { writeSync } from 'node:fs'
import { escapeControlChars, redactTokens } from '../util/escape.ts'

const MAX_QUOTED_ARGUMENT_LENGTH = 256

/**
 * Removes anything that could be a password or a token from an argument, so that an error can quote
 * it. Errors end up in logs, and a user who forgets `--url` types `holdfast redis://:secret@host`.
 */
export function redactSecrets(input: string): string {
  if (input.length > MAX_QUOTED_ARGUMENT_LENGTH) return `<${input.length} characters>`
  return escapeControlChars(
    redactTokens(input)
      .replace(/(:\/\/|(?:password|pwd|auth) *=| -a ).*/is, '$1…')
      .replace(/:.*@/s, ':…@'),
  )
}

/** Quotes a name that starts or ends with a space, which would not show otherwise. */
export function formatName(name: string): string {
  return name === name.trim() ? name : `"${name}"`
}

/** How many times `print` sleeps for 1 ms on a full pipe before it drops the remaining output. */
const MAX_WRITE_RETRIES = 1000

/**
 * Writes to stdout or stderr synchronously. Does not throw if the reader is gone or too slow.
 *
 * @returns The code of the error, such as `EPIPE`, unless all of the text was written.
 */
export function print(fd: 1 | 2, text: string): string | undefined {
  let unwritten = Buffer.from(text)
  let retries = 0
  while (unwritten.length > 0) {
    try {
      unwritten = unwritten.subarray(writeSync(fd, unwritten))
    } catch (error) {
      const code = String((error as NodeJS.ErrnoException).code)
      if (code !== 'EAGAIN' || retries === MAX_WRITE_RETRIES) return code
      retries += 1
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1)
    }
  }
  return undefined
}

/** Includes the parts of an emoji that are drawn on top of its first one. */
const ZERO_WIDTH_CHARS = /\u200D\p{Extended_Pictographic}|[\p{Mn}\p{Me}\p{Cf}\p{Emoji_Modifier}]/gu
const DOUBLE_WIDTH_CHARS =
  /[\u1100-\u115F\u2E80-\uA4CF\uAC00-\uD7A3\uF900-\uFAFF\uFE30-\uFE6F\uFF00-\uFF60\uFFE0-\uFFE6\u{20000}-\u{3FFFD}]|\p{Emoji_Presentation}/gu

/**
 * Estimates how many terminal columns a string occupies. Combining marks and joiners take none;
 * East Asian characters and emoji take two.
 */
export function getDisplayWidth(text: string): number {
  return text.replaceAll(ZERO_WIDTH_CHARS, '').replaceAll(DOUBLE_WIDTH_CHARS, '--').length
}

/**
 * Formats rows as aligned columns. Cells are escaped first, because that changes their width.
 *
 * @param maxWidth - The line width at which the last column wraps.
 */
export function formatColumns(
  rawRows: readonly (readonly string[])[],
  indent: string = '  ',
  maxWidth: number = Infinity,
): string {
  const rows = rawRows.map((row) => row.map(escapeControlChars))
  const widths: number[] = []
  for (const row of rows)
    for (const [column, cell] of row.slice(0, -1).entries())
      widths[column] = Math.max(widths[column] ?? 0, getDisplayWidth(cell))
  const lines = rows.flatMap((row) => {
    const paddedCells = row
      .slice(0, -1)
      .map((cell, column) => cell + ' '.repeat(widths[column]! - getDisplayWidth(cell) + 2))
    const firstPrefix = indent + paddedCells.join('')
    const hangingIndent = ' '.repeat(getDisplayWidth(firstPrefix))
    return wrapText(row.at(-1)!, maxWidth - hangingIndent.length).map(
      (line, index) => (index === 0 ? firstPrefix : hangingIndent) + line,
    )
  })
  return lines.map((line) => `${line.trimEnd()}\n`).join('')
}

/**
 * Breaks text at spaces into lines of at most `maxWidth` columns. A command in backticks stays on
 * one line, so that it can be copied.
 */
export function wrapText(text: string, maxWidth: number): string[] {
  if (maxWidth === Infinity) return [text]
  const lines: string[] = []
  for (const word of text.split(/ (?=[^`]*(?:`[^`]*`[^`]*)*$)/)) {
    const extendedLine = `${lines.at(-1)} ${word}`
    if (lines.length > 0 && getDisplayWidth(extendedLine) <= maxWidth)
      lines[lines.length - 1] = extendedLine
    else lines.push(word)
  }
  return lines
}
