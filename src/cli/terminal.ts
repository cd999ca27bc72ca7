/** Text for people at a terminal: how to print it, and how wide it is. */
import { writeSync } from 'node:fs'
import { clean } from '../util/format.ts'

/**
 * Typed words, safe to print in an error. Errors end up in logs, and a user who forgets `--url` types `holdfast redis://:secret@host`. So
 * everything that could be a password is removed.
 */
export function typed(text: string): string {
  return clean(text.replace(/:\/\/.*/s, '://…').replace(/:.*@/s, ':…@'))
}

/** Prints a text. A reader that is gone or too slow causes no error. */
export function print(file: 1 | 2, text: string): void {
  for (let left = Buffer.from(text), tries = 0; left.length > 0 && tries < 1000;) {
    try {
      left = left.subarray(writeSync(file, left))
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'EAGAIN') return
      tries += 1
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1)
    }
  }
}

const WIDE =
  /[\u1100-\u115F\u2E80-\uA4CF\uAC00-\uD7A3\uF900-\uFAFF\uFE30-\uFE6F\uFF00-\uFF60\uFFE0-\uFFE6\u{20000}-\u{3FFFD}]|\p{Emoji_Presentation}/gu

/** The columns that a text takes on a terminal, roughly. Combining marks take none. East Asian characters and emoji take two. */
export function width(text: string): number {
  return text.replaceAll(WIDE, '--').replaceAll(/\p{Mn}|\p{Me}/gu, '').length
}

/**
 * Prints rows as aligned columns.
 *
 * @param limit the width of the whole; a longer text in the last column is wrapped
 */
export function columns(
  rows: readonly (readonly string[])[],
  indent: string = '  ',
  limit: number = Infinity,
): string {
  const widths: number[] = []
  for (const row of rows)
    for (const [at, cell] of row.slice(0, -1).entries())
      widths[at] = Math.max(widths[at] ?? 0, width(cell))
  const lines = rows.flatMap((row) => {
    const cells = row
      .slice(0, -1)
      .map((cell, at) => cell + ' '.repeat(widths[at]! - width(cell) + 2))
    const start = indent + cells.join('')
    const rest = ' '.repeat(width(start))
    return wrapped(row.at(-1)!, limit - rest.length).map(
      (line, at) => (at === 0 ? start : rest) + line,
    )
  })
  return lines.map((line) => `${line.trimEnd()}\n`).join('')
}

/** Wraps a text at this many columns. */
export function wrapped(text: string, limit: number): string[] {
  const lines: string[] = []
  for (const word of text.split(' ')) {
    const longer = `${lines.at(-1)} ${word}`
    if (lines.length > 0 && width(longer) <= limit) lines[lines.length - 1] = longer
    else lines.push(word)
  }
  return lines
}
