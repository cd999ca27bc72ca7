/** Terminal text: synchronous output, redaction, display width and column layout. */
import { writeSync } from 'node:fs'
import { stripControlChars } from '../util/format.ts'
import { redactTokens } from '../util/format-error.ts'

/**
 * Removes control characters and anything that could be a password or a token from user input, so
 * that an error can quote it. Errors end up in logs, and a user who forgets `--url` types
 * `holdfast redis://:secret@host`.
 */
export function redactSecrets(input: string): string {
  return stripControlChars(
    redactTokens(input)
      .replace(/:\/\/.*/s, '://…')
      .replace(/:.*@/s, ':…@'),
  )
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

const DOUBLE_WIDTH_CHARS =
  /[\u1100-\u115F\u2E80-\uA4CF\uAC00-\uD7A3\uF900-\uFAFF\uFE30-\uFE6F\uFF00-\uFF60\uFFE0-\uFFE6\u{20000}-\u{3FFFD}]|\p{Emoji_Presentation}/gu

/**
 * Estimates how many terminal columns a string occupies. Combining marks take none; East Asian
 * characters and emoji take two.
 */
export function getDisplayWidth(text: string): number {
  return text.replaceAll(DOUBLE_WIDTH_CHARS, '--').replaceAll(/\p{Mn}|\p{Me}/gu, '').length
}

/**
 * Formats rows as aligned columns.
 *
 * @param maxWidth - The line width at which the last column wraps.
 */
export function formatColumns(
  rows: readonly (readonly string[])[],
  indent: string = '  ',
  maxWidth: number = Infinity,
): string {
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
  const lines: string[] = []
  for (const word of text.split(/ (?=[^`]*(?:`[^`]*`[^`]*)*$)/)) {
    const extendedLine = `${lines.at(-1)} ${word}`
    if (lines.length > 0 && getDisplayWidth(extendedLine) <= maxWidth)
      lines[lines.length - 1] = extendedLine
    else lines.push(word)
  }
  return lines
}
